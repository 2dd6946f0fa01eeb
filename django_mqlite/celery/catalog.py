"""Celery's tasks, described for the admin, the commands and the schedules that have only a name."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from inspect import Signature
from typing import Any

from ..handlers.known_tasks import Enqueue, KnownTask
from ..message import CELERY
from ..models import Message
from ..utils.signatures import signature_of
from .envelope import TASK_LIMITS, TIME_LIMITS, limit_ms, request_of
from .project import celery_app, import_tasks, is_broker_of, queue_of
from .sending.by_name import sender_of

BUILT_IN = "celery."
"""The prefix of Celery's own tasks. Some of them call any task that an argument names."""

OPTIONS = {"queue_name": "queue", "priority": "priority"}
"""The options of a schedule, with their names in apply_async()."""


def known_tasks() -> Iterator[KnownTask]:
    """Yield the registered tasks, except Celery's own."""
    app = celery_app()
    if not is_broker_of(app):
        return
    import_tasks(app)
    for name, task in list(app.tasks.items()):
        if (signature := _signature_of(task)) is not None:
            yield KnownTask(
                path=name,
                queue=queue_of(task) or app.conf.task_default_queue,
                function=task.run,
                parameters=signature.parameters,
                typed_arguments=False,
                schedulable=False,
                prepare=partial(_prepare, task, signature),
                content_type=CELERY,
            )


def function_named(name: str) -> Any:
    """Return the function of one of known_tasks(), without describing the others."""
    app = celery_app()
    if not is_broker_of(app):
        return None
    import_tasks(app)
    return app.tasks[name].run if name in app.tasks and not name.startswith(BUILT_IN) else None


def check_envelope(name: str, data: Any) -> None:
    """Raise TypeError unless the data is a call that the task takes, if this code has the task."""
    match data:
        case {"args": list() | tuple() as args, "kwargs": dict(kwargs), "headers": dict()}:
            task = function_named(name) and celery_app().tasks[name]
            if task and task.typing and (signature := _signature_of(task)) is not None:
                try:
                    signature.bind(*args, **kwargs)
                except TypeError as error:
                    raise TypeError(f"{name}() does not take these arguments: {error}") from None
        case _:
            raise TypeError("The data of a Celery task must be its old data with new arguments.")


def declared_limit_ms(message: Message) -> int:
    """Return the longer of the hard and the soft limit of the call or its task, or 0."""
    import_tasks(app := celery_app())
    task, copied = app.tasks.get(message.subject), (message.properties or {}).get(TASK_LIMITS, "")
    sent = request_of(bytes(message.body), message.queue).get("timelimit") or (None, None)
    limits = [0]
    for name, of_call in zip(TIME_LIMITS, sent, strict=True):
        # Celery copies annotations for "*" to each task, and the settings as well.
        defaults = [a.get("*", {}).get(name) for a in app.annotations if isinstance(a, dict)]
        defaults.append(app.conf.get(dict(app.Task.from_config).get(name, "")))
        if of_call and name not in copied.split():
            limits.append(limit_ms(of_call, name) or 0)
        elif (of_task := getattr(task, name, None)) not in defaults:
            limits.append(limit_ms(of_task, name) or 0)
    return max(limits)


def _signature_of(task: Any) -> Signature | None:
    with suppress(TypeError, ValueError):  # `run` may be any callable
        return None if task.name.startswith(BUILT_IN) else signature_of(task.run)
    return None


def _prepare(
    task: Any,
    signature: Signature,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    options: Mapping[str, Any],
) -> Enqueue:
    if refused := sorted(options.keys() - OPTIONS):
        raise ValueError(f"{task.name!r} is a Celery task, which has no option {refused[0]!r}.")
    if task.typing:
        signature.bind(*args, **kwargs)
    renamed = {OPTIONS[name]: value for name, value in options.items()}
    return sender_of(task.app, task.name, args, kwargs, renamed)
