"""Keep a copy of the database from running the original's work; clear or adopt the copy.

A database counts as a copy if its location is new, and SECRET_KEY is new or DEBUG was turned on.
Processes that run work update the record after a single change, so two changes do not add up.
"""

import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from django.db import IntegrityError, connections

from ...conf import get_settings
from ...exceptions import CopiedDatabase, MessageReferenced, NotPossible
from ...store.base.rules import RUNTIME_PREFIX
from ...store.database import copies as store
from ...transactions import write_transaction
from ...transactions.django_internals import is_test_run
from ...transactions.schema_check import check_schema
from ...types import UNFINISHED
from ...utils.foreign_code import get_logger
from ..support.references import referring_tables
from ..workers import live_workers
from .fingerprints import Fingerprint, Location, location_of
from .loaddata import Load

if TYPE_CHECKING:
    from ...models import Message

logger = get_logger("django_mqlite.worker")

CHECK_INTERVAL = 15.0
"""Seconds after which a process that keeps running checks its database again."""


class Accepted(NamedTuple):
    """The result of a check that has passed: the record's salt, the location, and the time."""

    salt: str
    location: Location
    checked_at: float


_accepted: dict[str, Accepted] = {}
"""The last result in this process for each alias."""


def record_first_fingerprint(using: str) -> None:
    """Record the fingerprint for `migrate`, unless the database has one."""
    if is_test_run() or _read(using) is not None:
        return
    location = location_of(using)
    if connections[using].vendor == "postgresql":
        # A deployment may migrate with a placeholder key, and bypass the workers' pooler.
        location = replace(location, address="")
    _write(using, Fingerprint.new(location))


def refusal(using: str) -> CopiedDatabase | None:
    """Return the error with which a new worker would refuse the database, or None. Reads only."""
    recorded = _read(using)
    return _refusal(using, recorded, location_of(using)) if recorded else None


def _refusal(using: str, recorded: Fingerprint, location: Location) -> CopiedDatabase | None:
    if not (get_settings().refuse_copies and recorded.is_foreign(location)):
        return None
    # A snapshot of the server is never adopted, because it may be the original behind a tunnel.
    if recorded.location.shares_storage(location) or store.has_work(connections[using]):
        return CopiedDatabase(
            using,
            home=recorded.location.address,
            location=location.address,
            debug=recorded.is_debug_turned_on,
        )
    return None


def refuse_copy(using: str) -> bool:
    """Raise CopiedDatabase, or update the record. Return whether the database has changed.

    A process never refuses a record that it has accepted before, even if processes with other keys
    have updated it since. Otherwise a failover could stop a running worker.
    """
    if is_test_run():  # test databases are cloned and kept, and their keys may be random
        return False
    check_schema(connections[using])
    recorded, location, last = _read(using), location_of(using), _accepted.get(using)
    is_new = (
        recorded is None or last is None or last.salt != recorded.salt or last.location != location
    )
    if recorded is None:
        recorded = _write(using, Fingerprint.new(location))
    elif recorded.is_foreign(location) and not (last and last.salt == recorded.salt):
        if (recorded := _take_over(using, recorded, location)) is None:
            _accepted[using] = Accepted("", location, time.monotonic())
            return last is None
    elif is_new and (followed := recorded.followed(location)) != recorded:
        if not recorded.has_this_key:
            logger.warning("database %r is now used with another SECRET_KEY", using)
        _write(using, followed)
    _accepted[using] = Accepted(recorded.salt, location, time.monotonic())
    return is_new


def refuse_copy_when_due(using: str) -> None:
    """Call refuse_copy(), unless the database has passed it within CHECK_INTERVAL."""
    last = _accepted.get(using)
    if last is None or time.monotonic() >= last.checked_at + CHECK_INTERVAL:
        refuse_copy(using)


def _take_over(using: str, recorded: Fingerprint, location: Location) -> Fingerprint | None:
    """Raise CopiedDatabase, or adopt a copy in which nothing would run again.

    Return None if the guard is off, and workers of the original may be using this database.
    """
    if error := _refusal(using, recorded, location):
        raise error
    if _worker_of_original(using, recorded, location):
        return None
    if get_settings().refuse_copies:
        logger.warning(
            "database %r has a new location and %s, and was adopted because it has no "
            "unfinished work; if it is a copy, delete the original's failed work and access keys: "
            "stop this process and run `manage.py mqlite clear-copy --force`",
            using,
            "DEBUG turned on" if recorded.is_debug_turned_on else "SECRET_KEY",
        )
    return _write(using, Fingerprint.new(location))


