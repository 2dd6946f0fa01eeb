"""The context of a request: its database and managers, its key and its trace."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache

from ...handlers.known_tasks import Enqueue
from ...handlers.middleware import without_middleware
from ...managers import DeadLetterManager, MessageManager, QueueManager, SubscriptionManager
from ...models import DeadLetter, Message, Queue, Subscription
from ...topics.routing import Publication
from ..authentication import Key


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
