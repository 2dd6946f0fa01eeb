"""The decorator @task, which takes the framework's options and those of task_options()."""

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    Protocol,
    Unpack,
    overload,
)

from django import tasks

from ..handlers import ExceptionClasses
from ..handlers.retries import Backoff
from ..utils.foreign_code import safe_repr
from .calls import CallOptions, Cost, SharedOptions
from .options import MqliteTask, add_options
from .spellings import option_advice

FRAMEWORK_OPTIONS = ("priority", "queue_name", "backend", "takes_context")


class DeclaredOptions(SharedOptions, total=False):
    """The options of @task and @workflow."""

    priority: int
    queue_name: str
    backend: str
    backoff: Backoff | None
    retry_on: ExceptionClasses | None
    give_up_on: ExceptionClasses | None
    atomic: bool | None
    schedulable: bool
    keep_log: bool
    limit_key: str | None
    cost: Cost | None
    former_names: list[str] | tuple[str, ...]


if TYPE_CHECKING:

    class ContextTask[**P, R](MqliteTask[P, R]):
        """A task with `takes_context`. Only a direct call passes the context."""

        def call(self, context: Any, /, *args: P.args, **kwargs: P.kwargs) -> R: ...  # type: ignore[override]
        async def acall(self, context: Any, /, *args: P.args, **kwargs: P.kwargs) -> R: ...  # type: ignore[override]


class _Decorator(Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> MqliteTask[P, R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> MqliteTask[P, R]: ...


class _ContextDecorator(Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /
    ) -> ContextTask[P, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Callable[Concatenate[Any, P], R], /
    ) -> ContextTask[P, R]: ...


@overload
def task[**P, R](
    function: Callable[P, Coroutine[Any, Any, R]], **options: Unpack[DeclaredOptions]
) -> MqliteTask[P, R]: ...
@overload
def task[**P, R](
    function: Callable[P, R], **options: Unpack[DeclaredOptions]
) -> MqliteTask[P, R]: ...
@overload
def task(
    *, takes_context: Literal[False] = False, **options: Unpack[DeclaredOptions]
) -> _Decorator: ...
@overload
def task(
    *, takes_context: Literal[True], **options: Unpack[DeclaredOptions]
) -> _ContextDecorator: ...
def task(function: Any = None, **options: Any) -> Any:
    """Define a Django task, with the options of Django's `@task` and of task_options().

    Other backends ignore the options of task_options(), but the immediate one applies `atomic`.
    Raises TypeError for an unknown option, and InvalidTask for an invalid one.
    """
    check_names("@task", options)
    if function is None:
        return partial(task, **options)
    if isinstance(function, tasks.Task) or not callable(function):
        raise TypeError(f"@task takes a function and keyword options, not {safe_repr(function)}")
    of_framework = {name: options.pop(name) for name in FRAMEWORK_OPTIONS if name in options}
    if options:
        add_options(function, options)
    return tasks.task(**of_framework)(function)


def check_names(decorator: str, names: Iterable[str], further: Iterable[str] = ()) -> None:
    """Raise TypeError for a name that is neither an option of @task nor among `further`."""
    known = {*DeclaredOptions.__annotations__, *FRAMEWORK_OPTIONS, *further}
    for name in set(names) - known:
        is_per_call = name in CallOptions.__annotations__
        advice = (
            ": set it for one call with .using()" if is_per_call else option_advice(name, known)
        )
        raise TypeError(f"{decorator} has no option {name!r}{advice}")
