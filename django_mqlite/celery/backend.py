"""Celery's result backend `mqlite://`."""

import math
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from threading import Event
from typing import Any

from celery import states
from celery.backends.base import BaseBackend
from celery.exceptions import TimeoutError as CeleryTimeoutError
from celery.result import result_from_tuple
from django.apps import apps
from django.db import connections
from kombu.exceptions import EncodeError
from kombu.utils import json
from kombu.utils.encoding import bytes_to_str

from .. import timing
from ..conf import get_settings
from ..exceptions import MessageTooLarge, TransactionRefused
from ..models import Message
from ..queue.waiting import next_notification, poll_pause
from ..tenants.schemas import has_schemas
from ..transactions import in_callers_transaction
from ..transactions.django_internals import is_in_test_case
from ..transactions.notifier import database_path
from ..transactions.outages import optional_write
from ..transactions.pools import release_pooled_connections
from ..transactions.schema_check import has_current_tables
from ..types import Completion
from ..utils.foreign_code import get_logger
from ..utils.validation import checked_text
from .callers import as_broker, reconnecting
from .results import chords, storage
from .results.storage import forget, put, put_row, stored, stored_results
from .runs import TaskRun, current_run, write_records
from .sending.groups import collecting_group
from .serializers.outlines import CANVASES
from .serializers.policy import writes_json
from .serializers.values import as_text, encoded_as_text, from_text, opaque_size, state_in
from .sizes import check_result, result_limit
from .store import Records

logger = get_logger("django_mqlite")

KIND = "value"


MIN_PAUSE_SHARE = 0.02
"""The minimum pause between reads, as a fraction of the wait so far: busy queues notify nonstop."""

type Meta = dict[str, Any]


# set(), get() and delete() are the methods of Celery's key-value backends, such as that for Redis.
# Projects call them in AppConfig.ready() to test the backend, and so also when `migrate` starts.


def set_value(key: str | bytes, value: object, keep_ms: int) -> None:
    """Store the value as Kombu's JSON, which has bytes. Raises the errors of a result's value."""
    name = _name_of(key)
    check_result(value, limit := result_limit())
    if len(text := json.dumps(value)) > limit:
        raise MessageTooLarge(len(text), limit)
    _if_migrated("set", lambda: storage.put(KIND, name, text, keep_ms))


def get_value(key: str | bytes) -> Any:
    """Return the value, or None."""
    name = _name_of(key)
    text = _if_migrated("get", lambda: storage.stored(KIND, name))
    return None if text is None else json.loads(text)


def delete_value(key: str | bytes) -> None:
    name = _name_of(key)
    _if_migrated("delete", lambda: storage.forget(KIND, name))


def _name_of(key: str | bytes) -> str:
    return checked_text(bytes_to_str(key), "key")


@as_broker
def _if_migrated(method: str, query: Callable[[], str | None]) -> str | None:
    connection = connections[Message.objects.database]
    with nullcontext() if apps.ready else _during_setup(connection):
        if storage.is_database_forbidden() or reconnecting(lambda: _has_tables(connection)):
            return query()
    logger.warning("the result backend's %s() does nothing until you run `migrate`", method)
    return None


@contextmanager
def _during_setup(connection: Any) -> Iterator[None]:
    """Query without Django's warning, and leave no connection for a server's forks to share."""
    is_new = connection.connection is None
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Accessing the database during", RuntimeWarning)
            yield
    finally:
        if is_new:
            connection.close()
            getattr(connection, "close_pool", lambda: None)()


def _has_tables(connection: Any) -> bool:
    if (path := database_path(connection.alias)) and not path.exists():  # connecting may fail
        return False
    has_records = "mqlite_celery" in connection.introspection.table_names()
    return has_records and has_current_tables(connection)


