"""Log one line for all messages that an operation discards, however many batches it takes."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial

from django.db import connections

from ..logs import result_id_of
from ..queue.delivery.failure_logs import log_discarded
from ..store.base.rows import Released
from ..transactions import after_commit
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable

logger = get_logger("django_mqlite")

MAX_SOURCES = 5
"""The most queues and tasks that the line names."""

type Discarded = tuple[Released, str]
"""A message, and the description of its dead letter."""


@dataclass(slots=True)
class Summary:
    """The discards that have been committed so far."""

    using: str
    sources: Counter[str] = field(default_factory=Counter)
    oldest: Discarded | None = None
    newest_id: int = 0
    is_used: bool = False

    def add_after_commit(self, discarded: Sequence[Discarded]) -> None:
        self.is_used = True
        after_commit(self.using, partial(self._add, discarded))

    def _add(self, discarded: Sequence[Discarded]) -> None:
        self.sources.update(_source(message) for message, _ in discarded)
        self.oldest = min(filter(None, [self.oldest, *discarded]), key=lambda pair: pair[0].id)
        self.newest_id = max(self.newest_id, *(message.id for message, _ in discarded))

    def log(self) -> None:
        if self.oldest is None:  # all batches were rolled back
            return
        if (count := self.sources.total()) == 1:
            log_discarded(*self.oldest)
            return
        named = self.sources.most_common(MAX_SOURCES)
        parts = [f"{number:,} of {printable(source)}" for source, number in named]
        if others := count - sum(number for _, number in named):
            parts.append(f"{others:,} more")
        text = "%s calls between #%s and #%s were discarded: %s"
        logger.warning(text, f"{count:,}", self.oldest[0].id, self.newest_id, ", ".join(parts))


def _source(message: Released) -> str:
    """Return the queue and any task. The subject of a plain message may be private."""
    is_task = result_id_of(message) is not None
    return f"{message.queue} ({message.subject})" if is_task else message.queue


_current: ContextVar[Summary | None] = ContextVar("mqlite_discards", default=None)


@contextmanager
def summarizing_discards(using: str) -> Iterator[Summary]:
    """Log the discards of the block once it has ended, even by an error, and they are committed.

    A block within another one adds to the outer summary.
    """
    if (outer := _current.get()) and outer.using == using:
        yield outer
        return
    summary = Summary(using)
    try:
        with _current.set(summary):
            yield summary
    finally:
        if summary.is_used and connections[using].in_atomic_block:
            after_commit(using, summary.log)
        else:
            summary.log()
