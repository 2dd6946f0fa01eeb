"""The decorator @bulk_task, for a function that takes the items of many calls in one list."""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from copy import copy
from typing import Any, Protocol, Unpack, overload

from django import tasks
from django.tasks.backends.dummy import DummyBackend
from django.tasks.backends.immediate import ImmediateBackend

from ..handlers.lists import ITEM, ListRule, for_one_item, list_rule
from ..timing import Duration
from ..utils.foreign_code import safe_repr
from .codec import own_signature
from .compat import InvalidTask, ReturnValueRefused
from .declaration import check_bulk_options, own_queue
from .decorator import FRAMEWORK_OPTIONS, DeclaredOptions, check_names
from .options import MqliteTask, add_options, options_of_function

type Outcomes[R] = Sequence[R | Exception | BaseException]  # pyright removes only exact types


class BulkTask(MqliteTask):
    """A task whose function takes a list."""

    def enqueue(self, /, *args: Any, **kwargs: Any) -> Any:
        self._check_item(args, kwargs)
        return super().enqueue(*args, **kwargs)

    async def aenqueue(self, /, *args: Any, **kwargs: Any) -> Any:
        self._check_item(args, kwargs)
        return await super().aenqueue(*args, **kwargs)

    def _check_item(self, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
        """Refuse the whole list in place of one item, which would fail the lists that it joins."""
        takes_scalars = own_signature(self.func).parameters[ITEM].annotation in (int, float, str)
        has_list = any(isinstance(value, list | tuple) for value in (*args, *kwargs.values()))
        if takes_scalars and has_list:
            raise TypeError(
                f"{self.name}.enqueue() takes one item, not a list: use "
                f"{self.name}.enqueue_many([Draft(item) for item in items])."
            )

    def get_backend(self) -> Any:
        """Let the framework's backends for tests accept the queue, which no setting lists."""
        backend = super().get_backend()
        if isinstance(backend, ImmediateBackend | DummyBackend):
            backend = copy(backend)
            backend.queues = {self.queue_name}
        return backend


class _BulkDecorator(Protocol):
    @overload
    def __call__[T](
        self, function: Callable[[list[T]], Coroutine[Any, Any, None] | None], /
    ) -> MqliteTask[[T], None]: ...
    @overload
    def __call__[T, R](
        self, function: Callable[[list[T]], Coroutine[Any, Any, Outcomes[R]] | Outcomes[R]], /
    ) -> MqliteTask[[T], R]: ...
    @overload
    def __call__[T](self, function: Callable[[list[T]], object], /) -> MqliteTask[[T], Any]: ...


def bulk_task(
    *bare: object, size: int = 100, wait: Duration = 0, **options: Unpack[DeclaredOptions]
) -> _BulkDecorator:
    """Define a task whose function takes a list, and whose calls each pass one item of it.

    The function runs once `size` calls are due, at most 10,000, or the oldest has been due for
    `wait`, at most 24 hours. It returns None, or a list with the return value or the exception of
    each item, in order. If it raises, the calls are retried in smaller lists, unless the exception
    is a Retry. The last attempt of a call runs alone.

    The other options are those of @task, and apply to each call. Format strings and a `cost`
    function know its argument as `item`. The queue is named after the task's first path unless
    `queue_name` is given, and is created when it is needed.

    Raises TypeError for an unknown option or another signature, and InvalidTask for an invalid
    option, a `group_id` or `max_attempts=1`.
    """
    if bare:
        raise TypeError("@bulk_task takes keyword options: write @bulk_task(size=100).")
    check_names("@bulk_task", options, ("size", "wait"))
    if dict(options).get("takes_context"):
        raise InvalidTask("A bulk task cannot take a context, because that describes one call.")
    try:
        rule = list_rule(size, wait)
    except (TypeError, ValueError) as error:
        raise InvalidTask(str(error)) from error

    def define(function: Any) -> Any:
        return _task_of(function, rule, dict(options))

    return define


def _task_of(function: Any, rule: ListRule, options: dict[str, Any]) -> Any:
    if isinstance(function, tasks.Task) or not callable(function):
        raise TypeError(f"@bulk_task(…) takes a function, not {safe_repr(function)}")
    one = for_one_item(function, rule, ReturnValueRefused)
    of_framework = {name: options.pop(name) for name in FRAMEWORK_OPTIONS if name in options}
    add_options(one, options)
    check_bulk_options(one, options_of_function(one))
    return BulkTask(func=one, **{"queue_name": own_queue(one), **of_framework})
