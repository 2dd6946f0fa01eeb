"""The writes that Celery's calls lead to, in forms that can be combined."""

from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import groupby

from django.db import connections

from ...exceptions import QueueNotFound
from ...handlers.middleware import without_middleware
from ...models import Message
from ...store.settle.continuations import BatchedWrite, Continuation
from ...transactions import write_transaction
from ...transactions.lock_waits import write_when_unlocked
from ...transactions.outages import LARGE_WRITE, allow_time_for
from ...types import Completion, NewMessage
from ..callers import replace_dropped_connection
from ..store import ChordPart, add_parts

type Write = Callable[[], object]

MAX_WRITES = 16
"""Maximum writes of a continuation. A worker's main loop stores its successors one by one."""


@dataclass(frozen=True, slots=True)
class Send:
    """A write that stores a task."""

    new: NewMessage
    create_queue: Write
    is_member: bool = False
    """True if the task, or a later link of its chain, belongs to a group."""

    @property
    def size(self) -> int:
        return len(self.new.body)

    def __call__(self) -> None:
        subject = f"task {self.new.subject!r}"
        write_when_unlocked(Message.objects.database, lambda: _store([self]), subject)


@dataclass(frozen=True, slots=True)
class CountMember:
    """A write that counts the member of a chord, and enqueues the join after the last one."""

    part: ChordPart

    @property
    def size(self) -> int:
        return len(self.part.encoded_outcome) + len(self.part.join.body)

    def __call__(self) -> None:
        with write_transaction(Message.objects.database) as (connection, now):
            allow_time_for(connection, self.size)
            for join in add_parts(connection, [self.part], now):
                without_middleware(Message.objects).enqueue(join.queue, join)


def _store(sends: Sequence[Send]) -> None:
    """Store tasks of one queue."""
    messages, queue = without_middleware(Message.objects), sends[0].new.queue
    replace_dropped_connection(connections[messages.database])

    def enqueue() -> None:
        if len(sends) == 1:
            messages.enqueue(queue, sends[0].new)
        else:
            messages.enqueue_many(queue, [send.new for send in sends])

    try:
        enqueue()
    except QueueNotFound:
        sends[0].create_queue()
        enqueue()


is_making_writes = ContextVar("mqlite_celery_is_making_writes", default=False)


def make_writes(writes: Iterable[Write]) -> None:
    """Make collected writes in the open transaction; neighboring sends share their statements.

    What they send in turn must not outlast their rollback.
    """
    token = is_making_writes.set(True)
    try:
        for _, neighbors in groupby(writes, type):
            by_queue: dict[str, list[Send]] = {}
            for write in neighbors:
                if isinstance(write, Send):
                    by_queue.setdefault(write.new.queue, []).append(write)
                else:
                    write()
            for queue in sorted(by_queue):
                _store(by_queue[queue])
    finally:
        is_making_writes.reset(token)


def as_continuation(
    completion: Completion, writes: list[Write], body: bytes | None
) -> tuple[Continuation, list[Write]]:
    """Return the completion with its new body and, if they are few and plain, with the writes.

    Also returns the writes that are left. Only a task with `reply_to` is known to have a queue.
    """
    sends = [write for write in writes if isinstance(write, Send) and write.new.reply_to]
    counts = [write for write in writes if isinstance(write, CountMember)]
    size = sum(send.size for send in sends) + sum(count.size for count in counts) + len(body or b"")
    if len(sends) + len(counts) == len(writes) <= MAX_WRITES and size <= LARGE_WRITE:
        writes = []
    else:
        sends, counts = [], []
    outcome = Continuation(
        result=completion.result,
        retain_ms=completion.retain_ms,
        successors=[send.new for send in sends],
        writes=[BatchedWrite(add_parts, count.part) for count in counts],
        body=body,
    )
    return outcome, writes
