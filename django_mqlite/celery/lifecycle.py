"""Celery's worker signals, which each worker process sends, and the output of Celery's loggers."""

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Lock
from typing import Any

from celery import signals
from celery.fixups.django import DjangoFixup

from ..extensions.base import ShutdownEvents
from ..logs import stderr_handler
from ..utils.foreign_code import get_logger
from .project import celery_app, import_tasks, is_broker_of

logger = get_logger("django_mqlite.worker")

NEVER_SENT = (
    "after_setup_logger", "after_setup_task_logger", "beat_embedded_init", "eventlet_pool_apply",
    "eventlet_pool_postshutdown", "eventlet_pool_preshutdown", "eventlet_pool_started",
    "heartbeat_sent", "setup_logging", "task_rejected", "task_unknown",
    "worker_before_create_process",
)  # fmt: skip
"""The names in `celery.signals` that are never sent. `celery beat` still sends beat_init."""


def uncalled_receivers(*more: str) -> list[str]:
    """Describe the project's receivers of the signals that are never sent, and of `more`."""
    return [
        f"the receiver {getattr(receiver, '__name__', type(receiver).__name__)} of {name}"
        for name in (*NEVER_SENT, *more)
        for receiver in getattr(signals, name)._live_receivers(None)  # noqa: SLF001
        if not str(getattr(receiver, "__module__", "")).startswith(("celery.", "django_mqlite."))
    ]


@dataclass(frozen=True)
class Worker:
    """The sender of a signal that Celery's worker or its consumer would send."""

    app: Any
    hostname: str


@contextmanager
def serving(name: str, shutdown: ShutdownEvents) -> Iterator[None]:
    """Send the signals of a worker's start before the block, and those of its end after it."""
    app = celery_app()
    if not is_broker_of(app):
        yield
        return
    import_tasks(app)
    _log_by_default()
    worker = Worker(app, name)
    signals.celeryd_init.send(name, instance=worker, conf=app.conf, options={})
    _send_worker_init(worker)
    signals.celeryd_after_setup.send(name, instance=worker, conf=app.conf)
    signals.worker_process_init.send(name)
    signals.worker_ready.send(worker)
    sending, unsent = Lock(), [signals.worker_shutting_down]

    def announce_shutdown() -> None:
        with sending:  # several threads may request it
            if unsent:
                unsent.pop().send(name, sig=None, how="Warm", exitcode=int(shutdown.failed))

    shutdown.on_request(announce_shutdown)
    try:
        yield
    finally:
        announce_shutdown()
        signals.worker_process_shutdown.send(name, pid=os.getpid(), exitcode=int(shutdown.failed))
        signals.worker_shutdown.send(worker)
        if sentry := sys.modules.get("sentry_sdk"):  # atexit is skipped beside a stuck handler
            sentry.flush()


def _send_worker_init(worker: Worker) -> None:
    """Skip Celery's Django fixup, which would close the connections around each task."""
    for receiver in signals.worker_init._live_receivers(worker):  # noqa: SLF001
        if not isinstance(getattr(receiver, "__self__", None), DjangoFixup):
            try:
                receiver(signal=signals.worker_init, sender=worker)
            except Exception:  # as Celery's send() does
                logger.exception("a receiver of Celery's signal worker_init has failed")


def _log_by_default() -> None:
    """Print warnings and failures as Celery's worker does, unless the project has a handler.

    Celery's loggers have a NullHandler, so Python would print nothing.
    """
    celery = logging.getLogger("celery")
    handlers = celery.handlers + logging.getLogger().handlers
    if all(isinstance(handler, logging.NullHandler) for handler in handlers):
        celery.addHandler(stderr_handler())
