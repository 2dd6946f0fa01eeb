"""The subcommands of `manage.py mqlite`: one entry each in a table."""

from .. import worker_command
from . import (
    access_keys,
    dead_letters,
    empty_and_prune,
    enqueue,
    health,
    limits,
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
    stats, tasks, message_lists, tail, show, enqueue, dead_letters, message_actions,
    empty_and_prune, queues, limits, subscriptions, worker_list, schedules, access_keys,
    health, maintenance, runs, worker_command,
)  # fmt: skip
SUBCOMMANDS = {command.name: command for module in MODULES for command in module.SUBCOMMANDS}
GROUPS = {
    "Everyday": ("stats", "list", "errors", "show", "why", "retry", "tasks", "schedules", "health"),
    "Remove work (deleting is permanent)": ("cancel", "discard", "purge", "prune", "empty"),
    "Inspect": ("queues", "workers", "peek", "tail"),
    "Control tasks and queues": (
        "run-now", "reschedule", "release", "pause", "resume", "limit", "export", "import",
        "worker",
    ),
    "Workflows": ("send-event", "cancel-run", "resume-run", "reopen"),
    "Maintain the database": ("doctor", "backup", "vacuum", "move", "clear-copy", "adopt-copy"),
    "Exchange data with other programs": (
        "enqueue", "activate", "publish", "subscriptions", "subscribe", "unsubscribe", "keys",
    ),
}  # fmt: skip
"""The subcommands under the headings of `mqlite --help`. BROKER_TERMS names the alias `redrive`."""
