"""The undocumented parts of argparse with which the commands refuse an abbreviated flag."""

from argparse import SUPPRESS, ArgumentParser

import pytest

pytestmark = pytest.mark.sample


def test_help_lists_the_flags_after_two_spaces():
    parser = ArgumentParser(usage=SUPPRESS, add_help=False, color=False)
    parser.add_argument("-q", "--queue", help="text")

    assert parser.format_help() == "options:\n  -q, --queue QUEUE  text\n"


def test_allow_abbrev_can_be_turned_off_later():
    parser = ArgumentParser()
    parser.add_argument("--delay")

    parser.allow_abbrev = False

    assert parser.parse_known_args(["--del=5"])[1] == ["--del=5"]
