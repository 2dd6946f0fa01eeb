"""The abbreviated flags that a release accepted, and that a later flag has made ambiguous.

argparse accepts any unique prefix of a flag, so a new flag can break a user's script.
The release tests name each prefix that has to be added here.
A command with an entry must call keep_abbreviations() after it has added its flags.
"""

from argparse import ArgumentParser

ABBREVIATIONS = {
    "mqlite discard": {"--t": "--traceback"},
    "mqlite enqueue": {"--de": "--delay"},
    "mqlite health": {"--f": "--force-color"},
    "mqlite keys": {"--m": "--manage", "--t": "--traceback"},
    "mqlite list": {"--t": "--traceback"},
    "mqlite peek": {"--f": "--force-color"},
    "mqlite publish": {"--de": "--delay"},
    "mqlite purge": {"--t": "--traceback"},
    "mqlite redrive": {
        **dict.fromkeys(["--f", "--fo", "--for", "--forc"], "--force-color"),
        "--t": "--traceback",
    },
    "mqlite schedules": {"--s": "--settings", "--se": "--settings"},
    "mqlite tail": {"--f": "--force-color"},
    "mqlite worker": {"--pr": "--processes"},
    "runworker": {"--pr": "--processes"},
}


def keep_abbreviations(parser: ArgumentParser, command: str) -> None:
    """Make the parser accept the command's abbreviations, without listing them in --help."""
    actions = parser._option_string_actions  # noqa: SLF001 - argparse has no hidden aliases
    for abbreviation, flag in ABBREVIATIONS.get(command, {}).items():
        actions[abbreviation] = actions[flag]
