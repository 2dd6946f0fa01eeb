"""Export dead letters as JSON objects that have everything to store them, and import them again."""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from django.db.models import QuerySet

from .. import timing
from ..conf import get_settings
from ..exceptions import PriorityRefused
from ..limits.rates import checked_cost
from ..message import CELERY, check_body_size, decode, encode, encode_json, is_json, is_text
from ..message.mail import MAIL, MAX_MAIL_BYTES, require_mail_queue
from ..message.opaque import refuse_opaque
from ..queue.support.base import get_model
from ..queue.support.batches import BATCH
from ..queue.support.decorator import operation
from ..store import for_connection
from ..store.base.rules import BATCH_BYTES
from ..tenants.name_field import as_stored
from ..tenants.names import NAME_COLUMNS, suffix_of
from ..tenants.schemas import is_visible
from ..timing import EPOCH, LAST, epoch_ms
from ..transactions import write_transaction, yield_to_other_writers
from ..types import TEXT_OPTIONS, NewMessage, OrderingMode, State
from ..utils.foreign_code import safe_repr
from ..utils.formatting import format_duration
from ..utils.json_walk import is_deeper_than, path_text, walk
from ..utils.validation import MAX_INTEGER, MAX_TEXT, checked_integer, checked_text, suggestion
from .store.dead_letters import dead_letters_store

if TYPE_CHECKING:
    from ..models import Message, Queue

TIMES = ("enqueued_at", "visible_at", "expires_at", "finished_at")
COUNTS = ("delivery_count", "max_delivery_count", "interruptions", "uncounted_retries")
NAMES = (*TEXT_OPTIONS, "content_type")
TEXTS = ("dead_letter_reason", "dead_letter_description")
DOCUMENTS = ("properties", "progress", "errors", "log")
COLUMNS = (
    "id", "queue", "priority", "cost", *TIMES, *COUNTS, *NAMES, *TEXTS, "error_class", *DOCUMENTS,
)  # fmt: skip
"""The exported columns besides the body. `error_class` is derived from `errors`."""
BODY = ("data", "body_base64")
REQUIRED = ("id", "queue", "enqueued_at", "finished_at")

MAX_DEPTH = 99
"""Deeper data is exported as base64, because JSON parsers limit the depth."""

IMPORTED_FROM = "imported_from"
"""The property in which an imported dead letter has the idempotency key of its original."""

PAGE = 50
"""Dead letters that are in memory together while they are read."""

type Columns = dict[str, Any]


def export_dead_letters(
    letters: QuerySet[Any], *, limit: int | None = None
) -> Iterator[dict[str, Any]]:
    """Yield the `limit` oldest of these dead letters as JSON objects. Reads only.

    They are in the order of their ids, so that an import keeps the order of each group.
    """
    return map(document_of, _read(letters, limit))


def _read(letters: QuerySet[Any], limit: int | None = None) -> Iterator[Any]:
    """Yield the dead letters that still exist; no transaction is open while the caller works."""
    ids = sorted(letters.order_by("finished_at", "pk").values_list("pk", flat=True)[:limit])
    messages = get_model("Message").unscoped.using(letters.db).order_by("pk")
    for start in range(0, len(ids), PAGE):
        page = messages.filter(pk__in=ids[start : start + PAGE])
        yield from (message for message in as_stored(page) if message.state == State.DEAD_LETTERED)


@dataclass(slots=True)
class _Destination:
    """A queue, and the dead letters that it will have after the import."""

    queue: Queue
    fingerprints: set[bytes] = field(default_factory=set)
    count: int = 0
    size: int = 0

    def add(self, body: bytes, *origins: object) -> None:
        self.fingerprints |= {_fingerprint(self.queue.name, body, origin) for origin in origins}
        self.count += 1
        self.size += len(body)

    def check_order(self, columns: Columns) -> None:
        name, mode = self.queue.name, self.queue.ordering_mode
        has_group = columns["group_id"] is not None
        if mode == OrderingMode.GROUP_FIFO and not has_group:
            raise ValueError(f"queue {name!r} is group_fifo, and group_id is missing")
        if columns["priority"] and (has_group or mode == OrderingMode.STRICT_FIFO):
            raise PriorityRefused(name)

    def check_retention(self, columns: Columns) -> None:
        """Raise ValueError if the reaper would delete dead letters right after the import."""
        name, age = self.queue.name, timing.now_ms() - columns["finished_at"]
        if 0 < (max_age := self._limit("dlq_max_age_ms")) <= age:
            raise ValueError(
                f"it failed {format_duration(age)} ago, and queue {name!r} deletes "
                f"failed work after {format_duration(max_age)}: pass --reset-age, or raise "
                "failed_max_age"
            )
        for option, total in (("max_count", self.count), ("max_bytes", self.size)):
            if 0 < (limit := self._limit(f"dlq_{option}")) < total:
                raise ValueError(
                    f"queue {name!r} would exceed its failed_{option} of {limit:,} and delete "
                    "failed work: raise the limit, or pass --into"
                )

    def _limit(self, option: str) -> int:
        return int(getattr(self.queue, option) or getattr(get_settings(), option))


