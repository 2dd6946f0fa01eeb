"""A system check for the tasks whose plain delay() would be refused."""

from contextlib import suppress
from typing import Any

from django.core.checks import CheckMessage, Warning

from ...conf import get_settings
from ...exceptions import MqliteError, PriorityRefused
from ...handlers.discovery import handlers_can_be_read
from ..envelope import TIME_LIMITS, limit_ms, priority_of
from ..exceptions import NotSupported
from ..project import celery_apps, import_tasks, stored_name
from .publishing import bound_queue

ROUTE_OPTIONS = ("queue", "exchange", "routing_key", "priority")


def check_sending(**_: Any) -> list[CheckMessage]:
    """Report the options and routes of tasks that Redis would accept, and mqlite:// does not."""
    tasks_by_reason: dict[str, set[str]] = {}
    for app in celery_apps() if handlers_can_be_read() else ():
        import_tasks(app)
        for name in [name for name in app.tasks if not name.startswith("celery.")]:
            try:
                _check_limits(app.tasks[name])
                _check_route(app.tasks[name])
            except (MqliteError, ValueError) as error:
                tasks_by_reason.setdefault(str(error), set()).add(name)
    return [
        Warning(
            f"delay() raises an error for these Celery tasks: {', '.join(sorted(names))}.",
            hint=reason,
            id="mqlite.W056",
        )
        for reason, names in tasks_by_reason.items()
    ]


def _check_limits(task: Any) -> None:
    for name in TIME_LIMITS:
        if (limit := getattr(task, name)) != task.app.conf[f"task_{name}"]:  # E027 has the setting
            limit_ms(limit, name)


def _check_route(task: Any) -> None:
    route = _route_of(task)
    if not route:
        return
    name = stored_name(_destination(route, task.app))
    ordering = getattr(get_settings().queues.get(name), "ordering_mode", None)
    if ordering == "group_fifo":
        raise NotSupported(
            f"Queue {name!r} is group_fifo, but a Celery task has no group_id. Change its "
            "ordering_mode, or route the task to another queue."
        )
    if ordering == "strict_fifo" and priority_of(route.get("priority")):
        raise PriorityRefused(name)


def _route_of(task: Any) -> dict[str, Any]:
    options = {name: value for name in ROUTE_OPTIONS if (value := getattr(task, name, None))}
    with suppress(Exception):  # a router is the project's code, and may need the arguments
        queues = task.app.amqp.Queues(list(task.app.amqp.queues.values()))  # routing adds to them
        return dict(task.app.amqp.Router(queues).route(options, task.name, (), {}, task))
    return {}


def _destination(route: dict[str, Any], app: Any) -> str:
    """Return the queue of a route, with the defaults that Celery applies when it publishes."""
    queue = route.get("queue") or app.amqp.default_queue
    exchange, key = route.get("exchange"), route.get("routing_key")
    kind = route.get("exchange_type") or getattr(queue.exchange, "type", "direct")
    if kind != "topic" and not (exchange and key):  # E023 reports the kinds other than direct
        return str(queue.name)
    key = key or queue.routing_key or app.conf.task_default_routing_key
    return bound_queue(queue.exchange if exchange is None else exchange, key or "", app, [queue])
