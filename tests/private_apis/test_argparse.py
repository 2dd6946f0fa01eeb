"""The undocumented parts of argparse with which the commands refuse an abbreviated flag."""

from argparse import ArgumentParser

import pytest

pytestmark = pytest.mark.sample


def test_actions_have_every_flag():
    parser = ArgumentParser(add_help=False)
    parser.add_argument("queue")
    parser.add_argument("--failed", "--dead")

    assert [action.option_strings for action in parser._actions] == [[], ["--failed", "--dead"]]


def test_allow_abbrev_can_be_turned_off_later():
    parser = ArgumentParser()
    parser.add_argument("--delay")

    parser.allow_abbrev = False

    assert parser.parse_known_args(["--del=5"])[1] == ["--del=5"]
