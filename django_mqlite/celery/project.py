"""The project's Celery app: its tasks, and the queues that they are routed to."""

from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

from celery import _state, current_app, signals
from celery.fixups.django import DjangoFixup

from ..handlers.discovery import task_modules
from ..utils.foreign_code import get_logger
from ..utils.validation import checked_name

logger = get_logger("django_mqlite.worker")

SCHEME = "mqlite://"

_import_errors: WeakKeyDictionary[Any, list[Exception]] = WeakKeyDictionary()


def celery_app() -> Any:
    """Return Celery's current app, or the default one if only that uses django-mqlite."""
    if _state.default_app is None:
        # They may import the project's app. Without one, Celery makes a fallback the default.
        task_modules()
    app, default = current_app._get_current_object(), _state.default_app  # noqa: SLF001
    # Creating a client for another broker, even in a task, makes it the thread's current app.
    is_client = app is not default and not is_broker_of(app) and is_broker_of(default)
    return default if is_client else app


def is_broker_of(app: Any) -> bool:
    """Return whether the app publishes to django-mqlite."""
    return str(app.conf.broker_write_url).startswith(SCHEME)


def import_tasks(app: Any) -> list[Exception]:
    """Import the modules that Celery's worker would, once; return the errors of broken ones."""
    if app in _import_errors:
        return _import_errors[app]
    errors = _import_errors[app] = []
    app.set_default()  # for other threads
    task_modules()
    for receiver in signals.import_modules._live_receivers(app):  # noqa: SLF001
        # The fixup would call django.setup() again, and the checks, which call this function.
        if not isinstance(getattr(receiver, "__self__", None), DjangoFixup):
            _collect(errors, receiver, signal=signals.import_modules, sender=app)
    for module in app.loader.default_modules:
        _collect(errors, app.loader.import_task_module, module)
    app.finalize()
    return errors


def _collect(errors: list[Exception], function: Any, /, *args: Any, **kwargs: Any) -> None:
    try:
        function(*args, **kwargs)
    except Exception as error:  # the other modules' tasks can still run
        logger.exception("a module of Celery tasks cannot be imported; correct it and restart")
        errors.append(error)


def routed_queues() -> set[str]:
    """Return the queues that `migrate` creates and workers serve."""
    task_modules()  # they may import the project's app
    app = celery_app()
    return set(filter(is_queue_name, named_queues(app))) if is_broker_of(app) else set()


def named_queues(app: Any) -> set[Any]:
    """Return the default queue, and those that the settings or the tasks name, even if invalid."""
    import_tasks(app)
    # Not app.amqp.queues, which also has each queue that a call in this process has named.
    names = {app.conf.task_default_queue, *app.amqp.Queues(app.conf.task_queues)}
    for table in app.amqp.routes:
        routes = (*getattr(table, "map", {}).values(), *getattr(table, "patterns", {}).values())
        names.update(map(_queue_in, routes))
    entries = (entry for entry in (app.conf.beat_schedule or {}).values() if hasattr(entry, "get"))
    names.update(_queue_in(entry.get("options")) for entry in entries)
    names.update(map(queue_of, list(app.tasks.values())))
    for queue in list(app.amqp.queues.values()):
        if queue.exchange and queue.exchange.type == "fanout" and queue.auto_delete:
            names -= {queue.name, queue.alias}  # a Broadcast has a new name in each process
    return names


def _queue_in(route: Any) -> Any:
    queue = route.get("queue") if isinstance(route, dict) else route
    return getattr(queue, "name", queue)


def queue_of(task: Any) -> str | None:
    """Return the queue of a call without arguments, or None if its route names no queue."""
    options = {"queue": queue} if (queue := getattr(task, "queue", None)) else {}
    with suppress(Exception):  # a router is the project's code, and may need the arguments
        return str(task.app.amqp.router.route(options, task.name, (), {}, task)["queue"].name)
    return None


def is_queue_name(name: object) -> bool:
    """Return whether django-mqlite can create a queue with this name."""
    with suppress(TypeError, ValueError):
        return bool(checked_name(name))
    return False
