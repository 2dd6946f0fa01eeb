"""Tell a run that its worker is shutting down, so that it stops before its next step."""

from collections.abc import Iterator
from contextlib import contextmanager

from ...extensions.base import ShutdownEvents
from ...models import Message

_shutdowns: list[ShutdownEvents] = []


@contextmanager
def serving(worker: str, shutdown: ShutdownEvents) -> Iterator[None]:
    _shutdowns.append(shutdown)
    try:
        yield
    finally:
        _shutdowns.remove(shutdown)


def is_worker_stopping(run: Message) -> bool:
    return run.delivery.claim.is_in_worker and any(shutdown.requested for shutdown in _shutdowns)
