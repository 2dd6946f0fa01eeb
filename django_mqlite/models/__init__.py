"""The models of the eight tables. Rows change through operations, not save()."""

from ..utils.imports import resolve_imports

# Queues come first: Django restores tables in this order, with serialized_rollback for example, and
# the others refer to them.
# isort: off
from .queues import Queue, Subscription
from .messages import DeadLetter, Message
from .receipts import Dedup, ReceiveAttempt, SettlementReceipt
from .meta import MetaEntry, Schedule, Task
from .access_keys import AccessKey

resolve_imports(__name__)  # Django knows only the models whose modules have run

__all__ = [
    "AccessKey",
    "DeadLetter",
    "Dedup",
    "Message",
    "MetaEntry",
    "Queue",
    "ReceiveAttempt",
    "Schedule",
    "SettlementReceipt",
    "Subscription",
    "Task",
]
