"""The base class of the management commands: how they start and end in a shell."""

import os
import re
import sys
from argparse import SUPPRESS, ArgumentParser
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, TextIO

from django.core.management.base import BaseCommand, CommandParser, OutputWrapper
from django.core.management.color import no_style

from django_mqlite.logs import flush_streams

from .output import Output, OutputFailed

INTERRUPTED = 130
"""The exit code after Ctrl-C: 128 and the number of SIGINT, as in other programs."""
CLOSED_PIPE = 141
"""The exit code if the reader of a pipe has ended, such as `head`: 128 and SIGPIPE."""


class Stderr(OutputWrapper):
    """The stderr of a command. A warning that cannot be written does not end the command."""

    def write(self, *args: Any, **options: Any) -> None:  # type: ignore[override]  # as in Django
        with suppress(OSError):
            super().write(*args, **options)

    def flush(self) -> None:
        with suppress(OSError):
            super().flush()


class ShellCommand(BaseCommand):
    """A command that ends without a traceback after Ctrl-C, or if its output cannot be written.

    It also observes NO_COLOR, unless --force-color is given.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        if os.environ.get("NO_COLOR") and not options.get("force_color"):
            options["no_color"] = True
        super().__init__(*args, **options)
        self.stderr = Stderr(options.get("stderr") or sys.stderr)
        self.stderr.style_func = self.style.ERROR

    def create_parser(self, prog_name: str, subcommand: str, **options: Any) -> CommandParser:
        parser = super().create_parser(prog_name, subcommand, **options)
        refuse_abbreviations(parser)
        return parser

    def output(self, options: Mapping[str, Any]) -> Output:
        """Return the output of this call: colored on a terminal, or with --force-color."""
        if hasattr(self.stdout, "reconfigure"):  # call_command() may pass a StringIO
            self.stdout.reconfigure(errors="backslashreplace")
        is_colored = options["force_color"] or self.stdout.isatty()
        style = self.style if is_colored else no_style()
        return Output(
            stdout=self.stdout,
            stderr=self.stderr,
            style=style,
            as_json=options.get("json", False),
        )

    def run_from_argv(self, argv: list[str]) -> None:
        self._open_closed_streams()
        try:
            try:
                super().run_from_argv(argv)
            finally:
                _flush_stdout()  # now, because an error at exit could not be handled
        except KeyboardInterrupt:
            sys.exit(INTERRUPTED)
        except BrokenPipeError:
            sys.exit(CLOSED_PIPE)
        except OutputFailed as error:
            self.stderr.write(
                f"CommandError: The output could not be written: {error}. What the command "
                "has changed is kept."
            )
            sys.exit(1)
        finally:
            flush_streams()

    def _open_closed_streams(self) -> None:
        """Use the null device instead of the streams that the shell has closed (`>&-`).

        Their descriptors are opened as well, or a database or a pipe to a process would get them.
        """
        for descriptor in (0, 1, 2):
            with suppress(OSError):
                os.fstat(descriptor)
                continue
            opened = os.open(os.devnull, os.O_RDWR)  # gets the lowest closed descriptor
            os.set_inheritable(opened, True)
        if sys.stdin is None:
            sys.stdin = _null_device("r")
        if sys.stdout is None:
            sys.stdout = _null_device()
            self.stdout = OutputWrapper(sys.stdout)
        if sys.stderr is None:
            sys.stderr = _null_device()
            self.stderr = Stderr(sys.stderr)


def refuse_abbreviations(parser: ArgumentParser, *, hidden_flags: Sequence[str] = ()) -> None:
    """Make the parser refuse the prefix of a flag, with an error that names the whole flag.

    Otherwise, each new flag could break a script, or change its meaning.
    `hidden_flags` are those that the help omits; the caller may add to them later.
    """
    parse = parser.parse_known_args

    def parse_known_args(*args: Any, **options: Any) -> Any:
        namespace, unknown = parse(*args, **options)
        flags = [*_flags_in_help(parser), *hidden_flags] if unknown else []
        for word in unknown:
            prefix = word.partition("=")[0]
            whole = [flag for flag in flags if flag.startswith(prefix)]
            if whole and prefix.strip("-") and prefix not in flags:
                parser.error(f"unrecognized option {prefix}. Did you mean {' or '.join(whole)}?")
        return namespace, unknown

    parser.allow_abbrev = False
    parser.parse_known_args = parse_known_args  # type: ignore[method-assign]


def _flags_in_help(parser: ArgumentParser) -> list[str]:
    """Return the flags that the help lists. argparse has no other public list of them."""
    only_arguments = ArgumentParser(usage=SUPPRESS, parents=[parser], add_help=False, color=False)
    entries = re.findall(r"(?m)^  (-.*?)(?:  |$)", only_arguments.format_help())
    return [spelling.split()[0] for entry in entries for spelling in entry.split(", ")]


def _null_device(mode: Literal["r", "w"] = "w") -> TextIO:
    return Path(os.devnull).open(mode, encoding="utf-8")


def _flush_stdout() -> None:
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        raise
    except OSError as error:
        raise OutputFailed(error.strerror) from error
