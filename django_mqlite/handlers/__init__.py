"""The registry of handlers, by queue."""

import inspect
import sys
import traceback
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Generator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured

from ..exceptions import NothingHasRun
from ..timing import Duration, milliseconds
from ..utils.foreign_code import safe_repr
from .discovery import broken_modules
from .lists import declared_function, for_messages, for_one_message, list_rule
from .retries import DEFAULT_POLICY, Backoff, RetryPolicy, retry_policy

if TYPE_CHECKING:
    from ..models import Message

ExceptionClasses = type[BaseException] | tuple[type[BaseException], ...]
type HandlerFunction = Callable[[Message], Awaitable[object] | object]


class SourceLocation(NamedTuple):
    """The line that registered a handler, and the import or reload of its module."""

    file: str
    line: int
    execution: object
    importers: tuple[str, ...] = ()
    """The modules that were being imported, from the innermost to the outermost."""
    in_setup: bool = False
    """True if the line ran during django.setup(), and so runs in every process."""

    def __str__(self) -> str:
        return f"{self.file}, line {self.line}"

    def is_broken(self, broken: Collection[str]) -> bool:
        """Return whether the module failed after this line, so that its functions cannot run."""
        if not any(name in broken for name in self.importers):
            return False
        return self.importers[0] in broken or self.importers[0] not in sys.modules


