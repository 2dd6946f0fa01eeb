"""The undocumented part of argparse that keeps abbreviated flags working."""

from argparse import ArgumentParser

import pytest

pytestmark = pytest.mark.sample


def test_entry_of_option_string_actions_is_a_hidden_alias():
    parser = ArgumentParser()
    parser.add_argument("--delay")

    parser._option_string_actions["--wait"] = parser._option_string_actions["--delay"]

    assert parser.parse_args(["--wait=5"]).delay == "5"
    assert "--wait" not in parser.format_help()
