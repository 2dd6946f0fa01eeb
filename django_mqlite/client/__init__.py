"""A client of the HTTP broker, for programs on other machines. It does not use Django.

    from django_mqlite.client import Client

    with Client("https://shop.example.com/mqlite", key="mqk_…") as client:
        client.send("orders", {"order": 17})
        total = client.call("shop.tasks.add", [2, 3]).wait(timeout=30).return_value
        client.work("emails", lambda message: send_email(**message.data))

It needs the extra [client].
"""

from ..exceptions import Reject, Retry
from .client import Client
from .messages import Outgoing, Received
from .tasks import TaskFailed, TaskResult
from .transport import BrokerError, LeaseLost, OutcomeUnknown, Unreachable

__all__ = [
    "BrokerError",
    "Client",
    "LeaseLost",
    "OutcomeUnknown",
    "Outgoing",
    "Received",
    "Reject",
    "Retry",
    "TaskFailed",
    "TaskResult",
    "Unreachable",
]
