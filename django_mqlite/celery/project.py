"""The project's Celery app: its tasks, and the queues that they are routed to."""

import re
import sys
from contextlib import suppress
from hashlib import sha256
from inspect import unwrap
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from celery import _state, current_app, signals
from celery.fixups.django import DjangoFixup
from celery.local import Proxy

from ..handlers.discovery import task_modules
from ..utils.foreign_code import get_logger
from ..utils.validation import QUEUE_NAME

logger = get_logger("django_mqlite.worker")

SCHEME = "mqlite://"

_import_errors: WeakKeyDictionary[Any, list[Exception]] = WeakKeyDictionary()

_with_tasks: WeakSet[Any] = WeakSet()
"""The apps that have been the default, or are known to declare a task."""


def celery_app() -> Any:
    """Return Celery's current app, or the default one if only that uses django-mqlite."""
    if _state.default_app is None:
        # They may import the project's app. Without one, Celery makes a fallback the default.
        task_modules()
    app, default = current_app._get_current_object(), _state.default_app  # noqa: SLF001
    # Creating a client for another broker, even in a task, makes it the thread's current app.
    is_client = app is not default and not is_broker_of(app) and is_broker_of(default)
    return default if is_client else app


def celery_apps() -> list[Any]:
    """Return the apps whose tasks this project runs, beginning with celery_app()."""
    first = celery_app()
    return [first, *other_apps(first)] if is_broker_of(first) else []


def other_apps(first: Any) -> list[Any]:
    """Return the further apps with tasks for django-mqlite. Most projects have none."""
    import_tasks(first)  # its modules may create the others
    others = [app for app in list(_state._apps) if app is not first]  # noqa: SLF001
    others = [app for app in others if is_broker_of(app) and _has_tasks(app, first)]
    return sorted(others, key=lambda app: str(app.main))


def _has_tasks(app: Any, first: Any) -> bool:
    """Return False for a client of another service, which has only copies of the first's tasks."""
    if app not in _with_tasks and any(
        _declaring_app(task) is app or _function_of(task) is not _function_of(first.tasks.get(name))
        for name, task in list(app.tasks.items())
        if not name.startswith("celery.")
    ):
        _with_tasks.add(app)
    return app in _with_tasks


def _function_of(task: Any) -> Any:
    function = getattr(task, "__wrapped__", type(task))
    return unwrap(getattr(function, "__func__", function))


def _declaring_app(task: Any) -> Any:
    """Return the app whose decorator the task's module has used; None for @shared_task."""
    declared = getattr(sys.modules.get(task.__module__), type(task).__name__, None)
    is_bound = type(declared) is not Proxy and getattr(declared, "name", None) == task.name
    return getattr(declared, "app", None) if is_bound else None


def app_of_task(name: str | None, sender: str | None) -> Any:
    """Return the app that declares the task; for a shared task, the app named `sender`.

    Celery copies every task into every app, so the first app that has the name may be wrong.
    """
    apps = sorted(celery_apps(), key=lambda app: str(app.main) != sender) or [celery_app()]
    for app in apps:
        import_tasks(app)
        if (task := app.tasks.get(name)) is not None:
            return owner if (owner := _declaring_app(task)) in apps else app
    return apps[0]


def sends_on_rollback(app: Any) -> bool:
    """Return whether calls are sent by default even if their transaction is rolled back."""
    return bool(app.conf.get("task_send_on_rollback"))


def is_broker_of(app: Any) -> bool:
    """Return whether the app publishes to django-mqlite."""
    return str(app.conf.broker_write_url).startswith(SCHEME)


def import_tasks(app: Any) -> list[Exception]:
    """Import the modules that Celery's worker would, once; return the errors of broken ones."""
    if app in _import_errors:
        return _import_errors[app]
    errors = _import_errors[app] = []
    if app is (current := celery_app()):
        _with_tasks.update(filter(None, (app, _state.default_app)))
        app.set_default()  # for other threads
    task_modules()
    for receiver in signals.import_modules._live_receivers(app):  # noqa: SLF001
        # The fixup would call django.setup() again, and the checks, which call this function.
        if not isinstance(getattr(receiver, "__self__", None), DjangoFixup):
            _collect(errors, receiver, signal=signals.import_modules, sender=app)
    for module in app.loader.default_modules:
        _collect(errors, app.loader.import_task_module, module)
    app.finalize()
    if celery_app() is not current:  # a module has created another app
        current.set_current()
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
    names = (name for app in celery_apps() for name in named_queues(app))
    return {stored_name(name) for name in names if name and isinstance(name, str)}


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
        # A copy, because routing adds to the app's queues.
        queues = task.app.amqp.Queues(list(task.app.amqp.queues.values()))
        route = task.app.amqp.Router(queues).route(options, task.name, (), {}, task)
        return stored_name(route["queue"].name)
    return None


def stored_name(queue: str) -> str:
    """Return the name of Celery's queue in the database, which allows fewer characters."""
    if QUEUE_NAME.fullmatch(queue):
        return str.__str__(queue)
    words = "-".join(re.findall(r"[A-Za-z0-9]+", queue))[:100] or "celery"
    return f"{words}-{sha256(queue.encode(errors='backslashreplace')).hexdigest()[:12]}"