class ResultBackend(BaseBackend):  # type: ignore[misc]
    """Results in the queue's database. The reaper deletes them when they expire."""

    supports_autoexpire = supports_native_join = True

    def __init__(self, app: Any, **options: Any) -> None:
        if has_schemas():  # the key of Celery's cache is only the id
            options["max_cached_results"] = -1
        super().__init__(app, expires_type=float, **options)  # as with Redis, it may be text
        self.compression = None

    @property
    def _keep_ms(self) -> int:
        return _lifetime_ms(self.expires)

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: Any = None,
        request: Any = None,
        **_: Any,
    ) -> None:
        store = partial(self._store, str(task_id), state, traceback, request)
        run = current_run.get()
        if run is not None and _is_report(run, state):
            _report(run.using, f"the state of task {task_id}", store, result)
        else:
            store(result)

    def _store(self, task_id: str, state: str, traceback: Any, request: Any, result: Any) -> None:
        meta = self._get_result_meta(result, state, traceback, request)
        value, run = self._meta_as_text({**meta, "task_id": task_id}, request), current_run.get()
        if run is not None and task_id == run.request["id"]:
            is_large = len(value.encode()) > get_settings().max_body_bytes
            fits_message = not (is_large or "NaN" in value or "Infinity" in value)
            if state == states.SUCCESS and run.is_collecting and fits_message:
                run.outcome = Completion(result=value, retain_ms=self._keep_ms)
                if run.has_state:
                    write_records(lambda rows: rows.delete("result", task_id), owner=run.owner)
                return
            run.has_state = True
        action = partial(put_row, "result", task_id, value, self._keep_ms, state)
        is_report = run is not None and _is_report(run, state)
        action = partial(_write_at_once, action) if is_report else action
        if run is not None and is_report and run.write_live(task_id, action):
            return
        if run is not None and task_id == run.request["id"]:
            run.write_state(action, is_final=not is_report)
        else:
            put("result", task_id, value, self._keep_ms, state)

    def _meta_as_text(self, meta: Meta, request: Any) -> str:
        """Raise EncodeError, as early as possible, if the return value is over its limit.

        The limit does not apply to an exception, the arguments or the children.
        """
        state, result, limit = meta["status"], meta["result"], result_limit()
        has_value, is_json = state not in states.EXCEPTION_STATES, writes_json(self.serializer)
        if has_value and is_json:
            check_result(result, limit)
        encoded = self._encoded_meta(meta, request)
        may_exceed = has_value and not is_json and opaque_size(encoded) > limit
        if may_exceed and (size := opaque_size(self.encode(result))) > limit:
            raise EncodeError(str(MessageTooLarge(size, limit, is_exact=False)))
        text = encoded_as_text(self, encoded, state)
        may_exceed = has_value and len(text.encode()) > limit
        if may_exceed and (size := len(as_text(self, result).encode())) > limit:
            raise EncodeError(str(MessageTooLarge(size, limit)))
        return text

    def _encoded_meta(self, meta: Meta, request: Any) -> Any:
        """With `result_extended`, store the repr of arguments that only their serializer takes."""
        try:
            return self.encode(meta)
        except EncodeError:
            if "args" not in meta:
                raise
        shown = {part: getattr(request, f"{part}repr", None) for part in ("args", "kwargs")}
        return self.encode(meta | shown)

    def _meta_from_text(self, text: str) -> Meta:
        meta: Meta = self.meta_from_decoded(from_text(self, text))
        return meta

    def get_state(self, task_id: str) -> str:
        """Return a task's state without decoding its result. Celery calls this in the sweep."""
        value = stored_results([task_id]).get(str(task_id))
        return state_in(self, value) if value else str(states.PENDING)

    def _get_task_meta_for(self, task_id: str) -> Meta:
        value = stored_results([task_id]).get(str(task_id))
        return self._meta_from_text(value) if value else {"status": states.PENDING, "result": None}

    def _forget(self, task_id: str) -> None:
        forget("result", str(task_id))

    def _save_group(self, group_id: str, result: Any) -> Any:
        value = as_text(self, result.as_tuple())
        put("group", str(group_id), value, self._keep_ms)
        return result

    def _restore_group(self, group_id: str) -> Meta | None:
        value = stored("group", str(group_id))
        return {"result": result_from_tuple(from_text(self, value), self.app)} if value else None

    def _delete_group(self, group_id: str) -> None:
        forget("group", str(group_id))

    def set(self, key: str | bytes, value: object, expires: Any = None, **_: Any) -> None:
        """Store a value for `expires`, or else `result_expires`, apart from the results."""
        seconds = self.expires if expires is None else self.prepare_expires(expires, float)
        set_value(key, value, _lifetime_ms(seconds))

    get = staticmethod(get_value)
    delete = staticmethod(delete_value)

    apply_chord = chords.apply_chord
    set_chord_size = chords.set_chord_size
    add_to_chord = chords.add_to_chord
    on_chord_part_return = chords.on_chord_part_return

    def mark_as_failure(
        self,
        task_id: str,
        exc: Any,
        traceback: Any = None,
        request: Any = None,
        *args: Any,
        **kw: Any,
    ) -> None:
        """Store a failure, also for the nested canvases that were to follow the task."""
        links = getattr(request, "chain", None) or ()
        canvases = [link for link in links if link.get("subtask_type") in CANVASES]
        chords.fail_unsent(self, canvases, exc, kw.get("state", states.FAILURE))
        super().mark_as_failure(task_id, exc, traceback, request, *args, **kw)

    def wait_for_pending(
        self, result: Any, callback: Any = None, propagate: bool = True, **options: Any
    ) -> Any:
        """Wait for the result of AsyncResult.get()."""
        self._ensure_not_eager()
        for _, meta in self.get_many([result.id], **options):
            result._maybe_set_cache(meta)  # noqa: SLF001
        if propagate and result.state in states.PROPAGATE_STATES and options.get("on_interval"):
            options["on_interval"]()  # raises the error of a parent that failed in the same commit
        return result.maybe_throw(propagate=propagate, callback=callback)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        **_: Any,
    ) -> Iterator[tuple[str, Meta]]:
        """Yield each task with its result once it has ended. Raises Celery's TimeoutError."""
        started = next_call = time.monotonic()
        interval = interval or 0.5
        unfinished: dict[str, str | None] = dict.fromkeys(task_ids)
        notification: Event | None = None  # a result that is already there needs no listener
        while True:
            read_at = time.monotonic()
            yield from self._take_finished(unfinished, on_message)
            if not unfinished:
                return
            if on_interval is not None and time.monotonic() >= next_call:
                on_interval()  # for a chord, it reads the result of each member
                next_call = time.monotonic() + interval
            waited = time.monotonic() - started
            if timeout is not None and waited >= timeout:
                raise CeleryTimeoutError("The operation timed out.")
            _prepare_to_wait()
            if notification is not None:
                left = math.inf if timeout is None else timeout - waited
                longest = min(poll_pause(waited), interval, left)
                shortest = min(max(time.monotonic() - read_at, waited * MIN_PAUSE_SHARE), longest)
                time.sleep(shortest)
                notification.wait(longest - shortest)
            notification = next_notification(Message.objects.database)

    def _take_finished(
        self, unfinished: dict[str, str | None], on_message: Callable[[Meta], object] | None
    ) -> Iterator[tuple[str, Meta]]:
        values = stored_results(unfinished)
        for task_id, before in list(unfinished.items()):
            value = unfinished[task_id] = values.get(str(task_id))
            if value is None or value == before:
                continue
            meta = self._meta_from_text(value)
            if on_message is not None:
                on_message(meta)
            if meta["status"] in states.READY_STATES:
                del unfinished[task_id]
                yield task_id, meta


