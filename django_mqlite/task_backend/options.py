"""Task options that the framework does not have, and the Task class that carries them."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import FrozenInstanceError, dataclass, field, fields, replace
from datetime import datetime, timedelta
from inspect import iscoroutinefunction, ismethod
from typing import TYPE_CHECKING, Annotated, Any, Literal, Self, Unpack, cast, get_args

from asgiref.sync import sync_to_async
from django.tasks import Task

from .. import timing
from ..handlers import ExceptionClasses
from ..handlers.retries import Backoff, retry_policy
from ..limits.rates import checked_cost
from ..message import TASK
from ..message.former_names import register_former_paths
from ..queue.support.base import get_model
from ..timing import Duration, milliseconds, moment
from ..utils.foreign_code import safe_repr
from ..utils.local_time import project_time
from ..utils.validation import integer_from_text
from .calls import CallOptions, Cost, Draft, TypedTask
from .compat import AnyTask, InvalidTask, TaskResultMismatch
from .immediate import patch_call
from .results import MqliteTaskResult, astored_result, stored_result
from .spellings import TASK_METHODS, option_advice, refuses_foreign_options
lazy from ..queue.support import task_names

if TYPE_CHECKING:
    from ..models import Message
    from ..querysets import MessageQuerySet


def _must_be(expected: str, is_valid: Callable[[Any], object]) -> Callable[[Any, str], None]:
    def check(value: object, name: str) -> None:
        if not is_valid(value):
            raise ValueError(f"{name} must be {expected}, not {value!r}")

    return check


_attempts = _must_be("a whole number of at least 1", lambda n: type(n) is int and 0 < n < 2**31)
_flag = _must_be("True or False", lambda flag: isinstance(flag, bool))
_id = _must_be(
    "a str of 1 to 1024 characters", lambda text: isinstance(text, str) and 0 < len(text) <= 1024
)
_key = _must_be(
    "a format string such as 'tenant-{0}'",
    lambda key: key is False or (isinstance(key, str) and key),
)
_unique = _must_be(
    "True, False or a format string such as 'report-{0}'",
    lambda key: isinstance(key, bool) or (isinstance(key, str) and key),
)


def _duration(value: Duration, name: str) -> None:
    if _is_duration(name, value):
        milliseconds(value, name, minimum=1)


def _retry(value: Any, name: str) -> None:
    retry_policy(**{name: value})


def _cost(value: object, name: str) -> None:
    if iscoroutinefunction(value):
        raise TypeError(f"{name} must be a number or a plain function, not an async one")
    if not callable(value):
        checked_cost(value, name)


def _paths(paths: object, name: str) -> None:
    is_list = isinstance(paths, list | tuple) and all(isinstance(p, str) and p for p in paths)
    if paths and not is_list:
        raise TypeError(
            f"{name} must be a list such as ['shop.tasks.greet'], not {safe_repr(paths)}"
        )


@dataclass(frozen=True, kw_only=True, init=False, repr=False, eq=False)
class StoredOptions:
    """The options that a single call can set. They are stored with it, because a worker runs it.

    Each has its type and the check of any value but None. An option that messages have too is
    passed on to the call's message.
    """

    max_attempts: Annotated[int | None, _attempts] = None
    backoff: Annotated[Backoff | None, _retry] = None
    group_id: Annotated[str | None, _id] = None
    correlation_id: Annotated[str | None, _id] = None
    message_id: Annotated[str | None, _id] = None
    """The result's id, and the deduplication key within the queue's `dedup_window`."""
    ttl: Annotated[Duration | None, _duration] = None
    unique: Annotated[bool | str | None, _unique] = None
    timeout: Annotated[Duration | Literal[False] | None, _duration] = None
    limit_key: Annotated[str | Literal[False] | None, _key] = None
    cost: Annotated[Cost | None, _cost] = None
    debounce: Annotated[Duration | None, _duration] = None
    debounce_max: Annotated[Duration | None, _duration] = None


@dataclass(frozen=True, slots=True, kw_only=True, repr=False, eq=False)
class TaskOptions(StoredOptions):
    """The options that the framework does not have; those below apply to all calls of a task.

    Type checkers cannot derive a signature from these fields, so task_options(), CallOptions and
    DeclaredOptions repeat them. A test compares each with this class.
    """

    retry_on: Annotated[ExceptionClasses | None, _retry] = None
    give_up_on: Annotated[ExceptionClasses | None, _retry] = None
    atomic: Annotated[bool | None, _flag] = None
    schedulable: Annotated[bool, _flag] = False
    keep_log: Annotated[bool, _flag] = False
    former_names: Annotated[Sequence[str], _paths] = ()


NO_OPTIONS = TaskOptions()

NAMES = tuple(f.name for f in fields(StoredOptions))
TYPES = {f.name: get_args(f.type)[0] for f in fields(TaskOptions)}
CHECKS = {f.name: get_args(f.type)[1] for f in fields(TaskOptions)}
DURATIONS = tuple(name for name in NAMES if timedelta in get_args(TYPES[name]))
NO_DEBOUNCE = {"debounce": None, "debounce_max": None}
_ATTRIBUTE = "_mqlite_task_options"


@refuses_foreign_options("@task_options")
def task_options[F: Callable[..., Any]](  # noqa: PLR0913 - the options of a task
    *,
    max_attempts: int | None = None,
    backoff: Backoff | None = None,
    retry_on: ExceptionClasses | None = None,
    give_up_on: ExceptionClasses | None = None,
    group_id: str | None = None,
    correlation_id: str | None = None,
    ttl: Duration | None = None,
    unique: bool | str | None = None,
    timeout: Duration | Literal[False] | None = None,
    atomic: bool | None = None,
    schedulable: bool = False,
    keep_log: bool = False,
    limit_key: str | None = None,
    cost: Cost | None = None,
    debounce: Duration | None = None,
    debounce_max: Duration | None = None,
    former_names: Sequence[str] = (),
) -> Callable[[F], F]:
    """Set a task's options, as a decorator below Django's `@task`. None means the queue's setting.

    `max_attempts`: the task is FAILED after this many failed attempts, including crashes.
    `backoff`: the approximate delay after the first failure, a timedelta or seconds. It doubles
    with each further failure, up to an hour, or up to `backoff` if that is longer. Or a function
    that returns the delay, given the number of the attempt. If it requires two arguments, it gets
    the exception and the TaskResult instead, and can return None to give up.
    `retry_on`, `give_up_on`: exception classes. Only the first are retried, if they are given, and
    the others never; otherwise the task is FAILED at once.
    `group_id`: tasks of a group run one after the other, in the order in which they were enqueued.
    It may be a format string, such as "account-{account_id}", but not in `.using()`.
    `correlation_id`: a label by which related calls are found. It is a format string, such as
    "order-{order_id}", but not in `.using()`. The children of a workflow or a batch inherit it.
    `ttl`: a timedelta or seconds; a task not started this long after it became due is FAILED.
    `unique`: while a call of the task with the same arguments is unfinished, another one returns
    its result and stores nothing. Pass True, or a format string for the arguments, such as
    "report-{0}" or "report-{customer}".
    `timeout`: a timedelta or seconds; an attempt that takes longer fails, as with @handler. It
    replaces the timeout of the queue's handler and the backend's TIMEOUT; False means none.
    `atomic`: run the task and store its result in one transaction on the queue's database. A second
    transaction covers `default`, if that is another database. Not for async tasks.
    `schedulable`: let users of the admin create recurring schedules for the task.
    `keep_log`: store the log of a successful attempt too, for as long as its result.
    `limit_key`: the key for the queue's limits per key, for `fair`, and for pausing single keys. It
    is a format string, such as "tenant-{tenant_id}"; write a literal brace twice. Tasks of one
    queue share equal keys. `.using(limit_key=False)` removes the key.
    `cost`: the amount that each attempt takes of a `cost_rate`; 1 by default, and rounded up. Or a
    function that returns it at the enqueue, given the arguments that its parameters name, or else
    all arguments. `.using()` takes only a number.
    `debounce`, `debounce_max`: with `unique`, a call runs after `debounce`. Until then, a repeat
    replaces its arguments and postpones it, by at most `debounce_max` in total.
    `former_names`: the earlier paths of a renamed or moved task, the oldest first. A name without a
    dot is in the task's module. Stored calls and schedules with these names run this task.

    Other backends ignore these options, but the immediate one applies `atomic`. A `message_id`
    identifies one call, so it is set by `.using(message_id=…)`. Raises InvalidTask for an invalid
    option.
    """
    max_attempts = integer_from_text(max_attempts)
    given = {name: value for name, value in locals().items() if name in CHECKS}
    options = checked_options(TaskOptions(**given))
    check_consistent(options)

    def set_options(function: F) -> F:
        if isinstance(function, Task):
            raise TypeError("Write @task_options(…) below @task, directly above the function.")
        if ismethod(function):
            raise method_error(function)
        setattr(function, _ATTRIBUTE, options)
        if options.atomic:
            patch_call(_is_atomic)
        if options.former_names:
            _register(function, options.former_names)
        return function

    return set_options


def _is_atomic(task: AnyTask) -> bool:
    return bool(options_of(task).atomic)


def method_error(method: Callable[..., Any]) -> Exception:
    """Return the error for a task whose function is defined in a class."""
    return InvalidTask(
        f"{method.__qualname__}() is a method, but a task must be a function at the top level of "
        "a module. Define a function that calls the method, and make that the task."
    )


def options_of_function(function: Callable[..., Any]) -> TaskOptions:
    """Return the options that task_options() has set."""
    return getattr(function, _ATTRIBUTE, NO_OPTIONS)


def add_options(function: Callable[..., Any], options: Mapping[str, Any]) -> None:
    """Apply task_options() to the function, and keep the other options that it already has."""
    earlier = options_of_function(function)
    kept = {name: getattr(earlier, name) for name in CHECKS if name != "message_id"}
    task_options(**{**kept, **options})(function)


def _register(function: Callable[..., Any], names: Sequence[str]) -> None:
    module = function.__module__
    paths = [name if "." in name else f"{module}.{name}" for name in names]
    try:
        register_former_paths(f"{module}.{function.__qualname__}", paths)
    except ValueError as error:
        raise InvalidTask(str(error)) from error


@dataclass(frozen=True, slots=True, kw_only=True)
class MqliteTask[**P = ..., R = Any](TypedTask[P, R], StoredOptions, AnyTask):
    """A Task with the options of task_options(), and a `message_id` that sets the result's id.

    The attributes are those that `.using(…)` or Django's own `@task(…)` has set.
    """

    backoff: Duration | None = None
    cost: float | None = None
    _delay_ms: int | None = field(default=None, compare=False, repr=False)
    """The duration that using() got as `run_after`; the field itself must be a datetime."""

    def __post_init__(self) -> None:
        for name in ("backoff", "cost"):
            if callable(getattr(self, name)):
                raise InvalidTask(
                    f"Only @task or task_options() can set {name} to a function: a call stores "
                    "its options as JSON."
                )
        for name in ("max_attempts", "priority"):
            object.__setattr__(self, name, integer_from_text(getattr(self, name)))
        Task.__post_init__(self)  # super() fails: slots=True replaces this class
        for name in DURATIONS:
            value = getattr(self, name)
            if _is_duration(name, value):  # normalized, because tasks are compared
                duration = timedelta(milliseconds=milliseconds(value, name))
                object.__setattr__(self, name, duration)
        if self.cost is not None:  # JSON has no Decimal
            object.__setattr__(self, "cost", checked_cost(self.cost, "cost"))

    def using(self, **changes: Unpack[CallOptions]) -> Self:
        """Return a copy with these options changed. None leaves an option unchanged.

        `run_after` is a datetime, or a duration from each enqueue, such as 60 or "1h30m".
        `unique=False` also turns off `debounce`.
        """
        options: Any = {name: value for name, value in changes.items() if value is not None}
        known = {f.name for f in fields(self)} - {"func", "takes_context", "_delay_ms"}
        for name in options.keys() - known:
            raise TypeError(f"using() has no option {name!r}{option_advice(name, known)}")
        if "run_after" in options:
            options |= _run_after(options["run_after"])
        return replace(self, **_overrides(options))

    # Positional-only, so that a task may have an argument named `self`.
    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> MqliteTaskResult[R]:
        """Enqueue the task in the caller's transaction and return its TaskResult."""
        backend: Any = self.get_backend()
        return cast("MqliteTaskResult[R]", backend.enqueue(as_of_now(self), args, kwargs))

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> MqliteTaskResult[R]:
        """Call enqueue() from async code."""
        backend: Any = self.get_backend()
        return cast("MqliteTaskResult[R]", await backend.aenqueue(as_of_now(self), args, kwargs))

    if TYPE_CHECKING:

        def call(self, *args: P.args, **kwargs: P.kwargs) -> R: ...
        async def acall(self, *args: P.args, **kwargs: P.kwargs) -> R: ...

    else:  # type checkers keep reporting these mistakes
        do_not_call_in_templates = True

        def __call__(self, /, *args, **kwargs):
            raise TypeError(
                f"{self.name} is a task, not a function: use {self.name}.enqueue(…) to run it in a "
                f"worker, or {self.name}.call(…) to run it here."
            )

        def __getattr__(self, name):
            if name in TASK_METHODS:
                advice = TASK_METHODS[name].format(task=self.name)
                raise AttributeError(f"A Django task has no {name}(): {advice}.")
            return object.__getattribute__(self, name)  # raises the usual error

    def get_result(self, result_id: str) -> MqliteTaskResult[R]:
        """Return the TaskResult of a call. Raises TaskResultDoesNotExist or TaskResultMismatch."""
        return self._own(stored_result(self, result_id))

    async def aget_result(self, result_id: str) -> MqliteTaskResult[R]:
        """Call get_result() from async code."""
        return self._own(await astored_result(self, result_id))

    @property
    def calls(self) -> MessageQuerySet[Message]:
        """A new query set of the task's stored calls, in any state and queue.

        It includes those under its former names, and the members of batches and workflows.
        """
        messages = get_model("Message").objects
        return messages.filter(task_names.of_task(self.module_path), content_type=TASK)

    def _own(self, result: MqliteTaskResult) -> MqliteTaskResult[R]:
        if result.task.func != self.func:
            raise TaskResultMismatch(f"Task does not match (received {result.task.module_path!r})")
        return result

    def enqueue_many(self, drafts: Sequence[Draft]) -> list[MqliteTaskResult[R]]:
        """Enqueue one call per Draft, atomically in one statement, and return the TaskResults.

        Other backends, for example in tests, enqueue them one by one.
        """
        backend: Any = self.get_backend()
        if hasattr(backend, "enqueue_many"):
            return backend.enqueue_many(self, drafts)  # type: ignore[no-any-return]
        return [backend.enqueue(as_of_now(self), draft.args, draft.kwargs) for draft in drafts]

    async def aenqueue_many(self, drafts: Sequence[Draft]) -> list[MqliteTaskResult[R]]:
        """Call enqueue_many() from async code."""
        return await sync_to_async(self.enqueue_many, thread_sensitive=True)(drafts)


