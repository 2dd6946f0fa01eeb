"""The context of a request, such as its database and its key, and the checks that RPCs share."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import cache

from ...exceptions import QueueNotFound
from ...handlers.known_tasks import Enqueue
from ...handlers.middleware import without_middleware
from ...managers import DeadLetterManager, MessageManager, QueueManager, SubscriptionManager
from ...models import DeadLetter, Message, Queue, Subscription
from ...timing import MAX_DURATION_MS
from ...topics.routing import Publication
from ..authentication import Key
from ..errors import invalid_argument, refusal_of
from ..wire import Request


@dataclass(slots=True, kw_only=True)
class Context:
    """The database, the key and the broker's state, which an RPC needs besides its request."""

    using: str
    key: Key
    has_auth: bool
    started_at: float
    trace: Mapping[str, str]
    """The headers `traceparent` and `tracestate` of the request."""

    shares_writer: bool = False
    """True if other requests wait while this one runs."""

    publication: Publication | None = None
    """The results of filters, for the repetition of a postponed Send."""

    call: Enqueue | None = None
    """The validated call, kept in case CallTask is retried."""

    @property
    def messages(self) -> MessageManager[Message]:
        return _message_manager(self.using)

    @property
    def queues(self) -> QueueManager[Queue]:
        return Queue.objects.db_manager(self.using)

    @property
    def dead_letters(self) -> DeadLetterManager[DeadLetter]:
        return DeadLetter.objects.db_manager(self.using)

    @property
    def subscriptions(self) -> SubscriptionManager[Subscription]:
        return Subscription.objects.db_manager(self.using)


@cache
def _message_manager(using: str) -> MessageManager[Message]:
    """Return the manager that nearly every request uses; Django would copy it at each call."""
    return without_middleware(Message.objects.db_manager(using))


def duration(request: Request, field: str) -> timedelta:
    """Return the duration in this field of milliseconds, 0 if negative; raise if it is too long."""
    milliseconds: int = getattr(request, field)
    if milliseconds > MAX_DURATION_MS:
        raise invalid_argument(f"{field} must be at most {MAX_DURATION_MS}, not {milliseconds}.")
    return timedelta(milliseconds=max(milliseconds, 0))


def queue_of(request: Request, field: str = "queue") -> str:
    """Return the name of the queue; raise an error if it is empty, because no queue has it."""
    name: str = getattr(request, field)
    if not name:
        raise refusal_of(QueueNotFound(name))
    return name


def new_name(request: Request, field: str = "name") -> str:
    """Return the name to create in this field; raise an error if it is empty."""
    name: str = getattr(request, field)
    if not name:
        raise invalid_argument(f"{field} is empty: send a name.")
    return name


def check_not_negative(request: Request, *names: str) -> None:
    """Raise an error if one of these fields is negative."""
    for name in names:
        if getattr(request, name) < 0:
            raise invalid_argument(f"{name} must not be negative.")
