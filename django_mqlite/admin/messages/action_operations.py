"""The operations and the log entries of the actions that depend on options."""

from collections.abc import Mapping, Sequence
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ...extensions.app_hooks import workflow_hooks
from ...models import Message
from ...operations import changes
from ...operations.bulk import Operation
from ...operations.dead_letters import retrying
from ...operations.reschedule import read_run_after, rescheduling
from ...queue.support.conditions import HasId
from ...types import State

type Options = Mapping[str, Any]
"""The fields of the action's form; `lease` is the fingerprint of the lease that the page showed,
`delay` the seconds until the first message is due when a rate is set, and `ids` the messages that
an action on many has yet to change."""


def redrive(options: Options) -> Operation:
    return retrying(
        Message.objects.database,
        into=options.get("into") or None,
        rate=options.get("rate"),
        delay=options.get("delay", 0),
        force=options.get("is_single", False),
        discarded=True,
    )


def reopen(options: Options) -> Operation:
    if not workflow_hooks().has_runs:  # every page reads the states of all actions
        return Operation(states=(State.DEAD_LETTERED,), change=lambda connection, ids, now: 0)
    using, ids = Message.objects.database, options.get("ids", ())
    operation: Operation = workflow_hooks().reopening(using, selected=ids)
    return operation


def reschedule(options: Options) -> Operation:
    run_after, priority = options.get("run_after") or None, options.get("priority")
    return rescheduling(
        Message.objects.database,
        run_after=run_after and read_run_after(run_after),
        priority=priority,
        queue=options.get("into") or None,
        earlier=options.get("earlier", False),
    )


def reschedule_log_text(options: Options) -> str:
    names = {"run_after": " to run after", "priority": " with priority", "into": " into"}
    if options.get("earlier"):
        names["run_after"] = " to run exactly after"
    given = {name: value for name, value in options.items() if value not in (None, "")}
    return f"Rescheduled{''.join(f'{names[n]} {given[n]}' for n in names if n in given)}."


def redrive_log_text(verb: str, options: Options) -> str:
    into = f" into {options['into']}" if options.get("into") else ""
    rate = f" at {options['rate']:g} per second" if options.get("rate") else ""
    return f"{verb}{into}{rate}."


def release(options: Options) -> Operation:
    def change(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> int:
        """Release the lease that the page showed, or the leases that the rows have."""
        return sum(
            Message.objects.release(row.pk, seen=options.get("lease", row.lease_fingerprint) or "")
            for row in Message.objects.filter(HasId(ids)).only("lock_token")
        )

    return Operation(states=(State.LOCKED,), batch=changes.SLOW_BATCH, change=change)