def _lifetime_ms(seconds: float | None) -> int:
    """Return the time to keep a row. For Celery, 0 and None mean forever."""
    return min(round((seconds or 0) * 1000) or timing.MAX_DURATION_MS, timing.MAX_DURATION_MS)


def _is_report(run: TaskRun, state: str) -> bool:
    """Return whether the state comes from update_state(), and ends no task."""
    return run.is_in_body and state not in (*states.READY_STATES, states.RETRY)


def _write_at_once(action: Callable[[Records], None], rows: Records) -> None:
    """Write a report so that the task's transaction survives if the database refuses it."""
    action(rows._replace(postpones=False))


@as_broker
def _report(using: str, subject: str, store: Callable[[Any], None], meta: Any) -> None:
    """Store the state of update_state(), which only reports and so must not fail its task."""
    with optional_write(using, subject):
        try:
            store(meta)
        except EncodeError as error:
            logger.warning("%s is stored without its meta: %s", subject, error)
            store(None)


@as_broker
def _prepare_to_wait() -> None:
    using = Message.objects.database
    if in_callers_transaction(using):
        raise TransactionRefused(
            "get() cannot wait inside transaction.atomic(): workers see a task only after the "
            "commit. Call it after the transaction."
        )
    if is_in_test_case(connections[using]):
        raise TransactionRefused(
            "get() cannot wait inside a TestCase, whose tasks no worker can see. Call "
            "django_mqlite.testing.drain() first."
        )
    if group := collecting_group():  # a receiver of its signals may wait for a task
        group.flush()
    release_pooled_connections()
