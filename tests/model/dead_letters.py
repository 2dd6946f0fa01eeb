"""Rules 7, 8.2 and 15: cancel, discard, activate, redrive and purge."""

from collections.abc import Sequence

from django.db import connection
from hypothesis import strategies as st
from hypothesis.stateful import rule

from django_mqlite.models import DeadLetter, Message
from django_mqlite.types import fingerprint
from tests.model.book import UNFINISHED
from tests.model.settling import Settling
from tests.model.strategies import MODES, indexes, queues, requests, some_indexes
from tests.model.values import New
from tests.support.engines import execute


class DeadLetters(Settling):
    """Cancel, run now, release, discard, activate, redrive and purge."""

    @rule(queue=queues, index=indexes)
    def cancel(self, queue: str, index: int) -> None:
        self.provide(queue, "scheduled")
        (id,) = self.world.ids([index], "scheduled")
        self.both(lambda: Message.objects.cancel(id), lambda: self.model.cancel(id))

    @rule(queue=queues, index=indexes)
    def run_now(self, queue: str, index: int) -> None:
        self.provide(queue, "scheduled")
        (id,) = self.world.ids([index], "scheduled")
        self.both(lambda: Message.objects.run_now(id), lambda: self.model.run_now(id))

    @rule(queue=queues, index=indexes)
    def release(self, queue: str, index: int) -> None:
        """Release a lease by its fingerprint; it may have expired or been replaced."""
        self.provide(queue, "locked")
        if self.world.held:
            message = self.world.pick(index)
            token = message.claimed_token or ""
            self.both(
                lambda: Message.objects.release(message.pk, seen=fingerprint(token)),
                lambda: self.model.release(message.pk, token),
            )

    @rule(queue=queues, state=st.sampled_from(sorted(UNFINISHED)), index=indexes)
    def discard(self, queue: str, state: str, index: int) -> None:
        self.provide(queue, state)
        (id,) = self.world.ids([index], state)
        self.both(lambda: Message.objects.discard(id), lambda: self.model.discard(id))

    @rule(queue=queues, index=indexes)
    def activate(self, queue: str, index: int) -> None:
        self.provide(queue, "deferred")
        (id,) = self.world.ids([index], "deferred")
        self.both(lambda: Message.objects.activate(id), lambda: self.model.activate(id))

    @rule(queue=queues, at=some_indexes, into=st.sampled_from([None, None, *MODES, "nowhere"]))
    def redrive(self, queue: str, at: Sequence[int], into: str | None) -> None:
        self.provide(queue, "dead_lettered")
        ids = self.world.ids(at, "dead_lettered")
        self.both(
            lambda: DeadLetter.objects.redrive(ids, into=into),
            lambda: self.redriven(self.model.redrive(ids, into=into)),
        )

    @rule(queue=st.sampled_from(["groups", "strict"]), head=st.one_of(st.none(), requests))
    def redrive_into_a_busy_group(self, queue: str, head: tuple | None) -> None:
        """Redrive the first message of an ordering group while a later one is its head."""
        self.enqueue_a_group(queue, 3)
        for request in (("reject", "R", ""), head):
            self.claim(queue, 1, None, None)
            if request and self.world.live(queue):
                self.world.settle(self.world.live(queue)[-1], request)
        self.redrive(queue, [0, 1], None)

    @rule(into=st.sampled_from([*MODES]))
    def redrive_an_urgent_one(self, into: str) -> None:
        """Redrive a message with a priority, which a strict queue drops and group_fifo refuses."""
        self.enqueue("loose", New(priority=5))
        self.claim("loose", 1, None, None)
        if self.world.live("loose"):
            message = self.world.live("loose")[-1]
            self.world.settle(message, ("reject", "R", ""))
            self.both(
                lambda: DeadLetter.objects.redrive([message.pk], into=into),
                lambda: self.redriven(self.model.redrive([message.pk], into=into)),
            )

    @rule(queue=queues, rate=st.sampled_from([None, None, 1, 0.1]))
    def redrive_all(self, queue: str, rate: float | None) -> None:
        self.provide(queue, "dead_lettered")
        interval = int(1000 / rate) if rate else 0
        ids = sorted(self.model.messages)
        self.both(
            lambda: DeadLetter.objects.redrive(ids, rate=rate),
            lambda: self.redriven(self.model.redrive(ids, interval=interval)),
        )

    def redriven(self, ids: Sequence[int]) -> int:
        self.world.redriven.update(ids)
        return len(ids)

    @rule(queue=queues, at=some_indexes)
    def purge(self, queue: str, at: Sequence[int]) -> None:
        self.provide(queue, "dead_lettered")
        ids = self.world.ids(at, "dead_lettered")
        self.both(lambda: DeadLetter.objects.purge(ids), lambda: self.model.purge(ids))

    @rule(queue=queues, index=indexes, state=st.sampled_from(["locked", "deferred", "scheduled"]))
    def delete(self, queue: str, index: int, state: str) -> None:
        """Another program deletes a message, whatever its state."""
        self.provide(queue, state)
        (id,) = self.world.ids([index], state)

        def expected() -> int:
            record = self.model.messages.get(id)
            if record is not None:
                self.model.delete(record, "deleted")
            return int(record is not None)

        sql = "DELETE FROM mqlite_messages WHERE id = %s RETURNING id"
        self.both(lambda: len(execute(connection, sql, [id])), expected)
