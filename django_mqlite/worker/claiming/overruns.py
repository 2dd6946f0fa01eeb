"""Fail the attempts whose code is still running after its timeout and the grace period.

Blocked code ends only with its process, which may have an hour of other work. The attempt fails now
instead. As after a discard, a cancellation lease makes its retry, its group and its key wait.

A part of a workflow or a batch keeps its lease until the code has stopped: its late result may
still count, and a cancellation lease would not make its run or its callback wait.
"""

from collections.abc import Iterator, Mapping
from copy import copy

from ...handlers import Handler
from ...message.task_properties import has_workflow_role
from ...models import Message
from ...queue.delivery.settle import Settlement
from ...queue.delivery.state import Delivery
from ...queue.lists.members import leased
from ..running.pool import Pool
from ..running.result import is_overdue
from ..running.timeouts import timed_out


class Overruns:
    """The overrunning deliveries of a worker, until their code has stopped."""

    def __init__(self, using: str, pool: Pool, handlers: Mapping[str, Handler]) -> None:
        self.messages: dict[Delivery, Message] = {}
        self._using, self._pool, self._handlers = using, pool, handlers

    @property
    def ids(self) -> tuple[int, ...]:
        return tuple(message.pk for message in leased(filter(is_overdue, self.messages.values())))

    def failures(self) -> Iterator[Settlement]:
        """Yield the settlements of the new overruns."""
        while self._pool.overruns:
            if (message := self._pool.overruns.popleft()).delivery.has_ended:
                continue
            self.messages[message.delivery] = message
            if not has_workflow_role(message):
                # A copy, because the settle changes the instance, which the code still uses.
                settlement = timed_out(copy(message), self._handlers).settlement()
                settlement.is_early = True
                yield self._pool.reported_aside(settlement, self._using)

    def end(self, message: Message) -> bool:
        """Forget a delivery whose code has stopped; return whether it has failed already."""
        is_known = self.messages.pop(message.delivery, None) is not None
        return is_known and not has_workflow_role(message)
