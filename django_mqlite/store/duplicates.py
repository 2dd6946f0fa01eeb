"""Find duplicates by deduplication key, and unfinished messages by unique key.

A duplicate never causes a database error, which would spoil the caller's transaction. The window
outlives its message, because a repeated request often arrives after the first has been handled.
"""

import json
from abc import abstractmethod
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Any, Protocol

from ..exceptions import DuplicateConflict
from ..message import TASK
from ..message.task_properties import common_key
from ..types import NewMessage
from .base import postgresql, sqlite
from .base.postgresql import PostgreSQL
from .base.postgresql_locks import QUEUE_LOCK, UNIQUE_KEYS, lock_names
from .base.rows import MessageRow
from .base.rules import UNFINISHED
from .base.sqlite import SQLite
from .base.statement import Statement
from .base.subject import Subject


class Duplicates(Subject, Protocol):
    HOLDERS: Statement

    # Expired keys are ignored; the reaper deletes them later. So are keys of a window that was
    # removed.
    KNOWN_KEY: Statement = Statement("""
        SELECT message, data_sha256 FROM mqlite_dedup
         WHERE queue = %(queue)s AND key IN (%(key)s, %(former_key)s) AND expires_at + 0 > %(now)s
           AND EXISTS (SELECT 1 FROM mqlite_queues WHERE name = %(queue)s AND dedup_window_ms > 0)
    """)

    PROPERTIES_OF_KEY: Statement = Statement("""
        SELECT CAST(properties AS text) FROM mqlite_messages
         WHERE id = (SELECT message FROM mqlite_dedup WHERE queue = %(queue)s AND key = %(key)s)
    """)

    def own_keys(self, message: NewMessage) -> dict[str, str]:
        """Return possible_keys(), without a former key that may be another tenant's.

        Its tenant is unknown if its message is gone, or has a property that this one lacks.
        """
        keys = possible_keys(message)
        if message.scope is None:
            return keys
        row = self.PROPERTIES_OF_KEY.one(
            self.connection, queue=message.queue, key=keys["former_key"]
        )
        stored, own = properties_in(row[0] if row else None), properties_in(message.properties)
        is_own = row and has_tenant_of(message, stored) and stored.keys() <= own.keys()
        return keys if is_own else keys | {"former_key": keys["key"]}

    @abstractmethod
    def original_of(self, message: NewMessage, *, now: int) -> int | None:
        """Return the id of the message that this one repeats, or None if it is new.

        The original may have been deleted, because the window outlives the message. Raises
        DuplicateConflict if the key was used with different data.
        """

    REMEMBER_KEY: Statement = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, %(key)s, %(data_sha256)s, %(id)s, %(now)s + dedup_window_ms
          FROM mqlite_queues
         WHERE name = %(queue)s AND dedup_window_ms > 0
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, message = excluded.message,
               expires_at = excluded.expires_at
    """)

    def remember_key(self, message: NewMessage, id: int, *, now: int) -> None:
        """Start the deduplication window, if the queue has one, of a message stored as `id`."""
        self.REMEMBER_KEY.run(
            self.connection,
            queue=message.queue,
            key=deduplication_key(message),
            data_sha256=data_sha256(message),
            id=id,
            now=now,
        )

    # The keys of calls have their own prefix and lifetime. Returns no row if the key is in use; on
    # PostgreSQL, it first waits for a transaction that has reserved it.
    RESERVE_CALL: Statement = Statement("""
        INSERT INTO mqlite_dedup AS known (queue, key, data_sha256, message, expires_at)
        VALUES (%(queue)s, 'call:' || %(key)s, %(data_sha256)s, 0, %(expires_at)s)
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, message = 0, expires_at = excluded.expires_at
         WHERE known.expires_at <= %(now)s
        RETURNING 1
    """)

    KNOWN_CALL: Statement = Statement("""
        SELECT message, data_sha256 FROM mqlite_dedup
         WHERE queue = %(queue)s AND key = 'call:' || %(key)s
    """)

    def reserve_call(
        self, queue: str, key: str, data_sha256: str, *, expires_at: int, now: int
    ) -> int | None:
        """Reserve an idempotency key, or return the id of the message that it was used for.

        Raises DuplicateConflict if it was used with different data.
        """
        if self.RESERVE_CALL.one(
            self.connection,
            queue=queue,
            key=key,
            data_sha256=data_sha256,
            expires_at=expires_at,
            now=now,
        ):
            return None
        ((original, known),) = self.KNOWN_CALL.all(self.connection, queue=queue, key=key)
        if known != data_sha256:
            raise DuplicateConflict(queue, key, original)
        return int(original)

    REMEMBER_CALL: Statement = Statement("""
        UPDATE mqlite_dedup SET message = %(id)s
         WHERE queue = %(queue)s AND key = 'call:' || %(key)s
    """)

    def remember_call(self, queue: str, key: str, id: int) -> None:
        """Store the id of the message of a key that this transaction has reserved."""
        self.REMEMBER_CALL.run(self.connection, queue=queue, key=key, id=id)

    def lock_calls(self, messages: Iterable[NewMessage]) -> None:
        """Do nothing: only PostgreSQL has several writers."""
        return

    def holders(
        self, queue: str, keys: Collection[str], former: Collection[str] = ()
    ) -> list[MessageRow]:
        """Return the unfinished messages of the queue that have these unique or former keys."""
        wanted = self.array(sorted({*keys, *former}))
        rows = self.HOLDERS.all(self.connection, queue=queue, keys=wanted)
        return list(map(MessageRow._make, rows))


def checked_original(message: NewMessage, row: tuple[Any, ...] | None) -> int | None:
    """Return the id in the row of KNOWN_KEY; raise DuplicateConflict if its data is different."""
    if row is None:
        return None
    original, sha256_of_original = row
    if sha256_of_original != data_sha256(message) and sha256_of_original != _format_1_hash(message):
        raise DuplicateConflict(message.queue, message.message_id, original)
    return int(original)


def properties_in(text: str | None) -> dict[str, Any]:
    """Return stored properties, or none if another program has stored something else."""
    with suppress(ValueError, RecursionError):
        if isinstance(properties := json.loads(text or "{}"), dict):
            return properties
    return {}


def has_tenant_of(message: NewMessage, stored: Mapping[str, Any]) -> bool:
    """Return whether stored properties name the message's tenant, or the message has none.

    They may lack those of a middleware that was added later.
    """
    tenant = json.loads(message.tenant)
    return not tenant or {stored[k] == v for k, v in tenant.items() if k in stored} == {True}


def deduplication_key(message: NewMessage) -> str:
    """Return the deduplication key. The prefix distinguishes a message id from a hash."""
    key = _unscoped_key(message)
    return key if message.scope is None else f"in{message.scope}:{key}"


def _unscoped_key(message: NewMessage) -> str:
    if id := message.message_id:
        return f"id:{id.removesuffix(message.scope or '')}"
    return f"data:{data_sha256(message)}"


def possible_keys(message: NewMessage) -> dict[str, str]:
    """Return the deduplication key, and the one that an earlier version stored for the message.

    Up to 0.8.0, keys had no scope. Even the empty scope now has a prefix, so that the key of a
    message without a tenant is not taken for an earlier key of every tenant.
    """
    key = deduplication_key(message)
    if message.scope is not None:
        return {"key": key, "former_key": _unscoped_key(message)}
    return {"key": key, "former_key": key if message.message_id else _format_1_hash(message)}


def _format_1_hash(message: NewMessage) -> str:
    """Return the hash of the body alone, which an upgraded key has until its window ends."""
    return f"body:{sha256(message.body).hexdigest()}"


def data_sha256(message: NewMessage) -> str:
    """Return the hash of the body and the content type, because 1 and "1" have the same bytes.

    For a task, the subject is included: it is the path of the function.
    """
    function = message.subject if message.content_type == TASK else None
    head = f"{message.content_type or ''}\0{function or ''}\0"
    return sha256(head.encode() + message.body).hexdigest()


class SQLiteDuplicates(SQLite, Duplicates):
    def original_of(self, message: NewMessage, *, now: int) -> int | None:
        row = self.KNOWN_KEY.one(
            self.connection, queue=message.queue, now=now, **self.own_keys(message)
        )
        return checked_original(message, row)

    # Served by the unique index mqlite_messages_unique_key (queue, unique_key).
    HOLDERS = Statement(f"""
        SELECT {sqlite.M_COLUMNS}
          FROM json_each(%(keys)s) AS requested
         CROSS JOIN mqlite_messages AS m ON m.queue = %(queue)s AND m.unique_key = requested.value
         WHERE {UNFINISHED}
    """)


class PostgreSQLDuplicates(PostgreSQL, Duplicates):
    # Reserves the key before the message is stored: another sender of the same key waits here until
    # this transaction ends. The reservation has expired from the start, so that nothing remains of
    # it if no message is stored; remember_key() starts the window. Returns no row if the key is in
    # use. Keys of format 1 get here when an upgraded file is moved to PostgreSQL.
    RESERVE_KEY = Statement(f"""
        INSERT INTO mqlite_dedup AS known (queue, key, data_sha256, message, expires_at)
        SELECT name, %(key)s, %(data_sha256)s, 0, %(now)s
          FROM mqlite_queues
         WHERE name = %(queue)s AND dedup_window_ms > 0 AND {QUEUE_LOCK}
           AND NOT EXISTS (SELECT 1 FROM mqlite_dedup
                            WHERE queue = %(queue)s AND key = %(former_key)s
                              AND expires_at + 0 > %(now)s)
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, message = 0, expires_at = excluded.expires_at
         WHERE known.expires_at <= %(now)s
        RETURNING 1
    """)

    def original_of(self, message: NewMessage, *, now: int) -> int | None:
        """Return the id of the message that this one repeats, or None if it is new.

        A new message's key is reserved until the end of the transaction. The original may have been
        deleted, because the window outlives the message. Raises DuplicateConflict if the key was
        used with different data.
        """
        keys = self.own_keys(message)
        is_new = self.RESERVE_KEY.one(
            self.connection, queue=message.queue, data_sha256=data_sha256(message), now=now, **keys
        )
        if is_new:
            return None
        return checked_original(
            message, self.KNOWN_KEY.one(self.connection, queue=message.queue, now=now, **keys)
        )

    # Served by the unique index mqlite_messages_unique_key (queue, unique_key).
    HOLDERS = Statement(f"""
        SELECT {postgresql.M_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.queue = %(queue)s AND m.unique_key = ANY (%(keys)s::text[])
           AND {UNFINISHED}
    """)

    def lock_calls(self, messages: Iterable[NewMessage]) -> None:
        """Lock the calls that have several possible keys, until the end of the transaction.

        Call this before any key is locked. The names are not keys, so that this order is possible.
        """
        names = {(m.queue, f"call:{common_key(m)}") for m in messages if m.equal_keys}
        lock_names(self.connection, UNIQUE_KEYS, sorted(names))

    def holders(
        self, queue: str, keys: Collection[str], former: Collection[str] = ()
    ) -> list[MessageRow]:
        """Lock the keys until the end of the transaction, so that no other one uses them.

        A former key is locked only if a message has it. Otherwise, tasks would wait for each other,
        and an enqueue could deadlock with a transaction that has locked only the current key.
        """
        lock_names(self.connection, UNIQUE_KEYS, [(queue, key) for key in sorted(keys)])
        rows = super().holders(queue, keys, former)
        in_use = {str(row.unique_key) for row in rows}.difference(keys)
        return self.holders(queue, {*keys, *in_use}) if in_use else rows
