"""System checks of the project's Celery app, which query no database, and a related warning."""

from collections.abc import Collection, Iterator
from typing import Any

import celery
from celery import Task
from celery.backends.rpc import RPCBackend
from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Info, Warning

from ..conf import get_settings
from ..handlers.discovery import broken_modules, handlers_can_be_read
from ..queue.upkeep.dead_letter_limits import queues_without_bounds
from ..utils.extras import describe_extra
from ..utils.foreign_code import safe_repr
from .beat import read_entries, runs_own_beat
from .envelope import limit_ms
from .project import (
    SCHEME,
    celery_app,
    celery_apps,
    import_tasks,
    is_broker_of,
    named_queues,
    sends_on_rollback,
)
from .running.hooks import uncalled_hooks
from .serializers.checks import check_decoded_formats, check_serializers
from .settings import Cause, ineffective_settings, is_set_by_code, is_set_by_environment, name_of

VERSION = (5, 7)

KEEPS_FAILED_TASKS = "Failed Celery tasks are kept until you delete them."
LIMIT_FAILED_TASKS = (
    "Set MQLITE['FAILED_MAX_AGE'], for example to '30d'. To keep them, add "
    "'mqlite.I004' to SILENCED_SYSTEM_CHECKS."
)

LOCKING_BASES = ("QueueOnce", "Singleton")
"""The task classes of celery-once and celery-singleton, which acquire a lock in apply_async()."""


def check_celery(**_: Any) -> list[CheckMessage]:
    """Report the settings and the code that cannot work here, or have no effect."""
    if not handlers_can_be_read():
        return []  # the core's checks come first
    app = celery_app()
    if not is_broker_of(app):
        return list(_check_unused(app))
    checks = (_check_version, _check_formats, _check_backend, _check_routes, _check_modules)
    more = (_check_limits, _check_locks, _check_beat, _check_settings, _check_hooks)
    problems = (found for app in celery_apps() for check in checks + more for found in check(app))
    return list({problem.msg: problem for problem in problems}.values())


def check_deployment(**_: Any) -> list[CheckMessage]:
    """Report what an operator should know, although the project needs no change."""
    apps = celery_apps() if handlers_can_be_read() else []
    return list({info.msg: info for app in apps for info in _deployment_infos(app)}.values())


def _deployment_infos(app: Any) -> Iterator[CheckMessage]:
    yield from check_decoded_formats(app)
    if runs_own_beat(app):
        yield Info(
            "Workers do not send Celery's periodic tasks, because django_celery_beat is installed "
            f"or {name_of(app, 'beat_scheduler')} is set.",
            hint="Keep running `celery beat`. To let workers send beat_schedule instead, remove "
            "that app and that setting.",
            id="mqlite.I002",
        )
    if names := ineffective_settings(app, "unneeded"):
        yield Info(
            f"These Celery settings are not needed with mqlite://: {', '.join(names)}.",
            hint="They do no harm. Keep them if you may return to your old broker.",
            id="mqlite.I003",
        )
    settings = get_settings()
    if max(settings.dlq_max_age_ms, settings.dlq_max_count, settings.dlq_max_bytes) <= 0:
        yield Info(KEEPS_FAILED_TASKS, hint=LIMIT_FAILED_TASKS, id="mqlite.I004")


def unlimited_failures(using: str, queues: Collection[str]) -> str | None:
    """Return a warning for a worker's start if these queues have failed tasks that never expire."""
    names = sorted(set(queues).intersection(queues_without_bounds(using)))
    if not names or "mqlite.I004" in django_settings.SILENCED_SYSTEM_CHECKS:
        return None
    return f"{KEEPS_FAILED_TASKS} These queues have some: {', '.join(names)}. {LIMIT_FAILED_TASKS}"


def _check_unused(app: Any) -> Iterator[CheckMessage]:
    if app.conf.task_always_eager:
        return  # the settings of tests, which need no broker
    if str(app.conf.result_backend).startswith(SCHEME):
        yield Error(
            "Celery's result backend is mqlite://, but its broker is not.",
            hint=f"{_how_to_switch(app, 'broker_url')} Alternatively, use another result backend.",
            id="mqlite.E022",
        )
    else:
        yield Warning(
            "django_mqlite.celery is installed, but the broker of the current Celery app is not "
            "mqlite://, so workers do not serve Celery's queues.",
            hint=_how_to_override(app, "broker_url")
            or "Set CELERY_BROKER_URL = 'mqlite://', or BROKER_URL for an app without a "
            "namespace. If you have, import your Celery app in the project's __init__.py, and "
            "check that it reads Django's settings.",
            id="mqlite.W040",
        )


def _how_to_switch(app: Any, setting: str) -> str:
    return _how_to_override(app, setting) or f"Set {name_of(app, setting)} = 'mqlite://'."


def _how_to_override(app: Any, setting: str) -> str:
    """Return a hint if the URL comes from a place that can take precedence over the settings."""
    variable = f"the environment variable CELERY_{setting.upper()}"
    if is_set_by_environment(setting):
        return f"Change {variable} to mqlite://, because it overrides the settings."
    if is_set_by_code(app, setting):
        return (
            f"An argument of Celery() or an assignment to app.conf sets {setting}. Change it to "
            f"'mqlite://', or override it with {variable}=mqlite:// in every process."
        )
    return ""


def _check_version(_app: Any) -> Iterator[CheckMessage]:
    if celery.VERSION[:2] != VERSION:
        yield Error(
            f"Celery {celery.__version__} is not supported.",
            hint=f"Install {describe_extra('celery')}, which selects a supported version.",
            id="mqlite.E024",
        )


