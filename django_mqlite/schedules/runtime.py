"""Schedules created at run time: check their options, and read and write their rows."""

import inspect
import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from enum import Enum
from typing import Any

from django.conf import settings
from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import get_settings
from ..extensions.tasks import get_known_tasks
from ..handlers.known_tasks import KnownTask
from ..handlers.middleware import SavedContext, current_context
from ..message import DURATIONS, LAST_VISIBLE_AT, encode_json, new_message
from ..message.former_names import current_path
from ..message.typed_json import TYPES, document_of
from ..recurrence import Schedule, ScheduleOptions, read_schedule
from ..recurrence.cron import Cron
from ..recurrence.cron_spellings import surprises
from ..types import ScheduleRecord, ScheduleStatus
from ..utils.foreign_code import safe_repr
from ..utils.formatting import printable
from ..utils.json_walk import is_deeper_than, path_text, walk
from ..utils.validation import check_options, suggestion_sentence
from .records import record_of
from .store import schedules_store

MAX_OPTIONS_BYTES = 65_536
"""The largest size of the options as JSON, because each tick rewrites them."""

MAX_DEPTH = 100
"""The deepest nesting of the options, so that every process can read and write them."""

DAMAGED = "its stored row is damaged, so delete the schedule and create it again"

ONLY_JSON = (
    "A schedule is stored as JSON, even with TYPED_ARGUMENTS, so your code has to "
    "convert the value back."
)

REPLACED = {"cron": ("every", "phase"), "every": ("cron", "timezone")}
"""The stored options that a new option replaces."""

CONTEXT = "middleware_context"
"""The stored option that holds the context."""

STORED_ATTEMPTS = "max_delivery_count"
"""The stored name of the option `max_attempts`."""