def _replace_method(task: MqliteTask, name: str, value: object) -> None:
    """Let a test replace a method of one task. The options stay frozen, because they are cached."""
    _restore_method(task, name)
    if value != getattr(task, name):  # monkeypatch undoes a patch by assigning the bound method
        vars(task)[name] = value


def _restore_method(task: MqliteTask, name: str) -> None:
    if not callable(getattr(type(task), name, None)):
        raise FrozenInstanceError(
            f"{name!r} of a task cannot be changed: using() returns a copy with other options, and "
            "a test can patch methods such as enqueue()."
        )
    vars(task).pop(name, None)


if not TYPE_CHECKING:  # a frozen dataclass cannot define these in its body
    MqliteTask.__setattr__, MqliteTask.__delattr__ = _replace_method, _restore_method
    # Django's own @task passes the options that it does not know to this class.
    MqliteTask.__init__ = refuses_foreign_options("@task")(MqliteTask.__init__)


def _is_duration(name: str, value: object) -> bool:
    return name in DURATIONS and value is not None and not (name == "timeout" and value is False)


def _run_after(value: datetime | Duration) -> dict[str, Any]:
    if isinstance(value, datetime):
        return {"run_after": value, "_delay_ms": None}
    delay_ms = timing.run_after_ms(value)
    return {"run_after": _time_after(delay_ms), "_delay_ms": delay_ms}


