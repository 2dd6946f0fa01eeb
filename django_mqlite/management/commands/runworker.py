"""manage.py runworker: claim messages and run their handlers until a signal stops it."""

from argparse import ArgumentParser
from typing import Any

from django_mqlite.management.terminal.arguments import add_database
from django_mqlite.management.terminal.shell_command import ShellCommand
from django_mqlite.management.worker_command import HELP, add_worker_arguments, run_worker_command


class Command(ShellCommand):
    help = HELP
    # The command runs the checks after acquiring the write lock, because they report wrong errors
    # on a locked database.
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.usage = "%(prog)s [options]"
        add_worker_arguments(parser)
        add_database(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        run_worker_command(options, self.check)