type KnownTasks = Callable[[], Mapping[str, KnownTask]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A schedule created at run time as it is stored. `due` is the time of its due row, or 0.

    `has_index_rows` is False if the transaction knows that there is none left to delete.
    """

    name: str
    options: Mapping[str, Any]
    record: ScheduleRecord
    context: SavedContext | None = None
    due: int = 0
    has_index_rows: bool = True

    def schedule(self) -> Schedule:
        """Return the schedule; raise TypeError or ValueError if the options are not valid."""
        return replace(
            _read(self.name, self.options, self.options.get("cron")), context=self.context
        )


def _read(name: str, options: Mapping[str, Any], stored_cron: object) -> Schedule:
    zone = settings.TIME_ZONE
    own = {option: value for option, value in options.items() if option != TYPES}
    schedule = read_schedule(name, own, _where(name), timezone=zone, stored_cron=stored_cron)
    return replace(schedule, notes=options.get(TYPES))


def _where(name: str) -> str:
    return f"Schedule {name!r}"


def read_entry(name: str, text: str) -> Entry | None:
    """Return the entry, or None if another program has damaged it."""
    try:
        document = json.loads(text)
        options, record, due = document["options"], record_of(document["record"]), document["due"]
    except KeyError, TypeError, ValueError, RecursionError:
        return None
    if record is None or not isinstance(options, dict) or type(due) is not int:
        return None
    match options.pop(CONTEXT, None):
        case None:
            context = None
        case [dict(properties), str(key_suffix)]:
            context = SavedContext(properties, key_suffix)
        case _:
            return None
    options = _renamed(options, STORED_ATTEMPTS, "max_attempts")
    return Entry(name=name, options=options, record=record, context=context, due=due)


def _renamed(options: Mapping[str, Any], old: str, new: str) -> dict[str, Any]:
    return {new if name == old else name: value for name, value in options.items()}


def store_entry(
    connection: BaseDatabaseWrapper, entry: Entry, *, due: int | None, now: int
) -> None:
    """Store a locked entry, and replace its index rows. It is dispatched at `due`, unless paused.

    The due row is replaced even if its time stays the same. That locks it, so that dispatchers skip
    the schedule until the transaction ends.
    """
    store, name, record = schedules_store(connection), entry.name, entry.record
    due = 0 if record.paused or due is None or due > LAST_VISIBLE_AT else due
    options = _renamed(entry.options, "max_attempts", STORED_ATTEMPTS)
    if entry.context:
        options[CONTEXT] = entry.context
    text = json.dumps({"options": options, "record": asdict(record), "due": due})
    if entry.has_index_rows:
        store.delete_index_rows(name, due=entry.due)
    # Health checks find a position in the future by the date of the due row.
    store.write_runtime_entry(name, text, due=due, now=max(now, record.position))
    if record.paused:
        store.mark_paused(name, now=now)
    elif record.error:
        store.mark_failing(name, printable(record.error), now=now)


def merged(stored: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the stored options with the changes, in which None removes an option.

    The admin also passes TYPES, the types of the arguments. New arguments replace their old types.
    """
    public = {name: value for name, value in changes.items() if name != TYPES}
    check_options(public, ScheduleOptions.__annotations__, "A schedule")
    if TYPES in stored:
        kept = [note for note in stored[TYPES] if note[0][0] not in changes]
        changes = {TYPES: kept or None, **changes}
    replaced = {old for new in REPLACED if changes.get(new) is not None for old in REPLACED[new]}
    options = {**{name: stored[name] for name in stored if name not in replaced}, **changes}
    return {name: value for name, value in options.items() if value is not None}


def checked_schedule(
    name: str, options: Mapping[str, Any], stored_cron: object = None
) -> tuple[Schedule, dict[str, Any], str]:
    """Check the options and the call; return the schedule, its options as JSON, and its queue."""
    stored = {option: _as_json(name, option, value) for option, value in options.items()}
    schedule = _read(name, stored, stored_cron)
    if isinstance(schedule.ticks, Cron):  # processes with another TIME_ZONE must agree on the ticks
        stored["timezone"] = schedule.ticks.timezone
    if (size := len(encode_json(stored, "options").encode())) > MAX_OPTIONS_BYTES:
        raise ValueError(
            f"{_where(name)} has options of {size:,} bytes, over the limit of "
            f"{MAX_OPTIONS_BYTES:,}. Store the content elsewhere and pass a reference."
        )
    if is_deeper_than(stored, MAX_DEPTH):
        raise ValueError(f"{_where(name)} has options that are nested over {MAX_DEPTH} levels deep")
    if schedule.task is None:
        limit = get_settings().max_body_bytes
        new_message(schedule.target, schedule.data, max_body_bytes=limit, **schedule.options)
        return schedule, stored, schedule.target
    tasks = get_known_tasks()
    checked, task = prepared(schedule, lambda: tasks), tasks[current_path(schedule.task, tasks)]
    if task.typed_arguments:
        _refuse_enums(name, options)
    return checked, stored, schedule.queue or task.queue


def cron_warnings(status: ScheduleStatus) -> list[str]:
    """Return the texts of mqlite.W027 for a schedule created at run time, which `check` omits."""
    with suppress(KeyError, TypeError, ValueError):  # it has no expression, or is damaged
        expression = Cron.parse((status.options or {})["cron"], "UTC", "").expression
        return [f"{_where(status.name)}: {expression!r} {text}." for text in surprises(expression)]
    return []


def context_for(schedule: Schedule, queue: str) -> SavedContext | None:
    """Return the caller's context, such as a tenant, for the ticks of a checked schedule."""
    if not get_settings().middleware:
        return None
    data, options = schedule.data, schedule.options
    if schedule.task is not None:
        call = {"args": list(schedule.args), "kwargs": dict(schedule.kwargs)}
        data, tasks = encode_json(call, "the call").encode(), get_known_tasks()
        task = tasks[current_path(schedule.task, tasks)]
        options = {"subject": task.path, "content_type": task.content_type}
    return current_context(new_message(queue, data, max_body_bytes=MAX_OPTIONS_BYTES, **options))


def _refuse_enums(name: str, options: Mapping[str, Any]) -> None:
    """Refuse the enums that JSON accepts: the task expects a member, and would get its value."""
    for path, item in walk({option: options.get(option) for option in ("args", "kwargs")}):
        if isinstance(item, Enum):
            raise TypeError(
                f"{path_text(_where(name), path)} is {safe_repr(item)}; pass .value. {ONLY_JSON}"
            )


def _as_json(name: str, option: str, value: Any) -> Any:
    """Return the value of an option as it is read back from JSON."""
    where = f"{_where(name)}[{option!r}]"
    if option == "task":
        return _task_path(value, where)
    if option == "timezone":
        return str(value)
    if option in ("every", "phase", *DURATIONS) and isinstance(value, timedelta):
        return value.total_seconds()
    try:
        plain = dict(value) if isinstance(value, Mapping) else value
        return json.loads(encode_json(plain, where, limit=MAX_OPTIONS_BYTES))
    except TypeError as error:
        if option not in ("args", "kwargs", "data"):
            return value  # read_schedule() says what the option accepts
        raise TypeError(f"{error}. {ONLY_JSON}") from error


def _task_path(task: Any, where: str) -> Any:
    """Return the path of a task; leave other values to read_schedule()."""
    if not hasattr(task, "module_path"):
        return task
    if task != getattr(inspect.getmodule(task.func), task.func.__qualname__, task):
        raise ValueError(
            f"{where} has options from using(), which a schedule does not store: pass the task "
            "itself, with the schedule's options 'queue', 'priority' and 'limit_key'"
        )
    return task.module_path


def prepared(schedule: Schedule, known_tasks: KnownTasks) -> Schedule:
    """Return the schedule with its checked call; raise TypeError or ValueError if invalid."""
    if schedule.task is None:
        return schedule
    tasks = known_tasks()
    if (path := current_path(schedule.task, tasks)) not in tasks:
        raise ValueError(
            f"There is no task {schedule.task!r} in the task modules."
            f"{suggestion_sentence(schedule.task, tasks)} Define or import it in the tasks.py of "
            "an installed app."
        )
    options = {**schedule.options, **({"queue_name": schedule.queue} if schedule.queue else {})}
    plain = {"args": list(schedule.args), "kwargs": dict(schedule.kwargs)}
    call = tasks[path].restore(document_of(plain, schedule.notes))
    enqueue = tasks[path].prepare(call["args"], call["kwargs"], options)
    return replace(schedule, enqueue_call=enqueue)