class Import:
    """An import in two passes over the same objects: check() each of them, then store() all.

    Dead letters get new ids. One that its queue already has, as the original or from an earlier
    import, is skipped, so an interrupted import can be repeated. `into` replaces their queues, and
    `reset_age` makes them count as dead since now. Celery tasks in a format such as pickle are
    refused without `allow_opaque`.
    """

    def __init__(
        self,
        using: str,
        *,
        into: str | None = None,
        reset_age: bool = False,
        allow_opaque: bool = False,
    ) -> None:
        self.database = using
        self._into = into
        self._allow_opaque = allow_opaque
        self._finished_at = timing.now_ms() if reset_age else None
        self._destinations: dict[str, _Destination] = {}
        self._pending: set[bytes] = set()
        self.skipped = 0
        self.stored = 0
        if into is not None:
            self._destination(into)

    @property
    def pending(self) -> int:
        """The number of dead letters that are checked and not stored yet."""
        return len(self._pending)

    def check(self, document: Any) -> None:
        """Raise TypeError, ValueError or an MqliteError if the queue would not keep the object."""
        columns, origin, fingerprint = self._read(document)
        destination = self._destination(columns["queue"])
        if fingerprint in destination.fingerprints:
            self.skipped += 1
            return
        if self._into and columns["content_type"] == MAIL:
            require_mail_queue(self._into, "this mail")
        limits = {MAIL: MAX_MAIL_BYTES, CELERY: get_settings().max_celery_bytes}
        limit = limits.get(columns["content_type"], get_settings().max_body_bytes)
        check_body_size(columns["body"], limit)
        destination.check_order(columns)
        destination.add(columns["body"], origin)
        destination.check_retention(columns)
        self._pending.add(fingerprint)

    def store(self, documents: Iterable[Any], progress: Callable[[int], object]) -> None:
        """Store the checked objects in their order, in batches with a transaction each."""
        for batch in _batches(self._take_pending(documents)):
            with yield_to_other_writers(self.database):
                self._store_batch(batch)
                self.stored += len(batch)
            progress(self.stored)

    def _read(self, document: Any) -> tuple[Columns, str, bytes]:
        columns = columns_of(document)
        if not is_visible(document.get("properties")):
            raise ValueError("it does not belong to this tenant: import it in the public schema")
        if not self._allow_opaque:
            advice = "if you trust the file, pass --allow-opaque"
            refuse_opaque(columns["body"], columns["content_type"], advice)
        origin = f"{columns.pop('id')}-{columns['enqueued_at']}"
        columns["queue"] = self._into or columns["queue"]
        columns["finished_at"] = self._finished_at or columns["finished_at"]
        return columns, origin, _fingerprint(columns["queue"], columns["body"], origin)

    def _destination(self, name: str) -> _Destination:
        if name not in self._destinations:
            destination = _Destination(
                get_model("Queue").objects.db_manager(self.database).named(name)
            )
            letters = get_model("DeadLetter").unscoped.using(self.database).filter(queue=name)
            for letter in _read(letters):
                properties = letter.properties if isinstance(letter.properties, dict) else {}
                origins = (letter.idempotency_key, properties.get(IMPORTED_FROM))
                destination.add(bytes(letter.body), *filter(None, origins))
            self._destinations[name] = destination
        return self._destinations[name]

    def _take_pending(self, documents: Iterable[Any]) -> Iterator[Columns]:
        for columns, origin, fingerprint in map(self._read, documents):
            if fingerprint in self._pending:
                self._pending.remove(fingerprint)
                yield columns | {"properties": _with_origin(columns["properties"], origin)}

    @operation(retries=True)
    def _store_batch(self, batch: Sequence[Columns]) -> None:
        with write_transaction(self.database) as (connection, _):
            store = for_connection(connection)
            for queue in sorted({columns["queue"] for columns in batch}):
                # Again under the lock, because the queue may have changed since check().
                messages = [_new_message(columns) for columns in batch if columns["queue"] == queue]
                store.enqueue.check_rules(queue, messages)
            for columns in batch:
                dead_letters_store(connection).store_imported(columns)


def _fingerprint(queue: str, body: bytes, origin: object) -> bytes:
    """Identify a dead letter. The body counts, so that an edited one is imported."""
    return sha256(f"{queue!a} {origin!a} ".encode() + body).digest()[:16]


