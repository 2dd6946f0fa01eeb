"""Recurring schedules and their options, validated before anything uses them."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta, tzinfo
from typing import Any

from ..exceptions import MqliteError
from ..message import OPTIONS, ScheduledMessageOptions, encode_json, new_message
from ..timing import Duration, moment
from ..utils.expansion import MAX_STORABLE
from ..utils.foreign_code import safe_repr
from ..utils.validation import (
    check_options,
    checked_choice,
    checked_name,
    integer_from_text,
    is_dotted_path,
)
lazy from . import cron

type Ticks = cron.Ticks
"""An alias, because a dataclass would evaluate the lazy import."""

CATCH_UP = ("latest", "none", "all")
OVERLAP = ("allow", "skip")

MAX_CAUGHT_UP = 100
"""The most missed ticks that `catch_up="all"` enqueues."""

LATE_AFTER_MS = 60_000
"""A tick that is dispatched later than this is missed, for `catch_up="none"`."""


class ScheduleOptions(ScheduledMessageOptions, total=False):
    """The options of a schedule: when it ticks, and what each tick enqueues.

    Of the options of enqueue(), a task takes only `priority` and `limit_key`, instead of its own.
    """

    cron: str
    """Five fields, six with seconds first, or a macro such as "@daily". Not with `every`."""
    every: Duration
    """The period, such as 300 or "5m", at least 1 s. Ticks are its multiples since 1970."""
    phase: Duration
    """The offset of the ticks of `every`."""
    timezone: str | tzinfo
    """The time zone of `cron`, by default TIME_ZONE."""
    task: str
    """The dotted path of the task to enqueue. Not with `data`."""
    args: list[Any] | tuple[Any, ...]
    """The positional arguments of the task."""
    kwargs: Mapping[str, Any]
    """The keyword arguments of the task."""
    queue: str
    """The queue; for a task, instead of the task's own."""
    data: Any
    """The data of the message; by default None."""
    catch_up: str
    """The missed ticks to enqueue: "latest" (one message, the default), "none" or "all"."""
    overlap: str
    """"skip" enqueues nothing while the previous message is unfinished; the default is "allow"."""


