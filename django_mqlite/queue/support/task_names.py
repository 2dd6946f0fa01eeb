"""Find the paths and the parameters of the tasks that a name stands for, and select their calls.

A name is compared with the stored subjects and the tasks of loaded modules. No lookup imports the
module that it names; import_task_of() does that.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from inspect import Parameter
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from django.core.exceptions import ImproperlyConfigured
from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, In
from django.db.models.sql.where import WhereNode

from ...exceptions import MqliteError
from ...extensions.app_hooks import celery_hooks
from ...extensions.tasks import extension_for, get_known_tasks, task_content_types, type_and_name_of
from ...handlers.discovery import attribute_of, import_task_module, task_modules, wait_for_module_of
from ...message import CELERY, TASK
from ...message.former_names import all_paths, current_path
from ...message.task_properties import is_from_outside
from ...store import for_connection
from ...types import State
from ...utils.foreign_code import safe_repr
from ...utils.signatures import has_room_for, parameter_lists, signature_of
from ...utils.validation import checked_text, is_dotted_path, suggestion, suggestion_sentence
from .base import get_model

if TYPE_CHECKING:
    from ...models import Message

MAX_SUBJECTS = 5_000
"""Maximum number of different subjects that one statement compares with a short name."""

IS_TASK = models.Q(content_type__in=(TASK, CELERY))
"""The condition for the messages whose subject names a task."""


class AnyTask(Protocol):
    """A Task of Django or of django-tasks."""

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
    return sorted(_known_paths(name) | stored_tasks(connection, name))


def stored_tasks(connection: BaseDatabaseWrapper, name: str = "") -> set[str]:
    """Return the paths of the tasks with stored calls: all, or those with this short name."""
    lookup, paths = for_connection(connection).lookup, set[str]()
    lowest: str | None = ""
    while lowest is not None:
        stored, lowest = lookup.task_paths(name, lowest=lowest, limit=MAX_SUBJECTS)
        paths |= stored
    return paths


def _known_paths(name: str) -> set[str]:
    return {path for path in get_known_tasks() if path.endswith(f".{name}")}


def is_path(name: str) -> bool:
    """Return whether the name is a whole path. The name of a module need not be an identifier."""
    return "." in name and "*" not in name and "%" not in name


def is_whole_name(connection: BaseDatabaseWrapper, name: str) -> bool:
    """Return whether the name is a path, or that of a Celery task, which may be any text."""
    if is_path(name) or not extension_for(CELERY):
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
        messages = get_model("Message").unscoped.using(connection.alias)
        if not messages.filter(subject=path).exists():
            raise ValueError(f"There is no task {path!r}, and no call of it.{similar}")


class OfTask(In):
    """The condition that the subject is one of a task's paths.

    The index of the subjects has all of the task's results. So this rules it out if the query has
    a condition whose index is usually smaller, which a planner without statistics cannot know.
    """

    def process_lhs(self, compiler: Any, connection: BaseDatabaseWrapper, lhs: Any = None) -> Any:
        sql, params = super().process_lhs(compiler, connection, lhs)
        has_better_index = any(map(_has_small_index, _conditions(compiler.query.where)))
        return f"coalesce({sql}, '')" if has_better_index else sql, params


def _conditions(where: Any) -> Iterator[Any]:
    """Yield the conditions that every row of a query satisfies."""
    if isinstance(where, Exact) and where.rhs is True:  # a part of a state, such as "retrying"
        where = where.lhs
    if not isinstance(where, WhereNode):
        yield where
    elif not where.negated and (where.connector == "AND" or len(where.children) == 1):
        for child in where.children:
            yield from _conditions(child)


def _has_small_index(condition: Any) -> bool:
    if not (isinstance(condition, Exact | In) and isinstance(condition.lhs, Col)):
        return False
    if (column := condition.lhs.target.name) == "state":
        return isinstance(condition, Exact) and condition.rhs != State.COMPLETED
    return column in ("id", "correlation_id", "group_id", "message_id")


def of_task(path: str) -> models.Q:
    """Return the condition for the calls of a task, also those under its former names."""
    task_modules()  # they register the former names
    return models.Q(OfTask(models.F("subject"), all_paths(path))) & IS_TASK


def selected_task(messages: models.QuerySet[Any]) -> str | None:
    """Return the path for which the query set has the condition of_task(), or None."""
    paths = (c.rhs[-1] for c in _conditions(messages.query.where) if isinstance(c, OfTask))
    return next(paths, None)


def import_task_of(message: Message) -> None:
    """Import the module of a call's task as a worker would, so that function_of() finds it."""
    if message.content_type in (TASK, CELERY) and not is_from_outside(message):
        import_task_module(message.subject or "")


def function_of(name: str, content_type: str | None) -> Callable[..., Any] | None:
    """Return the function of a task, or None if this process lacks it."""
    if content_type != CELERY:
        return getattr(_django_task(name), "func", None)
    with suppress(ImproperlyConfigured, MqliteError):  # the project's code is broken
        wait_for_module_of(name)
        return celery_hooks().function_named(name)
    return None


def _django_task(name: str) -> Any:
    task_modules()
    for path in (name, current_path(name)):
        wait_for_module_of(path)
        module, _dot, attribute = path.rpartition(".")
        task = attribute_of(module, attribute)
        if hasattr(task, "func") and hasattr(task, "takes_context"):
            return task
    return None


def parameters_of(name: str, content_type: str | None, count: int) -> list[list[Parameter]]:
    """Return each list of parameters that `count` positional arguments of a task may fill.

    There are several if the task has decorators, and an empty one if this process lacks the task.
    """
    with suppress(AttributeError, TypeError, ValueError):
        if content_type == CELERY:
            function: Any = function_of(name, CELERY)
            return [list(signature_of(function).parameters.values())]
        task = _django_task(name)
        lists = parameter_lists(task.func, task.takes_context)
        innermost = list(signature_of(task.func).parameters.values())[int(task.takes_context) :]
        return [*(list(p.values()) for p in lists if has_room_for(p, count)), innermost]
    return [[]]


def check_names(content_type: str, task: str, names: Iterable[str]) -> None:
    """Raise TypeError for a name of an argument that the task is known not to take."""
    lists = parameters_of(task, content_type, 0)
    parameters = [p for found in lists for p in found]
    if lists == [[]] or any(p.kind == p.VAR_KEYWORD for p in parameters):
        return
    known = [p.name for p in parameters if p.kind != p.VAR_POSITIONAL]
    for name in names:
        if name not in known:
            raise TypeError(f"{task} has no parameter {name!r}{suggestion(name, known)}")