def _time_after(delay_ms: int) -> datetime | None:
    return project_time(moment(timing.now_ms() + delay_ms))


def as_of_now(task: AnyTask) -> Any:
    """Return the task for an enqueue at this moment: a duration as `run_after` starts now."""
    if (delay_ms := getattr(task, "_delay_ms", None)) is None:
        return task
    changes: dict[str, Any] = {"run_after": _time_after(delay_ms), "_delay_ms": None}
    return replace(task, **changes)


def options_of(task: AnyTask) -> TaskOptions:
    """Return the options set on the task or, by default, on its function. Accepts any Task."""
    options, own = options_of_function(task.func), _own_options(task)
    return replace(options, **_overrides(own)) if own else options


def _overrides(options: dict[str, Any]) -> dict[str, Any]:
    return NO_DEBOUNCE | options if options.get("unique") is False else options


def encode_options(task: AnyTask) -> dict[str, Any]:
    """Return the task's options as JSON values, for workers, which cannot see `.using()`."""
    return {
        name: value.total_seconds() if _is_duration(name, value) else value
        for name, value in _own_options(task).items()
    }


def decode_options(encoded: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that encode_options() wrote, without those unknown to this version."""
    return {name: value for name, value in encoded.items() if name in NAMES}


def stored_options(message: Message) -> dict[str, Any]:
    """Return the options that were stored with a call. Raises ValueError if they are not JSON."""
    written = (message.properties or {}).get("options")
    return decode_options(json.loads(written)) if written else {}


def _own_options(task: AnyTask) -> dict[str, Any]:
    return {name: value for name in NAMES if (value := getattr(task, name, None)) is not None}


def checked_options(options: TaskOptions) -> TaskOptions:
    """Return the options; raise InvalidTask for an invalid one."""
    try:
        for name, check in CHECKS.items():
            if (value := getattr(options, name)) is not None:
                check(value, name)
    except (TypeError, ValueError) as error:
        raise InvalidTask(str(error)) from error
    return options


def check_consistent(options: TaskOptions, run_after: datetime | None = None) -> None:
    """Raise InvalidTask if the options of a new call contradict each other.

    Workers do not check this: a stored call may be older than an option of its task.
    """
    debounce, maximum = (milliseconds(getattr(options, name) or 0, name) for name in NO_DEBOUNCE)
    if debounce and not options.unique:
        raise InvalidTask("debounce needs unique, which identifies the call to replace.")
    if debounce and run_after is not None:
        raise InvalidTask("A task with debounce cannot have a run_after: debounce sets that time.")
    if maximum and not 0 < debounce <= maximum:
        raise InvalidTask("debounce_max needs a debounce, and must be at least as long.")
