"""The arguments and the options of single calls."""

from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypedDict

from django.tasks import Task

from ..timing import Duration
from ..utils.foreign_code import safe_repr

Cost = float | Callable[..., float]
"""The cost of each call, or a function that derives it from the arguments."""


class SharedOptions(TypedDict, total=False):
    """The options that have the same type in @task and in using()."""

    max_attempts: int | None
    group_id: str | None
    correlation_id: str | None
    ttl: Duration | None
    unique: bool | str | None
    timeout: Duration | Literal[False] | None
    debounce: Duration | None
    debounce_max: Duration | None


class CallOptions(SharedOptions, total=False):
    """The options of using()."""

    priority: int | None
    queue_name: str | None
    backend: str | None
    run_after: datetime | Duration | None
    backoff: Duration | None
    message_id: str | None
    limit_key: str | Literal[False] | None
    cost: float | None


if TYPE_CHECKING:

    class TypedTask[**P = ..., R = Any](Protocol):
        """A task of this package, of Django or of django-tasks, for type checkers."""

        def call(self, /, *args: P.args, **kwargs: P.kwargs) -> R: ...

else:

    class TypedTask[**P = ..., R = Any]:
        """A base without slots, so that a task has a `__dict__` for the mocks of its methods."""


class Draft:
    """The arguments of one call, for enqueue_many() of a task."""

    def __init__(self, /, *args: Any, **kwargs: Any) -> None:
        self.args = args
        self.kwargs = kwargs


class Call[R = Any]:
    """A task and the arguments of one call, for enqueue_tasks(): `Call(task, *args, **kwargs)`."""

    task: Any
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    if TYPE_CHECKING:

        def __init__[**P](
            self, task: TypedTask[P, R], /, *args: P.args, **kwargs: P.kwargs
        ) -> None: ...

    else:

        def __init__(self, task: Any, /, *args: Any, **kwargs: Any) -> None:
            if not isinstance(task, Task):
                raise TypeError(f"Call() takes a task and its arguments, not {safe_repr(task)}")
            self.task = task
            self.args = args
            self.kwargs = kwargs