INTEGER_OPTIONS = {name for name, option in OPTIONS.items() if option.kind is int}
CALL_OPTIONS = [name for name, option in OPTIONS.items() if option.schedules == "all"]
MESSAGE_OPTIONS = [name for name, option in OPTIONS.items() if option.schedules != "none"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """A recurring schedule: its ticks, and the task or message that each tick enqueues.

    `options` are those of the message, or of the task's `using()`. `enqueue_call` enqueues the task
    of a schedule created at run time, whose path must not be imported.
    """

    name: str
    ticks: Ticks
    task: str | None = None
    args: tuple[Any, ...] = ()
    kwargs: Mapping[str, Any] = field(default_factory=dict)
    queue: str | None = None
    data: Any = None
    options: Mapping[str, Any] = field(default_factory=dict)
    catch_up: str = "latest"
    overlap: str = "allow"
    enqueue_call: Callable[..., Any] | None = None
    reserved_until: Callable[[str, int], int] | None = None
    """Given the alias and a tick, it returns the time until which another process may send it."""
    context: tuple[Mapping[str, str], str] | None = None
    """The middleware's Context of the code that created the schedule at run time."""
    notes: Any = None
    """The types of the arguments, if the admin has converted them; see `typed_json`."""

    @property
    def target(self) -> str:
        """The task or the queue, for people."""
        return self.task or str(self.queue)

    def to_enqueue(self, *, after: int, until: int) -> tuple[list[int], bool]:
        """Return the ticks after `after` to enqueue at `until`, and whether others were missed."""
        limit = MAX_CAUGHT_UP if self.catch_up == "all" else 1
        ticks = self.ticks.last(after=after, until=until, limit=limit + 1)
        due = ticks[-limit:]
        if self.catch_up == "none":
            due = [tick for tick in due if until - tick <= LATE_AFTER_MS]
        return due, len(due) < len(ticks)


def read_schedule(
    name: object, options: Any, where: str, *, timezone: str, stored_cron: object = None
) -> Schedule:
    """Return the schedule; raise TypeError or ValueError, naming `where`, for an invalid option.

    The steps of `stored_cron` are not checked, so that an earlier release's schedule still ticks.
    """
    name = checked_name(name, "schedule")
    check_options(options, ScheduleOptions.__annotations__, where)
    options = {
        option: integer_from_text(value) if option in INTEGER_OPTIONS else value
        for option, value in options.items()
    }
    catch_up, overlap = options.get("catch_up", "latest"), options.get("overlap", "allow")
    common: dict[str, Any] = {
        "name": name,
        "ticks": read_ticks(options, where, timezone=timezone),
        "catch_up": checked_choice(catch_up, f"{where}['catch_up']", CATCH_UP),
        "overlap": checked_choice(overlap, f"{where}['overlap']", OVERLAP),
    }
    if options.get("cron", stored_cron) != stored_cron:
        cron.check_steps(options["cron"], where)
    if "task" in options:
        return Schedule(**common, **_task(options, where))
    if "queue" in options:
        return Schedule(**common, **_message(options, where))
    raise ValueError(f"{where} must have either 'task' or 'queue'")


def read_ticks(options: Mapping[str, Any], where: str, *, timezone: str) -> Ticks:
    """Return the ticks; raise TypeError or ValueError, naming `where`, for an invalid option."""
    if ("cron" in options) == ("every" in options):
        raise ValueError(f"{where} must have either 'cron' or 'every'")
    if "cron" in options:
        _refuse(options, ("phase",), where, "'phase' needs 'every'")
        return cron.Cron.parse(options["cron"], options.get("timezone", timezone), where)
    _refuse(options, ("timezone",), where, "'timezone' needs 'cron'")
    return cron.Every.parse(options["every"], options.get("phase", timedelta()), where)


def _refuse(options: Mapping[str, Any], names: tuple[str, ...], where: str, why: str) -> None:
    for name in names:
        if name in options:
            raise ValueError(f"{where} cannot have {name!r}: {why}")


def _task(options: Mapping[str, Any], where: str) -> dict[str, Any]:
    others = (name for name in MESSAGE_OPTIONS if name not in CALL_OPTIONS)
    _refuse(options, ("data", *others), where, "it is for messages; set it on the task")
    path = options["task"]
    if not is_dotted_path(path):
        raise ValueError(
            f"{where}['task'] must be the path of a task, such as 'shop.tasks.report', not "
            f"{safe_repr(path)}"
        )
    args, kwargs = options.get("args", ()), options.get("kwargs", {})
    if not isinstance(args, list | tuple):
        raise TypeError(f"{where}['args'] must be a list, not {safe_repr(args)}")
    if not isinstance(kwargs, Mapping):
        raise TypeError(f"{where}['kwargs'] must be a dict, not {safe_repr(kwargs)}")
    encode_json(list(args), f"{where}['args']")
    encode_json(dict(kwargs), f"{where}['kwargs']")
    if "queue" in options:
        _check_queue(options["queue"], where)
    return {
        "task": path,
        "args": tuple(args),
        "kwargs": frozendict(kwargs),
        "queue": options.get("queue"),
        "options": {name: options[name] for name in CALL_OPTIONS if name in options},
    }


def _message(options: Mapping[str, Any], where: str) -> dict[str, Any]:
    _refuse(options, ("args", "kwargs"), where, "it is for tasks; use 'data'")
    _check_queue(options["queue"], where)
    own = {name: options[name] for name in MESSAGE_OPTIONS if name in options}
    try:
        new_message(options["queue"], options.get("data"), max_body_bytes=MAX_STORABLE, **own)
    except (TypeError, ValueError) as error:
        raise type(error)(f"{where}: {error}") from error
    except MqliteError as error:
        raise ValueError(f"{where}: {error}") from error
    for name in properties_of("", 0).keys() & (own.get("properties") or {}).keys():
        raise ValueError(
            f"{where}['properties'] cannot have {name!r}: each tick sets this property itself"
        )
    return {"queue": options["queue"], "data": options.get("data"), "options": own}


def _check_queue(name: object, where: str) -> None:
    try:
        checked_name(name)
    except ValueError as error:
        raise ValueError(f"{where}['queue']: {error}") from error


def schedule_of(properties: object) -> str:
    """Return the stored name of the schedule whose tick has these properties, or ""."""
    match properties:
        case {"schedule": str(name), "scheduled_for": str(), "schedule_suffix": str(suffix)}:
            return name + suffix
        case {"schedule": str(name), "scheduled_for": str()}:
            return name
    return ""


def properties_of(name: str, tick: int, suffix: str = "") -> dict[str, str]:
    """Return the properties of a tick: its time, and the name without its tenant's `suffix`."""
    at, plain = moment(tick), name.removesuffix(suffix)
    properties = {"schedule": plain, "scheduled_for": at.isoformat() if at else ""}
    return properties if plain == name else properties | {"schedule_suffix": suffix}