def _check_formats(app: Any) -> Iterator[CheckMessage]:
    yield from check_serializers(app)
    if app.conf.task_protocol != 2:
        yield Error(
            "Celery's protocol 1 is not supported.",
            hint=f"Remove {name_of(app, 'task_protocol')}.",
            id="mqlite.E021",
        )


def _check_limits(app: Any) -> Iterator[CheckMessage]:
    for setting in ("task_time_limit", "task_soft_time_limit"):
        try:
            limit_ms(app.conf[setting], name_of(app, setting))
        except ValueError as error:
            yield Error(f"{error}.", hint="No task can run until you correct it.", id="mqlite.E027")


def _check_locks(app: Any) -> Iterator[CheckMessage]:
    locking = [
        f"{name!r} ({base.__name__})"
        for name, task in sorted(app.tasks.items())
        if getattr(task, "send_on_rollback", None) is None and not sends_on_rollback(app)
        for base in type(task).__mro__[1:]
        if base.__name__ in LOCKING_BASES
    ]
    if locking:
        yield Warning(
            "If a call of these tasks is rolled back, the lock of their base class remains and "
            f"drops later calls: {', '.join(locking)}.",
            hint="Give them the option send_on_rollback=True, or set "
            f"{name_of(app, 'task_send_on_rollback')} = True. If they are never sent inside a "
            "transaction, give them send_on_rollback=False.",
            id="mqlite.W044",
        )


def _check_backend(app: Any) -> Iterator[CheckMessage]:
    if str(app.conf.result_backend).startswith(SCHEME):
        return
    try:
        problem = "needs a reply queue" if isinstance(app.backend, RPCBackend) else None
    except Exception as error:  # noqa: BLE001 - its text may contain a password
        problem = f"cannot be loaded ({type(error).__name__})"
    if problem:
        yield Error(
            f"Celery's result backend cannot be used here, because it {problem}.",
            hint=_how_to_switch(app, "result_backend"),
            id="mqlite.E022",
        )


def _check_routes(app: Any) -> Iterator[CheckMessage]:
    invalid = (name for name in named_queues(app) if name and not isinstance(name, str))
    for name in sorted(map(safe_repr, invalid)):
        yield Error(
            f"Celery routes tasks to {name}, which is not a valid queue name.",
            hint="Use a string.",
            id="mqlite.E023",
        )
    for name, queue in sorted(app.amqp.queues.items()):
        if (kind := getattr(queue.exchange, "type", None)) in ("fanout", "headers"):
            yield Error(
                f"Celery's queue {queue.alias or name!r} has a {kind} exchange, but a task must be "
                "routed to exactly one queue.",
                hint=f"Declare it as Queue({queue.alias or name!r}) in "
                f"{name_of(app, 'task_queues')}. To broadcast, publish a message to a topic.",
                id="mqlite.E023",
            )


def _check_modules(app: Any) -> Iterator[CheckMessage]:
    reported = {repr(module.error) for module in broken_modules().values()}
    for text in sorted(set(map(repr, import_tasks(app))) - reported):
        yield Warning(
            f"Celery cannot import a task module: {text}",
            hint="Workers run without its tasks and schedules. Correct the error and restart them, "
            f"or remove the module from {name_of(app, 'imports')} or autodiscover_tasks().",
            id="mqlite.W013",
        )


def _check_beat(app: Any) -> Iterator[CheckMessage]:
    for key, error in read_entries(app)[1].items():
        yield Warning(
            f"Workers never run the entry {key.partition('(')[0]!r} of beat_schedule: {error}.",
            hint="Correct it, and use a crontab() or an interval of at least 1 s. Alternatively, "
            "run `celery beat`, which sends the entries that workers cannot.",
            id="mqlite.W041",
        )


def _check_settings(app: Any) -> Iterator[CheckMessage]:
    silence = "add 'mqlite.W039' to SILENCED_SYSTEM_CHECKS."
    hints: dict[Cause, str] = {
        "spelling": "Check their spelling, because Celery has no such settings. If your own code "
        f"reads them, {silence}",
        "namespace": "Check your Celery app's namespace, because Celery does not read these names "
        f"with any broker. If your own code reads them, {silence}",
        "unsupported": f"Check that your tasks do not rely on them. Then remove them, or {silence}",
        "overridden": _how_to_switch(app, "result_backend"),
    }
    for cause, hint in hints.items():
        names = ineffective_settings(app, cause)
        if cause == "unsupported":
            names += _unsupported_options(app)
        if names:
            yield Warning(
                f"These Celery settings have no effect with mqlite://: {', '.join(names)}.",
                hint=hint,
                id="mqlite.W039",
            )


def _unsupported_options(app: Any) -> list[str]:
    """Return the options that single tasks turn off. Workers behave as if they were on."""
    return [
        f"{option} of task {name!r}"
        for name, task in sorted(app.tasks.items())
        for option in ("acks_on_failure_or_timeout", "reject_on_worker_lost")
        if getattr(task, option) not in (None, True, app.conf[f"task_{option}"])
    ]


def _check_hooks(app: Any) -> Iterator[CheckMessage]:
    unused = [
        f"the {option} of task {name!r}"
        for name, task in sorted(app.tasks.items())
        for option in ("Request", "Strategy")
        if getattr(task, option) != getattr(Task, option)
    ]
    unused += uncalled_hooks(app)
    if unused:
        yield Warning(
            f"Workers never call this Celery code: {', '.join(unused)}.",
            hint="Use a task's before_start() or on_failure(), or a signal such as task_failure "
            "or worker_ready instead. If the code is not needed here, add 'mqlite.W042' "
            "to SILENCED_SYSTEM_CHECKS.",
            id="mqlite.W042",
        )
