"""manage.py mqlite: inspect and operate the queues, and maintain their database."""

import re
import shutil
import textwrap
from argparse import SUPPRESS, Action, ArgumentParser, RawDescriptionHelpFormatter
from difflib import get_close_matches
from typing import Any

from django.core.management.base import (
    CommandError,
    CommandParser,
    DjangoHelpFormatter,
    no_translations,
)
from django.db import connections

from django_mqlite.handlers.vocabulary import worded_lazy
from django_mqlite.management.cli import GROUPS, SUBCOMMANDS
from django_mqlite.management.cli.help_texts import BROKER_TERMS, DETAILS
from django_mqlite.management.terminal.arguments import add_database, check_text
from django_mqlite.management.terminal.output import as_command_error, lines
from django_mqlite.management.terminal.shell_command import ShellCommand, refuse_abbreviations
from django_mqlite.routers import queue_alias
from django_mqlite.transactions.schema_check import check_migrated

NEVER_SUGGESTED = {"cancel", "discard", "purge", "prune", "empty", "clear-copy", "unsubscribe"}
"""The commands that remove work: a wrong guess would be costly."""


class HelpFormatter(RawDescriptionHelpFormatter, DjangoHelpFormatter):
    """Django's order of the options, and a description of several paragraphs."""

    def add_text(self, text: str | None) -> None:
        """Also accept a lazy text."""
        super().add_text(str(text or "") or None)


class SubcommandParser(CommandParser):
    """A parser that records the name of each argument on the command line, except in groups."""

    def __init__(self, **options: Any) -> None:
        self.argument_names: dict[str, str] = {}
        self._hidden_flags: list[str] = []
        super().__init__(**options)
        # argparse would suggest the most similar word, even `delete` or `revoke`.
        self.suggest_on_error = False
        refuse_abbreviations(self, hidden_flags=self._hidden_flags)

    def add_argument(self, *names: str, **options: Any) -> Action:
        action = super().add_argument(*names, **options)
        self.argument_names[action.dest] = next(iter(action.option_strings), action.dest.upper())
        if action.help == SUPPRESS:
            self._hidden_flags += action.option_strings
        return action


class Command(ShellCommand):
    help = "Inspect and operate the queues, and maintain their database."
    # A project that fails its checks must still be open to inspection.
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.formatter_class = HelpFormatter
        parser.usage, parser.description = "%(prog)s COMMAND [options]", _description()
        # Lazy, because the choice imports the project's modules, which may print into JSON.
        parser.epilog = worded_lazy("", _wrapped(BROKER_TERMS))
        fail = parser.error  # Django offers no way to choose the class of this parser
        parser.error = lambda message: fail(_without_choices(message))  # type: ignore[method-assign]
        subparsers = parser.add_subparsers(
            prog=parser.prog,
            dest="subcommand",
            required=True,
            metavar="COMMAND",
            help="one of these commands",
            parser_class=SubcommandParser,
        )
        for name, subcommand in SUBCOMMANDS.items():
            subparser = subparsers.add_parser(
                name,
                formatter_class=RawDescriptionHelpFormatter,
                description=_wrapped(f"{subcommand.help}\n\n{DETAILS.get(name, '')}"),
                epilog=f"example:\n  manage.py {subcommand.example}",
            )
            subcommand.add_arguments(subparser)
            subparser.set_defaults(argument_names=subparser.argument_names.copy())
            if subcommand.prints_json:
                text = "print JSON, for scripts"
                subparser.add_argument("--json", action="store_true", help=text)
            add_database(subparser)
            _add_django_options(subparser)

    @no_translations
    def handle(self, *args: Any, **options: Any) -> None:
        output = self.output(options)
        check_text(options)
        subcommand = SUBCOMMANDS[options["subcommand"]]
        try:
            with as_command_error(ValueError):  # operations check names and numbers again
                if subcommand.needs_migrate:
                    check_migrated(connections[options["database"] or queue_alias()])
                subcommand.run(options, output)
        except CommandError as error:
            text = str(error)
            if isinstance(error.__cause__, TypeError | ValueError):
                # These errors begin with the Python name of the argument.
                names = options["argument_names"]
                text = re.sub(r"^\w+", lambda word: names.get(word[0], word[0]), text)
            error.args = (lines(text),)
            raise


def _without_choices(error: str) -> str:
    """Replace argparse's list of all commands with the most similar one."""
    if not (unknown := re.match(r"argument COMMAND: invalid choice: (['\"])(.*?)\1", error)):
        return error
    commands = {name: name for name in SUBCOMMANDS}
    commands |= {"redrive": "retry", "failed": "list --state failed"}
    similar = set(get_close_matches(unknown[2].lower(), commands, n=1)) - NEVER_SUGGESTED
    hint = f" Did you mean `{commands[similar.pop()]}`?" if similar else ""
    return f"{unknown[0]}.{hint} `manage.py mqlite --help` lists the commands."


def _description() -> str:
    """Return the commands with their help, under the heading of their group."""
    column = max(map(len, SUBCOMMANDS)) + 4
    width = max(_width(), column + 20)
    fill_row = textwrap.TextWrapper(width, subsequent_indent=" " * column).fill
    paragraphs = [_wrapped(Command.help)]
    for heading, names in GROUPS.items():
        rows = (fill_row(f"  {name}".ljust(column) + SUBCOMMANDS[name].help) for name in names)
        paragraphs.append("\n".join([f"{heading}:", *rows]))
    closing = "`manage.py mqlite COMMAND --help` shows the options of a command and an example."
    return "\n\n".join([*paragraphs, _wrapped(closing)])


def _wrapped(text: str) -> str:
    """Wrap each paragraph of the text, without breaking an option at its hyphen."""
    return "\n\n".join(
        textwrap.fill(" ".join(paragraph.split()), _width(), break_on_hyphens=False)
        for paragraph in text.strip().split("\n\n")
    )


def _width() -> int:
    """Return the width of the help, as argparse chooses it."""
    return max(shutil.get_terminal_size().columns - 2, 20)


def _add_django_options(subparser: ArgumentParser) -> None:
    """Accept Django's own options after the subcommand, where people write them."""
    for option in ("--settings", "--pythonpath"):
        subparser.add_argument(option, default=SUPPRESS, help=SUPPRESS)
    subparser.add_argument("-v", "--verbosity", type=int, default=SUPPRESS, help=SUPPRESS)
    for option in ("--traceback", "--no-color", "--force-color"):
        subparser.add_argument(option, action="store_true", default=SUPPRESS, help=SUPPRESS)