def _with_origin(stored: str | None, origin: str) -> str | None:
    properties = {} if stored is None else json.loads(stored)
    if not isinstance(properties, Mapping):  # only another program writes such properties
        return stored
    return encode_json({**properties, IMPORTED_FROM: origin}, "properties")


def _new_message(columns: Columns) -> NewMessage:
    names = ("queue", "body", "priority", "group_id")
    return NewMessage(**{name: columns[name] for name in names})


def _batches(letters: Iterable[Columns]) -> Iterator[list[Columns]]:
    batch: list[Columns] = []
    size = 0
    for columns in letters:
        batch.append(columns)
        size += len(columns["body"]) + len(columns["errors"] or "")
        if len(batch) == BATCH or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def document_of(letter: Message) -> dict[str, Any]:
    """Return the dead letter as a JSON object; its times are datetimes."""
    columns = {name: getattr(letter, name) for name in COLUMNS}
    return columns | _exported_body(bytes(letter.body), letter.content_type)


def _exported_body(body: bytes, content_type: str | None) -> dict[str, Any]:
    """Return `data` if it encodes to the same bytes again, otherwise `body_base64`."""
    with suppress(TypeError, ValueError, RecursionError):
        data = decode(body, content_type)
        if not is_deeper_than(data, MAX_DEPTH) and _encoded(data, content_type) == body:
            return {"data": data}
    return {"body_base64": b64encode(body).decode()}


def columns_of(document: Any) -> dict[str, Any]:
    """Return the columns for a JSON object; raise a TypeError or ValueError that names the key."""
    _check_keys(document)
    given = {name: value for name, value in document.items() if value is not None}
    columns: dict[str, Any] = {
        "id": checked_integer(given["id"], "id"),
        "queue": checked_text(given["queue"], "queue"),
        "priority": checked_integer(given.get("priority", 0), "priority", minimum=-MAX_INTEGER),
        "cost": checked_cost(given.get("cost", 1), "cost"),
        **{name: _time(given[name], name) if name in given else 0 for name in TIMES},
        **{name: checked_integer(given.get(name, 0), name, minimum=0) for name in COUNTS},
        **{name: _text(given.get(name), name) for name in (*NAMES, *TEXTS)},
        **{name: _document(given.get(name), name) for name in DOCUMENTS},
    }
    return columns | {"body": _imported_body(document, columns["content_type"])}


def _check_keys(document: object) -> None:
    if not isinstance(document, dict):
        raise TypeError(
            f"expected one object that `mqlite export` wrote, not {safe_repr(document)}"
        )
    for name in document:
        if name not in COLUMNS and name not in BODY:
            known = suggestion(name, (*COLUMNS, *BODY))
            raise ValueError(f"an exported dead letter has no key {safe_repr(name)}{known}")
    for name in REQUIRED:
        if document.get(name) is None:
            raise ValueError(f"{name} is missing")


def _time(value: Any, name: str) -> int:
    with suppress(TypeError, ValueError):  # also for a time without an offset
        if EPOCH <= (at := datetime.fromisoformat(value)) <= LAST:
            return epoch_ms(at)
    raise ValueError(
        f"{name} must be a time with an offset, such as '2026-01-31T12:00:00+00:00', not "
        f"{safe_repr(value)}"
    )


def _text(value: object, name: str) -> str | None:
    if value is None:
        return None
    if name in TEXTS:
        return checked_text(value, name, min_length=0, max_length=MAX_INTEGER)
    extra = len(suffix_of(value)) if name in NAME_COLUMNS and isinstance(value, str) else 0
    return checked_text(value, name, max_length=MAX_TEXT + extra)


def _document(value: object, name: str) -> str | None:
    if value is None:
        return None
    text = encode_json(value, name)
    if name == "errors" and "\\u0000" in text:
        for path, item in walk(value):
            if isinstance(item, str) and "\0" in item:  # PostgreSQL refuses it in this column
                raise ValueError(f"{path_text(name, path)} must not contain NUL characters")
    return text


def _imported_body(document: Mapping[str, Any], content_type: str | None) -> bytes:
    encoded = document.get("body_base64")
    if encoded is None:
        if "data" not in document:
            raise ValueError("the body is missing: add data or body_base64")
        return _encoded(document["data"], content_type)
    if document.get("data") is not None:
        raise ValueError("there are two bodies: remove data or body_base64")
    try:
        return b64decode(encoded, validate=True)
    except (TypeError, ValueError) as error:
        raise ValueError(f"body_base64 is not base64: {error}") from error


def _encoded(data: object, content_type: str | None) -> bytes:
    if is_json(content_type):
        return encode_json(data, "data").encode()
    if is_text(content_type) and isinstance(data, str):
        return encode(data, content_type)[0]
    raise ValueError(
        f"data does not fit the content_type {content_type!r}: use 'application/json', or "
        "body_base64"
    )
