"""The query set of messages: select calls, and change those that are selected."""

from .queue.support.base import MessageT
from .queue.support.orm_guards import GuardedQuerySet

__all__ = ["MessageQuerySet"]


class MessageQuerySet(GuardedQuerySet[MessageT]):
    """A selection of messages, such as `Message.objects.filter(queue="mail")`."""
