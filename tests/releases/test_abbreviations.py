"""A prefix that abbreviated a flag in a release still means that flag."""

import re
from argparse import ArgumentParser
from collections import defaultdict

import pytest
from django.core.management import load_command_class

from django_mqlite.management.terminal.abbreviations import ABBREVIATIONS
from tests.releases.record_interface import common_flags, parsers
from tests.releases.test_interface import RELEASES

TAKEN_OVER = {("mqlite redrive", "--force", "--force-color")}
"""Since 0.3.0, --force is a flag of its own. The upgrade steps say so."""


def matches(prefix, flags):
    """Return the flags that argparse considers for this argument."""
    return [prefix] if prefix in flags else [flag for flag in flags if flag.startswith(prefix)]


def released_abbreviations(current, releases=RELEASES):
    """Yield the command, each unique prefix and its flag. Django's own flags are not recorded."""
    common = common_flags()
    for lines in releases.values():
        interface, recorded = "\n".join(lines), defaultdict(set)
        for command, flag in re.findall(r"^flag (.+?) (--\S+)", interface, re.MULTILINE):
            recorded[command].add(flag)
        for command in re.findall(r"^command (.+) requires", interface, re.MULTILINE):
            flags = recorded[command] | common.intersection(current[command]._option_string_actions)
            for flag in flags:
                prefixes = (flag[:length] for length in range(3, len(flag)))
                yield from ((command, p, flag) for p in prefixes if matches(p, flags) == [flag])


def broken_abbreviations(current, releases=RELEASES):
    def works(command, prefix, flag):
        actions = current[command]._option_string_actions
        return [actions[match] for match in matches(prefix, actions)] == [actions[flag]]

    return {item for item in released_abbreviations(current, releases) if not works(*item)}


@pytest.mark.sample
def test_released_abbreviations_keep_their_meaning():
    advice = "Add these prefixes to django_mqlite/management/terminal/abbreviations.py."

    assert broken_abbreviations(dict(parsers())) == TAKEN_OVER, advice


@pytest.mark.parametrize(
    ("new", "old", "prefixes"),
    [
        ("--last", "--limit", ["--l"]),
        ("--lim", "--limit", ["--l", "--li", "--lim"]),
        ("--try", "--traceback", ["--t", "--tr"]),
        ("--other", None, []),
    ],
)
def test_new_flag_that_takes_over_an_abbreviation_is_reported(new, old, prefixes):
    releases = {"first": ["command ship requires 0", "flag ship --limit VALUE"]}
    parser = ArgumentParser()
    for flag in ("--limit", "--traceback", new):
        parser.add_argument(flag)

    assert broken_abbreviations({"ship": parser}, releases) == {("ship", p, old) for p in prefixes}


def test_only_released_abbreviations_are_kept():
    kept = {(command, *pair) for command, pairs in ABBREVIATIONS.items() for pair in pairs.items()}

    assert kept <= set(released_abbreviations(dict(parsers())))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("mqlite peek jobs --f", {"force_color": True, "dead": False}),
        ("mqlite tail --f", {"force_color": True, "dead": False}),
        ("mqlite tail --fa", {"force_color": False, "dead": True}),
        ("mqlite redrive jobs --forc", {"force_color": True, "force": False}),
        ("mqlite worker --pr 2", {"processes": 2, "prefetch": 0}),
        ("runworker --pr=2", {"processes": 2, "prefetch": 0}),
    ],
)
def test_abbreviation_sets_the_option_of_its_flag(line, expected):
    name, *arguments = line.split()
    parser = load_command_class("django_mqlite", name).create_parser("manage.py", name)

    options = vars(parser.parse_args(arguments))

    assert {option: options[option] for option in expected} == expected
