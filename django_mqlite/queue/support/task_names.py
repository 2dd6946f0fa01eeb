"""Find the paths of the tasks that a name stands for, and select the messages of a task.

A name is compared with the stored subjects and the tasks of the task modules; it is never imported.
"""

from typing import Any, NamedTuple, Protocol

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.lookups import Exact

from ...extensions import extensions
from ...extensions.tasks import get_known_tasks, task_content_types, type_and_name_of
from ...message import CELERY, TASK
from ...store import for_connection
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_text, is_dotted_path, suggestion_sentence
from .base import get_model

MAX_SUBJECTS = 5_000
"""Maximum number of different subjects that one statement compares with a short name."""

IS_TASK = models.Q(content_type__in=(TASK, CELERY))
"""The condition for the messages whose subject names a task."""


class AnyTask(Protocol):
    """A Task of either tasks framework."""

    @property
    def module_path(self) -> str: ...


class NamedTasks(NamedTuple):
    """The paths of the tasks with a name. `may_omit_tasks` is as in Page."""

    paths: tuple[str, ...] = ()
    may_omit_tasks: bool = False


def searched_tasks(connection: BaseDatabaseWrapper, text: str | None) -> NamedTasks:
    """Return the tasks that a search for this path or short name finds, with one statement.

    A project without a task backend pays nothing for this.
    """
    if not (text and is_dotted_path(text) and task_content_types()):
        return NamedTasks()
    lookup = for_connection(connection).lookup
    if "." in text:
        paths, _ = lookup.task_paths(text, lowest=text, limit=1)
        return NamedTasks((text,) if text in paths else ())
    paths, following = lookup.task_paths(text, lowest="", limit=MAX_SUBJECTS)
    if following is not None:
        paths |= _known_paths(text)
    return NamedTasks(tuple(sorted(paths)), following is not None)


def tasks_named(connection: BaseDatabaseWrapper, name: str) -> list[str]:
    """Return the paths of all tasks with this short name, in the code or in stored messages."""
    lookup = for_connection(connection).lookup
    paths = _known_paths(name)
    lowest: str | None = ""
    while lowest is not None:
        stored, lowest = lookup.task_paths(name, lowest=lowest, limit=MAX_SUBJECTS)
        paths |= stored
    return sorted(paths)


def _known_paths(name: str) -> set[str]:
    return {path for path in get_known_tasks() if path.endswith(f".{name}")}


def is_path(name: str) -> bool:
    """Return whether the name is a whole path. The name of a module need not be an identifier."""
    return "." in name and "*" not in name and "%" not in name


def is_whole_name(connection: BaseDatabaseWrapper, name: str) -> bool:
    """Return whether the name is a path, or that of a task whose name may be any text."""
    if is_path(name) or all(extension.has_dotted_names for extension in extensions.values()):
        return is_path(name)
    stored, _ = for_connection(connection).lookup.task_paths(name, lowest=name, limit=1)
    return name in stored or name in get_known_tasks()


def name_of(task: Any) -> Any:
    """Return the name of a task object; return other values unchanged."""
    named = type_and_name_of(task)
    return named[1] if named else task


def task_path(connection: BaseDatabaseWrapper, task: AnyTask | str | None) -> str | None:
    """Return the path of a Task, of a path or of a short name; None for None.

    Raises ValueError for a short name that no task has, or that several have, and for a path that
    looks misspelled.
    """
    if task is None:
        return None
    name = name_of(task)
    if not isinstance(name, str):
        raise TypeError(f"task must be a Task, its path or its short name, not {safe_repr(task)}")
    name = checked_text(name, "task")
    if is_path(name):
        _refuse_misspelled_path(connection, name)
        return name
    if is_whole_name(connection, name):
        return name
    if not name.isidentifier():
        raise ValueError(f"task must be a path or a short name without wildcards, not {name!r}.")
    paths = tasks_named(connection, name)
    if len(paths) > 1:
        raise ValueError(
            f"Several tasks are named {name!r}: {', '.join(paths)}. Pass one of these paths."
        )
    if not paths:
        similar = suggestion_sentence(name, {path.rpartition(".")[2] for path in get_known_tasks()})
        raise ValueError(
            f"No task is named {name!r}, in the task modules or in a stored call.{similar}"
        )
    return paths[0]


def _refuse_misspelled_path(connection: BaseDatabaseWrapper, path: str) -> None:
    """Raise ValueError for a path that resembles a task's, and that no task or message has."""
    known = get_known_tasks()
    module, _, name = path.rpartition(".")
    siblings = {other.rpartition(".")[2] for other in known if other.startswith(f"{module}.")}
    if path not in known and (similar := suggestion_sentence(name, siblings)):
        messages = get_model("Message").objects.using(connection.alias)
        if not messages.filter(subject=path).exists():
            raise ValueError(f"There is no task {path!r}, and no call of it.{similar}")


def of_task(path: str) -> models.Q:
    """Return the condition for the messages of a task, for a query that an index of a state serves.

    The expression rules out the index of the subjects, which has all of the task's results.
    """
    subject = models.Func("subject", template="(%(expressions)s || '')")
    return models.Q(Exact(subject, path)) & IS_TASK
