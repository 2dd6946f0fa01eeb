"""The RPCs by subject. Each is a function with `@rpc`, below its request and response structs.

To add one, write it in the module of its subject, and describe new fields in `openapi.FIELDS`.
"""

from ...utils.imports import resolve_imports
from . import dead_letters, leases, messages, queues, receive, send, settle, status, tasks, topics  # noqa: F401
from .services import ADMIN_SERVICE, QUEUE_SERVICE, RPCS

resolve_imports(__name__)  # importing a module registers its RPCs

RECEIVE = RPCS[QUEUE_SERVICE + "Receive"]

MQLITE_METHODS = {
    QUEUE_SERVICE: (
        *("Send", "Receive", "Complete", "CompleteBatch", "RenewBatch", "Abandon", "Reject"),
        *("Defer", "ReceiveDeferred", "Renew", "Schedule", "Cancel", "Peek", "Stats"),
    ),
    ADMIN_SERVICE: (
        *("CreateQueue", "Subscribe", "ListQueues", "ListSubscriptions", "TestFilter"),
        *("Redrive", "Purge", "Status"),
    ),
}
"""The RPCs of mqlite's protocol, in the order of its discovery card."""

__all__ = ["MQLITE_METHODS", "RECEIVE", "RPCS"]
