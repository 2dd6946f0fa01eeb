"""Batches and durable workflows: an optional app with one table.

A run is the message of a task, and `mqlite_steps` records its steps.

1. `runs.py` calls the function with a `Flow`. `replaying/` finds its recorded steps, and `steps/`
   runs new ones. `journal.py` writes each under the run's lease, and ends the lease when the run
   has to wait.
2. A child's `reply_to` names its run. However the child ends, a trigger copies the outcome to the
   child's own row of `mqlite_steps` and marks that row as `unseen`. send() and cancel() in
   `events.py` mark a row too.
3. `sweep.py` runs after that commit and in the reaper, and wakes the runs that can go on. It also
   discards the children of stopped runs, and `recovery/claimed_children.py` those that a worker
   has claimed first.

Triggers never touch the run. On PostgreSQL, two children that end together would each see the other
as open, and locking the run first would deadlock. `store/postgresql.py` has the lock order, and
`store/rows.py` describes every kind of row.

`recovery/` cancels, redrives and resumes runs, and `display/` shows them in the admin and in the
commands.
"""

from .exceptions import Cancelled, StepFailed, StepOutcome, WaitTimeout, WorkflowError

# Django imports this package before the apps are ready.
lazy from ..task_backend import Call
lazy from .batches import Batch, abatch, batch
lazy from .events import acancel, asend, cancel, send
lazy from .flow import Flow
lazy from .recovery.resuming import aresume, resume
lazy from .runs import workflow
lazy from .steps.waits import Event

__all__ = [
    "Batch",
    "Call",
    "Cancelled",
    "Event",
    "Flow",
    "StepFailed",
    "StepOutcome",
    "WaitTimeout",
    "WorkflowError",
    "abatch",
    "acancel",
    "aresume",
    "asend",
    "batch",
    "cancel",
    "resume",
    "send",
    "workflow",
]
