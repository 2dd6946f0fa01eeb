"""The subcommands of `manage.py mqlite`: one entry each in a table."""

from .. import worker_command
from ..terminal.arguments import Subcommand
from . import (
    access_keys,
    copies,
    dead_letters,
    empty_and_prune,
    enqueue,
    export_import,
    health,
    maintenance,
    message_actions,
    message_lists,
    queues,
    runs,
    schedules,
    show,
    stats,
    subscriptions,
    tail,
    tasks,
    worker_list,
)

MODULES = (
    stats, tasks, message_lists, tail, show, enqueue, dead_letters, export_import, message_actions,
    empty_and_prune, queues, subscriptions, worker_list, schedules, access_keys, health,
    maintenance, copies, runs, worker_command,
)  # fmt: skip
SUBCOMMANDS: dict[str, Subcommand] = {
    subcommand.name: subcommand for module in MODULES for subcommand in module.SUBCOMMANDS
}
GROUPS = {
    "Inspect": (
        "stats", "tasks", "queues", "workers", "subscriptions", "list", "errors", "show", "why",
        "peek", "tail",
    ),
    "Act on messages": (
        "enqueue", "publish", "redrive", "purge", "cancel", "release", "run-now", "discard",
        "activate", "empty", "prune", "export", "import", "send-event", "cancel-run",
        "resume-run",
    ),
    "Configure queues, topics and access": (
        "pause", "resume", "subscribe", "unsubscribe", "schedules", "keys",
    ),
    "Check and maintain the database": (
        "health", "doctor", "backup", "vacuum", "move", "clear-copy", "adopt-copy",
    ),
    "Run": ("worker",),
}  # fmt: skip
"""The names of the subcommands, under the headings of `manage.py mqlite --help`."""
