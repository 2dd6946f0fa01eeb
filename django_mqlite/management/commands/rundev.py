"""manage.py rundev: the development server, with a reloading worker beside it."""

import sys
from collections.abc import Sequence
from typing import Any

from django.core.management import get_commands, load_command_class
from django.core.management.base import CommandError, CommandParser
from django.utils import autoreload

from django_mqlite.management.development import run_together
from django_mqlite.management.terminal.arguments import Options
from django_mqlite.management.terminal.shell_command import ShellCommand, refuse_abbreviations
from django_mqlite.management.worker_command import check_worker_options
from django_mqlite.routers import queue_alias

from . import runworker

SHARED_VALUES = ("settings", "pythonpath")
SHARED_FLAGS = ("skip_checks", "no_color", "force_color")
"""The options of the server that also apply to the worker."""


class Command(ShellCommand):
    help = (
        "Run the project's runserver and a worker, for development. Both restart when code "
        "changes, and Ctrl-C stops both. The options are those of runserver; those after -- are "
        "for the worker, as in `rundev 8001 -- --queues mail:2,default:6`."
    )
    requires_system_checks = ()  # the server and the worker run them

    _server_arguments: Sequence[str] = ()
    _worker_arguments: Sequence[str] = ()
    _is_command_line = False

    def create_parser(self, prog_name: str, subcommand: str, **options: Any) -> CommandParser:
        """Return the parser of runserver, to which staticfiles and other apps add options."""
        server = load_command_class(get_commands()["runserver"], "runserver")
        parser = server.create_parser(prog_name, subcommand, **options)
        refuse_abbreviations(parser, hidden_flags=sorted(server.suppressed_base_arguments))
        parser.called_from_command_line = self._is_command_line
        parser.description = self.help
        parser.usage = "%(prog)s [runserver options] [addrport] [-- runworker options]"
        return parser

    def run_from_argv(self, argv: list[str]) -> None:
        end = argv.index("--") if "--" in argv else len(argv)
        self._server_arguments, self._worker_arguments = argv[2:end], argv[end + 1 :]
        self._is_command_line = argv[1:] == sys.argv[1:]
        super().run_from_argv(argv[:end])

    def handle(self, *args: Any, **options: Any) -> None:
        if not self._is_command_line:
            raise CommandError("rundev starts manage.py again, so run it from the command line.")
        arguments = [*_shared_arguments(options), *self._worker_arguments]
        worker = vars(runworker.Command().create_parser("", "runworker").parse_args(arguments))
        check_worker_options(worker)
        manage = _manage_command()
        code = run_together(
            [*manage, "runserver", *self._server_arguments],
            [*manage, "mqlite", "worker", *arguments],  # another app may have a runworker too
            using=worker["database"] or queue_alias(),
            is_burst=worker["burst"],
            warn=self.stderr.write,
        )
        autoreload.ensure_echo_on()  # the server may have ended inside a debugger
        if code:
            sys.exit(code)


def _shared_arguments(options: Options) -> list[str]:
    """Return the arguments of the worker that follow from the options of the server."""
    values = [f"--{name}={options[name]}" for name in SHARED_VALUES if options.get(name)]
    flags = [f"--{name.replace('_', '-')}" for name in SHARED_FLAGS if options.get(name)]
    return [*values, *flags, *(["--reload"] if options.get("use_reloader", True) else [])]


def _manage_command() -> list[str]:
    """Return the command line of this process up to `rundev`, such as `python manage.py`."""
    command = autoreload.get_child_arguments()
    return [str(part) for part in command[: 1 - len(sys.argv)]]
