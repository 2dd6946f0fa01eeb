"""manage.py runreaper: release expired leases and activate due messages."""

import sys
from argparse import ArgumentParser
from typing import Any

from django_mqlite.checks import checking
from django_mqlite.handlers.vocabulary import worded
from django_mqlite.logs import configure_default_logging
from django_mqlite.management.metrics_port import add_metrics, check_metrics_extra, serve_metrics
from django_mqlite.management.terminal.arguments import add_database, add_skip_checks
from django_mqlite.management.terminal.output import as_command_error
from django_mqlite.management.terminal.shell_command import ShellCommand
from django_mqlite.routers import queue_alias
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.worker.claiming.startup import check_writable
from django_mqlite.worker.shutdown import Shutdown, shutdown_on_signals
from django_mqlite.worker.upkeep.reaper import Reaper, run_all

TASK_LABELS = {
    "leases released": "tasks of lost workers recovered",
    "messages expired": "tasks expired",
    "completed messages pruned": "completed tasks pruned",
    "dead letters pruned": "failed tasks pruned",
}
"""The names of the sweeps in a project that has only tasks."""


class Command(ShellCommand):
    help = (
        "Dispatch recurring schedules, recover the work of dead workers, activate scheduled work "
        "that is due, and delete rows whose retention period has ended. Workers also do this, "
        "unless they are started with --no-reaper. Several reapers can run at the same time."
    )
    # handle() runs the checks after acquiring the write lock, because they report wrong errors on a
    # locked database.
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        add_database(parser)
        parser.add_argument(
            "--once", action="store_true", help="run every sweep until nothing is due, then exit"
        )
        add_metrics(parser)
        add_skip_checks(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        configure_default_logging()
        with as_command_error():
            check_metrics_extra(options)
            using = options["database"] or queue_alias()
            check_writable(using, with_alert=not options["once"])
            if not options["skip_checks"]:
                with checking(using):
                    self.check(databases=[using])
            dispatcher = Dispatcher.of_project(using)
            if options["once"]:
                dispatcher.dispatch_all()
                counts = run_all(using)
                labels = worded(TASK_LABELS, {})
                text = "\n".join(f"{labels.get(name, name)}: {counts[name]}" for name in counts)
                self.output(options).answer(counts, text)
            else:
                serve_metrics(using, options)
                shutdown = Shutdown()
                with shutdown_on_signals(shutdown):
                    Reaper(using, dispatcher).run(shutdown)
                if shutdown.failed:
                    sys.exit(1)
