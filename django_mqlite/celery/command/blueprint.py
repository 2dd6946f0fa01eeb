"""Replace the consumer and the pool of Celery's worker, and refuse options that cannot work."""

import os
import re
import sys
from functools import partial
from typing import Any, NoReturn

from celery import signals
from celery.apps.worker import Worker
from celery.concurrency.base import BasePool
from celery.fixups.django import DjangoWorkerFixup
from celery.worker import WorkController
from kombu.utils.compat import detect_environment

from ...utils.foreign_code import get_logger
from ...utils.platforms import system
from ...worker.options import MAX_PROCESSES, MAX_THREADS
from ..envelope import TIME_LIMITS, limit_ms
from ..exceptions import NotSupported
from ..project import SCHEME, is_broker_of
from .consumer import Consumer
from .restart import RESTARTED, execute

logger = get_logger("django_mqlite.worker")

POOLS = {
    "celery.concurrency.prefork": "prefork",
    "celery.concurrency.solo": "solo",
    **{f"celery.concurrency.{name}": "threads" for name in ("eventlet", "gevent", "thread")},
}
OTHER_POOLS = "use --pool threads, or `manage.py runworker --pool processes`"


def adapt(worker: Any) -> None:
    """Prepare a worker that is sending worker_init. Other receivers may still change it."""
    if isinstance(worker, WorkController) and _reads_from_database(worker.app):
        worker.Blueprint = Blueprint


def _reads_from_database(app: Any) -> bool:
    """Return False for a worker that drains the old broker through `broker_read_url`."""
    return str(app.conf.broker_read_url).startswith(SCHEME)


class IdlePool(BasePool):  # type: ignore[misc]
    """The pool that bootsteps see. The consumer runs the tasks."""

    task_join_will_block = False


class Blueprint(WorkController.Blueprint):  # type: ignore[misc]
    """The steps of Celery's worker."""

    def apply(self, parent: Any, **options: Any) -> Any:
        _leave_green_threads(parent)
        _disconnect_django_fixup()
        if os.environ.pop(RESTARTED, None):
            parent.purge = False
        if autoscale := options.pop("autoscale", None):
            limits = autoscale.split(",") if isinstance(autoscale, str) else autoscale
            parent.concurrency = int(limits[0])
            logger.warning("--autoscale is not supported; the concurrency is always %s", limits[0])
        if parent.task_events:
            parent.task_events = False
            logger.info("-E (worker_send_task_events) has no effect: mqlite:// has no events")
        _check_time_limits(parent)
        pool, pool_class = _checked_pool(parent), parent.pool_cls
        parent.pool_cls, parent.consumer_cls = IdlePool, partial(Consumer, pool_name=pool)
        try:
            return super().apply(parent, **{**options, "beat": False})  # the consumer runs beat
        finally:
            parent.pool_cls = pool_class


def _check_time_limits(worker: Any) -> None:
    """Refuse a limit that would fail every task, also if the project skips the system checks."""
    for name in TIME_LIMITS:
        try:
            limit_ms(seconds := getattr(worker, name), name)
        except ValueError:
            _refuse(worker, f"The {name} {seconds!r}", "use a number of seconds, such as 300")


def _checked_pool(worker: Any) -> str:
    if (pool := POOLS.get(module := worker.pool_cls.__module__)) is None:
        _refuse(worker, f"The pool {module}", "use --pool prefork, threads or solo")
    if worker.consumer_cls != "celery.worker.consumer:Consumer":
        _refuse(worker, "A custom worker_consumer", "remove it")
    if not is_broker_of(worker.app):
        _refuse(worker, "A broker_write_url of another broker", "remove it")
    if pool == "prefork" and not system.CAN_FORK:
        pool = "solo"
        logger.warning("Windows cannot fork, so tasks run one at a time; for more, %s", OTHER_POOLS)
    worker.concurrency = 1 if pool == "solo" else int(worker.concurrency)
    if (
        not 1
        <= worker.concurrency
        <= (limit := MAX_THREADS if pool == "threads" else MAX_PROCESSES)
    ):
        _refuse(worker, f"--concurrency {worker.concurrency}", f"use 1 to {limit:,} with this pool")
    if not isinstance(worker, Worker):  # start_worker() runs it in a thread of a test
        return "threads"
    if pool == "prefork" and getattr(worker, "pool_start_method", "fork") != "fork":
        _refuse(worker, "The prefork pool with --pool-start-method spawn", OTHER_POOLS)
    return pool


def _leave_green_threads(worker: Any) -> None:
    """Start the program again with threads. Celery has already patched this process."""
    if (library := detect_environment()) == "default":
        return
    command, count = re.subn(
        rf"(\0-P\0?|\0--pool[\0=]){library}", r"\1threads", "\0".join(sys.orig_argv)
    )
    if not (count and system.CAN_FORK):
        _refuse(worker, f"A process that {library} has patched", "use --pool threads without it")
    logger.warning("--pool %s is not supported; tasks run in as many threads instead", library)
    execute(command.split("\0")[1:])


def _disconnect_django_fixup() -> None:
    """Keep Celery from closing the connections around each task, which the worker manages."""
    for signal in (signals.task_prerun, signals.task_postrun, signals.worker_process_init):
        for receiver in signal._live_receivers(None):  # noqa: SLF001
            if isinstance(getattr(receiver, "__self__", None), DjangoWorkerFixup):
                signal.disconnect(receiver)


def _refuse(worker: Any, subject: str, advice: str) -> NoReturn:
    error = SystemExit if isinstance(worker, Worker) else NotSupported
    raise error(f"{subject} is not supported with mqlite://: {advice}.")
