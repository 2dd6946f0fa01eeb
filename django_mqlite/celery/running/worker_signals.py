"""Celery's worker signals, which each worker process sends, and the output of Celery's loggers."""

import logging
import multiprocessing
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from threading import Lock
from typing import Any

import billiard
from celery import signals
from celery.fixups.django import DjangoFixup
from celery.utils.nodenames import default_nodename

from ...extensions.base import ShutdownEvents
from ...logs import flush_sentry, stderr_handler
from ...utils.foreign_code import get_logger
from ..beat import runs_own_beat
from ..monitoring.nodes import Node, celery_worker, this_node
from ..project import celery_app, import_tasks, is_broker_of
from .hooks import hooks_for_celery_worker, plain_steps

logger = get_logger("django_mqlite.worker")


@dataclass(eq=False)
class Worker:
    """The sender of a signal that Celery's worker or its consumer would send."""

    app: Any
    hostname: str
    steps: list[Any] = field(default_factory=list)


def serving(name: str, shutdown: ShutdownEvents) -> AbstractContextManager[None]:
    """Send the signals of a process's start before the block, and those of its end after it."""
    if (node := this_node()) and (worker := celery_worker()):
        if node.pid == os.getpid():
            return nullcontext()
        node.add_child(_child_index())
        return _in_prefork_child(worker, shutdown)
    app = celery_app()
    return _in_runworker(app, name, shutdown) if is_broker_of(app) else nullcontext()


def _child_index() -> int:
    return int(vars(multiprocessing.current_process())["index"])


@contextmanager
def _in_prefork_child(worker: Any, shutdown: ShutdownEvents) -> Iterator[None]:
    process = multiprocessing.current_process()
    index = billiard.current_process().index = _child_index()
    process.name = billiard.current_process().name = f"ForkPoolWorker-{index + 1}"
    worker.app.loader.init_worker_process()
    if "%i" in str(worker.logfile).lower():
        worker.app.log.already_setup = False
        worker.setup_logging()
    signals.worker_process_init.send(worker.hostname)
    try:
        yield
    finally:
        code = int(shutdown.failed)
        signals.worker_process_shutdown.send(worker.hostname, pid=os.getpid(), exitcode=code)
        flush_sentry()


@contextmanager
def _in_runworker(app: Any, name: str, shutdown: ShutdownEvents) -> Iterator[None]:
    import_tasks(app)
    _log_by_default()
    if runs_own_beat(app):
        level = vars(multiprocessing.current_process()).get("start_log_level", logging.INFO)
        logger.log(level, "workers do not send Celery's periodic tasks: keep running `celery beat`")
    worker = Worker(app, name)
    signals.celeryd_init.send(name, instance=worker, conf=app.conf, options={})
    _send_worker_init(worker)
    _create_steps(worker)
    signals.celeryd_after_setup.send(name, instance=worker, conf=app.conf)
    signals.worker_process_init.send(name)
    signals.worker_ready.send(worker)
    sending, unsent = Lock(), [signals.worker_shutting_down]

    def announce_shutdown() -> None:
        with sending:  # several threads may request it
            if unsent:
                unsent.pop().send(name, sig=None, how="Warm", exitcode=int(shutdown.failed))

    shutdown.on_request(announce_shutdown)
    node = Node(default_nodename(None), worker)
    if "index" in vars(multiprocessing.current_process()):
        node.set_worker(name)
        node.add_child(0)
    try:
        with node, node.announced():
            yield
    finally:
        announce_shutdown()
        signals.worker_process_shutdown.send(name, pid=os.getpid(), exitcode=int(shutdown.failed))
        signals.worker_shutdown.send(worker)
        flush_sentry()


def _create_steps(worker: Worker) -> None:
    """Create the plain bootsteps and keep them, because Celery holds their receivers weakly."""
    for step in plain_steps(worker.app):
        try:
            worker.steps.append(step(worker))
            worker.steps[-1].include(worker)
        except Exception:
            logger.exception("the bootstep %s has failed; it may need `celery worker`", step.name)
    if skipped := hooks_for_celery_worker(worker.app):
        logger.warning("only `celery worker` calls this code: %s", ", ".join(skipped))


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
