"""The decorator of the verbs, and their twins for coroutines: `await message.acomplete()`."""

import random
import time
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any, ParamSpec, TypeVar, overload

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import IntegrityError, connections

from ...exceptions import MessageReferenced
from ...tracing import traced
from ...transactions import TransactionConflict
from .references import referring_tables

F = TypeVar("F", bound=Callable[..., Any])
P = ParamSpec("P")
R = TypeVar("R")

ATTEMPTS = 5
MAX_PAUSE = 0.1
"""Seconds between two attempts."""


@overload
def verb(function: F, /) -> F: ...
@overload
def verb(
    *, retries: bool = False, deletes: bool = False, sends: bool = False
) -> Callable[[F], F]: ...
def verb(
    function: Any = None, /, *, retries: bool = False, deletes: bool = False, sends: bool = False
) -> Any:
    """Decorate a verb, whose first parameter is a manager, an instance or a database alias.

    In an event loop, the error that Django raises names the verb's async twin.

    - `retries`: the verb is one transaction and can be called again. If PostgreSQL cancels that
      transaction because of a conflict, and it is not the caller's, it is tried up to five times.
    - `deletes`: raise MessageReferenced if a foreign key prevents a deletion. In the caller's
      transaction, a deferred foreign key makes the caller's commit fail instead.
    - `sends`: run in a tracing span for the queue or the topic.
    """
    if function is None:
        return partial(verb, retries=retries, deletes=deletes, sends=sends)
    name = function.__name__
    run = traced(function) if sends else function
    run = partial(_retry_conflicts, run) if retries else run

    @wraps(function)
    def call(owner: Any, /, *args: Any, **options: Any) -> Any:
        try:
            return run(owner, *args, **options)
        except SynchronousOnlyOperation as error:
            if not hasattr(owner, _twin_name(name)):
                raise
            raise SynchronousOnlyOperation(
                f"{name}() cannot be called in an event loop: use `await {_twin_name(name)}()`, or "
                f"call {name}() in a function that sync_to_async() runs."
            ) from error
        except IntegrityError as error:
            if not (deletes and "foreign key" in str(error).lower()):
                raise
            raise MessageReferenced(name, referring_tables(owner.connection)) from error

    return call


def _retry_conflicts(function: Callable[..., R], owner: Any, /, *args: Any, **options: Any) -> R:
    for _ in range(ATTEMPTS - 1):
        try:
            return function(owner, *args, **options)
        except TransactionConflict:
            using = owner if isinstance(owner, str) else owner.database
            if not connections[using].get_autocommit():
                raise
        time.sleep(random.uniform(0, MAX_PAUSE))
    return function(owner, *args, **options)


def _twin_name(name: str) -> str:
    return "async_" if name == "sync" else f"a{name}"  # `async` is a keyword


def async_twin(function: Callable[P, R]) -> Callable[P, Coroutine[Any, Any, R]]:
    """Return the coroutine function `a<verb>()`, which runs the verb in the synchronous thread.

    All coroutines of a request, of a delivery or of a test share one such thread, so the verb uses
    the connection and joins the transaction of their other synchronous code. If the coroutine is
    cancelled during the call, the verb has been executed or is about to be.
    """
    name = function.__name__

    @wraps(function)
    async def twin(*args: P.args, **kwargs: P.kwargs) -> R:
        result: R = await sync_to_async(getattr(args[0], name))(*args[1:], **kwargs)
        return result

    twin.__name__ = _twin_name(name)
    twin.__qualname__ = function.__qualname__.removesuffix(name) + twin.__name__
    twin.__doc__ = f"Run {name}() from a coroutine; the arguments, result and errors are the same."
    return twin
