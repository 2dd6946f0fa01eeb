"""System checks of an entry of TASKS with this backend."""

from collections.abc import Iterator
from typing import Any, Protocol

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage, Error, Warning
from django.core.exceptions import ImproperlyConfigured

from ..conf import TASK_FLAGS, TASK_OPTIONS, get_settings
from ..handlers.discovery import handlers_can_be_read
from ..message.former_names import all_paths
from ..utils.validation import checked_name, suggestion_sentence
from .catalog import defined_tasks
from .compat import InvalidTask
from .from_messages import registered_task
from .keys import is_pattern
from .options import MqliteTask, check_consistent, options_of


class Backend(Protocol):
    """The settings of an MqliteBackend. Reading an invalid one raises ImproperlyConfigured."""

    alias: str
    options: dict[str, Any]
    queues: set[str]

    @property
    def result_ttl_ms(self) -> int: ...

    @property
    def timeout_ms(self) -> int | None: ...

    @property
    def served_queues(self) -> set[str]: ...

    def flag(self, name: str) -> bool: ...


def check_backend(backend: Backend) -> list[CheckMessage]:
    """Return the errors in the backend's entry of TASKS."""
    return [
        *check_installed(),
        *_check_options(backend),
        *_check_misplaced_options(backend.alias),
        *_check_queue_names(backend),
        *_check_windows(backend),
        *_check_tasks(backend),
    ]


def check_installed() -> Iterator[CheckMessage]:
    """Check that the app is installed: the backend alone has no tables.

    Django runs this check only if an installed app imports `django.tasks` at startup.
    """
    if not apps.is_installed("django_mqlite"):
        yield Error(
            "TASKS names the backend of django_mqlite, which is not in INSTALLED_APPS.",
            hint="Add 'django_mqlite' to INSTALLED_APPS and run `manage.py migrate`.",
            id="mqlite.E008",
        )


def _check_options(backend: Backend) -> Iterator[CheckMessage]:
    for name in backend.options:
        if name not in TASK_OPTIONS:
            hint = (
                suggestion_sentence(name, TASK_OPTIONS).strip()
                or f"Remove it; the valid options are: {', '.join(TASK_OPTIONS)}."
            )
            yield Error(
                f"TASKS[{backend.alias!r}]['OPTIONS'] has no option {name!r}.",
                hint=hint,
                id="mqlite.E005",
            )
    for name, attribute in (("RESULT_TTL", "result_ttl_ms"), ("TIMEOUT", "timeout_ms")):
        try:
            getattr(backend, attribute)
        except ImproperlyConfigured as error:
            hint = f"Set {name} to a timedelta or a number of seconds."
            yield Error(f"{error}.", hint=hint, id="mqlite.E005")
    for name in TASK_FLAGS:
        try:
            backend.flag(name)
        except ImproperlyConfigured as error:
            yield Error(f"{error}.", hint=f"Set {name} to True or False.", id="mqlite.E005")


def _check_misplaced_options(alias: str) -> Iterator[CheckMessage]:
    for name in getattr(settings, "TASKS", {}).get(alias, ()):
        if name in TASK_OPTIONS:
            hint = f"Move it into TASKS[{alias!r}]['OPTIONS']."
            yield Warning(f"TASKS[{alias!r}][{name!r}] has no effect.", hint=hint, id="mqlite.W058")


def _check_queue_names(backend: Backend) -> Iterator[CheckMessage]:
    for name in sorted(backend.queues, key=str):
        try:
            checked_name(name)
        except ValueError as error:
            yield Error(
                f"TASKS[{backend.alias!r}]['QUEUES']: {error}.",
                hint="Rename the queue in TASKS and in the queue_name of its tasks.",
                id="mqlite.E006",
            )


def _check_windows(backend: Backend) -> Iterator[CheckMessage]:
    try:
        declared = get_settings().queues
        result_ttl_ms = backend.result_ttl_ms
    except ImproperlyConfigured:
        return  # reported by another check
    for name in sorted(backend.served_queues & declared.keys()):
        if declared[name].dedup_window_ms > result_ttl_ms:
            yield Warning(
                f"TASKS[{backend.alias!r}]['QUEUES']: the dedup_window of queue {name!r} is longer "
                "than RESULT_TTL, so a duplicate call may find no result.",
                hint="Make RESULT_TTL at least as long as the queue's dedup_window.",
                id="mqlite.W012",
            )


def _check_tasks(backend: Backend) -> Iterator[CheckMessage]:
    tasks = defined_tasks() if apps.is_installed("django_mqlite") and handlers_can_be_read() else ()
    for path, task in {task.module_path: task for task in tasks}.items():
        if task.backend == backend.alias and (problem := _problem_of(task)):
            hint = "Correct the options of the task."
            yield Warning(f"{path} {problem}", hint=hint, id="mqlite.W038")


def _problem_of(task: MqliteTask) -> str | None:
    options = options_of(task)
    try:
        check_consistent(options)
    except InvalidTask as error:
        return f"cannot be enqueued. {error}"
    for path in all_paths(task.module_path)[:-1]:
        if registered_task(path).func is not task.func:
            return f"has the former name {path!r}, but calls with that name run another task."
    if (group := options.group_id) and "{" in group and not is_pattern(task, group):
        return f"puts all calls in one group: the braces in {group!r} do not name its arguments."
    return None
