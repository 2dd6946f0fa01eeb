"""Beside an old transaction, the reaper skips the dead index entries and still sweeps all."""

import pytest
from django.db import connection

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.queue.upkeep.next_events import MAX_SECONDS, next_event_in
from django_mqlite.store.sweeps import PostgreSQLSweeps
from django_mqlite.worker.upkeep import reaper as reaper_module
from django_mqlite.worker.upkeep.reaper import BATCH, Reaper
from tests.store.postgresql.old_transaction.workers import DEAD, pass_messages
from tests.support.engines import execute
from tests.support.reads import reads

pytestmark = [
    pytest.mark.postgresql_only("only PostgreSQL keeps the index entries of dead rows"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
]

NARROW = 9
"""Fewer seconds than a reaper keeps its searches narrow after DEAD messages."""


@pytest.fixture
def reaper(old, monkeypatch):
    """A reaper whose searches take 1 ms for two index entries."""
    search = PostgreSQLSweeps.next_events

    def next_events(self, **options):
        with reads() as statements:
            events = search(self, **options)
        return events._replace(took_ms=statements[0].rows // 2)

    monkeypatch.setattr(PostgreSQLSweeps, "next_events", next_events)
    return Reaper("default")


@pytest.fixture
def narrowed(reaper):
    pass_messages()
    reaper.poll()
    return reaper


def states():
    return list(Message.objects.order_by("pk").values_list("state", flat=True))


def add_events(seconds):
    """Add a lease, a delay and a TTL that end after `seconds`."""
    enqueue("jobs", None)
    Message.objects.claim("jobs", lock_duration=seconds)
    enqueue("jobs", None, delay=seconds)
    enqueue("jobs", None, ttl=seconds)


BEFORE, SWEPT = ["locked", "scheduled", "active"], ["active", "active", "dead_lettered"]


def test_events_are_swept_on_time_without_reading_dead_entries(narrowed, clock):
    add_events(2)

    with reads() as statements:
        for _ in range(8):
            clock.advance(narrowed.poll())
        assert states() == BEFORE
        narrowed.poll()

    assert states() == SWEPT
    assert max(read.rows for read in statements if "mqlite_" in read.sql) < DEAD / 2


def test_events_during_a_pause_of_the_reaper_are_swept(narrowed, clock):
    add_events(1)
    clock.advance(NARROW)

    narrowed.poll()

    assert states() == SWEPT


def test_more_overdue_events_than_a_batch_are_swept(reaper, clock):
    Message.objects.enqueue_many("jobs", range(BATCH + 1), delay=1)
    pass_messages()
    clock.advance(3_600)

    for _ in range(2):
        reaper.poll()

    assert set(states()) == {"active"}


def commit_overdue_message():
    enqueue("jobs", None, delay=60)
    execute(connection, "UPDATE mqlite_messages SET visible_at = 1")


def test_overdue_commit_is_swept_within_a_minute(narrowed, clock):
    commit_overdue_message()
    narrowed.poll()
    assert states() == ["scheduled"]

    clock.advance(MAX_SECONDS - 1)
    narrowed.poll()

    assert states() == ["active"]


def test_searches_are_exact_again_after_the_transaction(narrowed, old, clock):
    old.commit()
    execute(connection, "VACUUM mqlite_messages")
    clock.advance(MAX_SECONDS)
    narrowed.poll()
    commit_overdue_message()

    narrowed.poll()

    assert states() == ["active"]


def test_slow_search_reports_no_event_that_does_not_exist(narrowed):
    assert next_event_in("default") is None


def slow_down(monkeypatch, clock, name, seconds):
    """Let a function of the reaper take `seconds`; return the list of its calls."""
    function, calls = getattr(reaper_module, name), []

    def slow(*arguments, **options):
        calls.append(clock.advance(seconds))
        return function(*arguments, **options)

    monkeypatch.setattr(reaper_module, name, slow)
    return calls


def run_for(seconds, reaper, clock):
    end = clock.now_ms() + seconds * 1_000
    while clock.now_ms() < end:
        clock.advance(reaper.poll())


@pytest.mark.parametrize(("dead", "share"), [(DEAD, 0.1), (0, 0.5)])
def test_slow_pruning_leaves_time_for_claims(reaper, clock, monkeypatch, dead, share):
    pass_messages(count=dead)
    batches = slow_down(monkeypatch, clock, "prune_records", 0.25)
    monkeypatch.setattr(reaper_module, "_has_more", lambda *arguments, **options: True)

    run_for(5, Reaper("default"), clock)

    assert len(batches) * 0.25 == 5 * share


def test_slow_repair_of_groups_leaves_time_for_claims(narrowed, clock, monkeypatch):
    repairs = slow_down(monkeypatch, clock, "repair_groups", 0.5)

    run_for(NARROW, narrowed, clock)

    assert len(repairs) == 2
