"""`manage.py mqlite`, called as from a shell."""

import io
import json
import shutil
from argparse import ArgumentParser
from functools import cache
from typing import Any

import pytest
from django.core.management import call_command, load_command_class
from django.db import connections

from django_mqlite.management.commands import mqlite as module
from django_mqlite.message import TASK
from django_mqlite.models import Message
from tests.support.operations import claim_one

SLEEP = "django_mqlite.management.terminal.output.sleep"
"""The pause between two polls of the commands that run until Ctrl-C."""


class Terminal(io.StringIO):
    """A stream that is a terminal."""

    def isatty(self) -> bool:
        return True


class Command(module.Command):
    """The command with a shared parser, because building one takes longer than most calls."""

    def create_parser(self, prog_name: str, subcommand: str, **options: Any) -> ArgumentParser:
        return _parser(shutil.get_terminal_size().columns, tuple(connections))


@cache
def _parser(columns: int, aliases: tuple[str, ...]) -> ArgumentParser:
    """Return the parser; the arguments are the state that it depends on."""
    return module.Command().create_parser("", "mqlite")


def mqlite(
    *arguments: Any, stdout: io.StringIO | None = None, stderr: io.StringIO | None = None
) -> str:
    """Run the command and return its output; CommandError is exit code 1 in a shell."""
    stdout = stdout or io.StringIO()
    call_command(
        Command(), *map(str, arguments), stdout=stdout, stderr=stderr or io.StringIO()
    )  # fmt: skip
    return stdout.getvalue()


def answer(*arguments: Any) -> Any:
    """Run the command with --json and return the document."""
    return json.loads(mqlite(*arguments, "--json"))


def start(queue, name, **options):
    """Enqueue a call of the task shop.NAME, and claim it."""
    call = {"args": [], "kwargs": {}}
    Message.objects.enqueue(queue, call, content_type=TASK, subject=f"shop.{name}", **options)
    return claim_one(queue)


def parser_of(command):
    return load_command_class("django_mqlite", command).create_parser("manage.py", command)


def failed(*arguments: Any) -> str:
    """Run a command that prints an answer and exits with code 1; return the output."""
    stdout = io.StringIO()
    with pytest.raises(SystemExit) as exited:
        mqlite(*arguments, stdout=stdout)
    assert exited.value.code == 1
    return stdout.getvalue()