@dataclass(frozen=True, slots=True, kw_only=True)
class Handler:
    """A function and how to run it."""

    queue: str
    function: HandlerFunction
    atomic: bool = False
    keeps_log: bool = False
    timeout_ms: int | None = None
    """None for the timeout of the queue's handler, or else `default_timeout_ms`; 0 for none."""
    default_timeout_ms: int | None = None
    retries: RetryPolicy = DEFAULT_POLICY
    location: SourceLocation = field(
        default=SourceLocation("?", 0, None), compare=False, repr=False
    )
    precondition: Callable[[], bool] | None = None
    """A check that runs before the middleware and any transaction. If it returns False, it has
    settled the message, and the function is not called."""
    fits: Callable[[Message], bool] | None = None
    """The check that a later message with the same queue and subject would get an equal handler.
    If there is one, a worker reuses this handler instead of looking it up again."""
    list_function: Callable[[Sequence[Message]], Any] | None = None
    """The function for a list of messages, which returns or resolves to an outcome for each."""
    is_async: bool = field(init=False)
    """True if the handler runs in the event loop instead of a thread. Stored for speed."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "is_async", inspect.iscoroutinefunction(self.function))

    def timeout_among(self, handlers: Mapping[str, Handler]) -> int | None:
        """Return the timeout that applies to this handler, given those of the queues."""
        if self.timeout_ms is not None:
            return self.timeout_ms or None
        of_queue = handlers.get(self.queue)
        return (of_queue.timeout_ms if of_queue else None) or self.default_timeout_ms

    @property
    def path(self) -> str:
        """The dotted path of the function, for messages to the user."""
        return f"{self.function.__module__}.{getattr(self.function, '__qualname__', '?')}"

    @property
    def is_generator(self) -> bool:
        """True if the handler is a generator function: calling it would not run its body."""
        function = declared_function(self.function)
        return is_generator_function(function) or is_generator_function(type(function).__call__)


def is_generator_function(function: object) -> bool:
    """Return whether the function is a generator function, sync or async."""
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def check_has_run(returned: object) -> None:
    """Raise NothingHasRun if a handler returned a generator or an awaitable instead of a result."""
    if returned is None:
        return
    if inspect.iscoroutine(returned) and inspect.getcoroutinestate(returned) == "CORO_CREATED":
        returned.close()  # or Python warns about it later, during an unrelated task
    if inspect.isawaitable(returned) or isinstance(returned, Generator | AsyncGenerator):
        raise NothingHasRun(returned)


_handlers: dict[str, Handler] = {}


def handler[F: Callable[..., Any]](  # noqa: PLR0913 - the options of a handler
    queue: str,
    *,
    atomic: bool = False,
    timeout: Duration | None = None,
    retry_on: ExceptionClasses | None = None,
    give_up_on: ExceptionClasses = (),
    backoff: Backoff | None = None,
    size: int | None = None,
    wait: Duration = 0,
) -> Callable[[F], F]:
    """Register the decorated function as the handler for `queue`.

    It is called with the Message. If it returns, the message is completed. If it raises Reject, the
    message becomes a dead letter; after Retry it is delivered again after the given delay, and
    after any other exception with the queue's backoff, up to its `max_attempts`. Messages are
    delivered at least once: if a worker dies after the work but before the completion, the handler
    runs again.

    With `atomic=True` the handler and the completion are one transaction on the queue's database:
    its writes there happen exactly once, or not at all. A failure also rolls back `default`.

    After `timeout` (a timedelta or seconds) the delivery fails with TimeoutError. A coroutine is
    cancelled, and a thread can check `message.lease.lost`. Its queries and subprocesses are
    ended. If the handler still runs five seconds later, its process ends after its other handlers.

    With `retry_on`, an exception class or a tuple of them, only these exceptions are retried; those
    of `give_up_on` never are. After any other exception the message becomes a dead letter with the
    reason "NotRetried". `backoff` replaces the queue's: the delay after the first failure, which
    doubles up to an hour, or a function that takes the number of the attempt and returns the delay.
    A function that requires two arguments gets the exception and the message, and can return None
    to give up.

    With a `size`, the handler is called with a list of up to that many messages, and `wait` and its
    outcomes are as for @bulk_task. A message with a `group_id` runs alone.

    An `async def` handler runs in the event loop of the process and cannot be atomic.

    Raises ImproperlyConfigured for a generator function, because calling it runs nothing, and if
    the queue has another handler. A delivery whose handler returns a generator or a coroutine
    fails.
    """
    if not isinstance(queue, str):
        raise ImproperlyConfigured(f"write @handler('queue-name'), not @handler({queue!r})")
    if not isinstance(atomic, bool):
        raise TypeError(f"atomic must be True or False, not {safe_repr(atomic)}")
    timeout_ms = None
    if timeout is not None:
        timeout_ms = milliseconds(timeout, "timeout", minimum=1)
    retries = retry_policy(retry_on, give_up_on, backoff)
    rule = None if size is None and not wait else list_rule(size, wait)

    def register(function: F) -> F:
        new = Handler(
            queue=queue,
            function=for_one_message(function, rule) if rule else function,
            list_function=for_messages(function) if rule else None,
            atomic=atomic,
            timeout_ms=timeout_ms,
            retries=retries,
            location=registering_location(),
        )
        if new.is_generator:
            raise ImproperlyConfigured(
                f"{new.path} is a generator function: its body would never run. Remove the yield, "
                "because a handler returns when its work is done."
            )
        if new.is_async and atomic:
            raise ImproperlyConfigured(
                f"{new.path} is async and cannot be atomic: Django has no async transactions"
            )
        old = _handlers.get(queue)
        if old is not None and not _replaces(new, old):
            raise ImproperlyConfigured(
                f"Queue {queue!r} has two handlers, {old.path} ({old.location}) and {new.path} "
                f"({new.location}). If several must handle the same event, publish it to a topic "
                "and create a subscription for each."
            )
        _handlers[queue] = new
        return function

    return register


def registering_location() -> SourceLocation:
    """Return the line of the module that is being imported, even below other decorators.

    Each import and each reload of a module has its own spec. Only the stack has that module: Python
    passes a decorator nothing but the function, which may be a wrapper from another module.
    """
    caller: Any = inspect.currentframe().f_back.f_back  # type: ignore[union-attr]
    frame = caller
    while frame and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None or not _is_imported(frame.f_globals):
        frame = caller
    execution = frame.f_globals.get("__spec__") or frame.f_globals
    importers = tuple(
        outer.f_globals["__name__"]
        for outer, _ in traceback.walk_stack(caller)
        if outer.f_code.co_name == "<module>" and _is_imported(outer.f_globals)
    )
    return SourceLocation(
        frame.f_code.co_filename, frame.f_lineno, execution, importers, not apps.ready
    )


def _is_imported(module: Mapping[str, object]) -> bool:
    """Return False for the main program and executed text, which are on the stack of every call."""
    return bool(module.get("__spec__")) and module.get("__name__") != "__main__"


def _replaces(new: Handler, old: Handler) -> bool:
    """Return whether `new` is `old`, registered again by an import or reload of its module.

    The path is not enough: functions behind one decorator share the path of its wrapper.
    """
    if declared_function(new.function) is declared_function(old.function):
        return True
    return is_reload(new.location, old.location) and new.path == old.path


def is_reload(new: SourceLocation, old: SourceLocation) -> bool:
    """Return whether `new` belongs to another execution of the same module."""
    return new.execution is not old.execution and new.file == old.file


def get_handlers() -> Mapping[str, Handler]:
    """Return every handler by queue, after importing the modules that discovery.py finds.

    The handlers of a broken module are left out. Raises HandlersNotImported.
    """
    broken = broken_modules()
    return {
        queue: handler
        for queue, handler in dict(_handlers).items()
        if not (broken and handler.location.is_broken(broken))
    }