def check_clearable(using: str, *, force: bool = False) -> None:
    """Raise NotPossible if the database may be the original. `force` overrules only the record."""
    recorded, location = _read(using), location_of(using)
    _check_not_in_use(using, recorded, location)
    if not (recorded and recorded.is_foreign(location)):
        cause = "a copy has a new location, and either a new SECRET_KEY or DEBUG turned on"
    elif recorded.location.shares_storage(location):
        cause = "a snapshot of the server looks like the original under another address"
    else:
        return
    if not force:
        raise NotPossible(
            f"Database {using!r} ({location.address}) may be the original: {cause}. Nothing was "
            "deleted. If you are sure that it is a copy, pass --force."
        )


def is_idle_original(using: str) -> bool:
    """Return whether the database does not count as a copy, and has no unfinished work."""
    recorded = _read(using)
    is_original = recorded is not None and not recorded.is_foreign(location_of(using))
    return is_original and not store.has_work(connections[using])


def clear_copy(using: str, *, force: bool = False) -> int:
    """Delete all but the queues and subscriptions, and adopt the copy; count the messages.

    This is one transaction, because a worker would call the errbacks of half-deleted Celery tasks.
    Raises the errors of check_clearable(), and MessageReferenced.
    """
    try:
        with write_transaction(using) as (connection, _):
            check_clearable(using, force=force)
            count = store.clear(connection, connection.introspection.table_names())
            _write(using, Fingerprint.new(location_of(using)))
    except IntegrityError as error:
        raise MessageReferenced("clear_copy", referring_tables(connections[using])) from error
    return count


def needs_adoption(using: str) -> bool:
    """Return whether the database counts as a copy; raise NotPossible if it is still in use."""
    recorded, location = _read(using), location_of(using)
    if recorded is None or not recorded.is_foreign(location):
        return False
    _check_not_in_use(using, recorded, location)
    return True


def adopt_copy(using: str) -> None:
    """Record the current location and settings, so that workers run the unfinished work."""
    with write_transaction(using):
        if needs_adoption(using):
            _write(using, Fingerprint.new(location_of(using)))


def _check_not_in_use(using: str, recorded: Fingerprint | None, location: Location) -> None:
    if worker := _worker_of_original(using, recorded, location):
        raise NotPossible(
            f"Worker {worker} uses database {using!r} ({location.address}), which may therefore be "
            "the original. Nothing was changed. If it is a copy, stop its workers, reapers and "
            "brokers. One that was killed or copied counts as running for a minute."
        )


def _worker_of_original(using: str, recorded: Fingerprint | None, location: Location) -> str | None:
    """Return a live worker that may use this very database, for example under another address.

    If the storage has changed, the registrations were copied with the rest.
    """
    if recorded and not recorded.location.shares_storage(location):
        return None
    return next((record.worker for record in live_workers(using)), None)


class FingerprintLoad(Load):
    """Keep the database's own fingerprint, unless the fixtures bring another database's work."""

    table = "mqlite_meta"

    def __init__(self, using: str) -> None:
        super().__init__(using)
        self._has_work = False
        self._own: Fingerprint | None = None

    def add_message(self, message: Message) -> None:
        self._has_work |= message.state in UNFINISHED

    def add_entry(self, key: str) -> None:
        """Note a row of mqlite_meta that is about to be saved."""
        self._has_work |= key.startswith(RUNTIME_PREFIX)
        if key == store.KEY:
            self._own = self._own or _read(self.using) or Fingerprint.new(location_of(self.using))

    def finish(self) -> None:
        if self._own and not self._has_work:
            _write(self.using, self._own)


def note_loaded_row(using: str, instance: Any) -> None:
    """Pass a fixture's message or row of mqlite_meta to its load, before it is saved."""
    if load := FingerprintLoad.current(using):
        if instance._meta.db_table == FingerprintLoad.table:
            load.add_entry(instance.key)
        else:
            load.add_message(instance)


def _read(using: str) -> Fingerprint | None:
    return Fingerprint.parse(store.read_fingerprint(connections[using]))


def _write(using: str, recorded: Fingerprint) -> Fingerprint:
    with write_transaction(using) as (connection, now):
        store.write_fingerprint(connection, recorded.to_json(), now=now)
    return recorded
