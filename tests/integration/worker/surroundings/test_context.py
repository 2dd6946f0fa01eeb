"""A delivery of any flavour ends alone: it does not undo, delay or change another one."""

import asyncio
import contextlib
import gc
import sqlite3
import threading
import weakref
from contextlib import closing
from contextvars import ContextVar

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, connections, transaction
from django.utils import timezone, translation

from django_mqlite.logs import current_message
from django_mqlite.models import DeadLetter, Message
from django_mqlite.worker.running.thread_pool import ThreadPool
from tests.settings import OWN_ENGINE
from tests.support.operations import state_of
from tests.support.steps import (
    EVERY_FLAVOUR,
    HANDLER_FLAVOURS,
    PARALLEL_FLAVOURS,
    Work,
    run_handler,
)
from tests.support.subsets import cross_product, variations
from tests.support.waiting import PATIENCE
from tests.support.workers import ALIAS, at_alias

pytestmark = pytest.mark.django_db(transaction=True)

each_flavour = pytest.mark.parametrize("flavour", EVERY_FLAVOUR)
each_parallel_flavour = pytest.mark.parametrize("flavour", PARALLEL_FLAVOURS)


@pytest.fixture
def jobs(make_queue):
    make_queue("others")
    return make_queue("jobs", max_attempts=1)


def message_id() -> int:
    """Return the id of the message that is delivered, also to a task."""
    return current_message.get()[1]


# Beside another delivery


def end():
    """Let the neighbour end at once."""


def fail_in_the_database():
    with connection.cursor() as cursor:
        cursor.execute("SELECT nothing FROM nowhere")


def turn_autocommit_off():
    transaction.set_autocommit(False)


class Events(dict):
    """Events that are created on demand; with a defaultdict, two threads could get two."""

    def __missing__(self, key):
        return self.setdefault(key, threading.Event())


@pytest.fixture
def finished(monkeypatch):
    """An event for each message, set when its delivery has ended and before it is settled."""
    events = Events()
    original = ThreadPool._finish

    def finish(pool, result):
        events[result.message.pk].set()
        original(pool, result)

    monkeypatch.setattr(ThreadPool, "_finish", finish)
    return events


@cross_product(
    flavour=PARALLEL_FLAVOURS, end_neighbour=[end, fail_in_the_database, turn_autocommit_off]
)
def test_open_transaction_survives_the_end_of_a_neighbour(jobs, finished, flavour, end_neighbour):
    is_inside = threading.Event()

    def act(message):
        if message_id() == neighbour:
            assert is_inside.wait(PATIENCE)
            end_neighbour()
        else:
            with transaction.atomic():
                Group.objects.create(name="first")
                Message.objects.enqueue("others", None)
                is_inside.set()
                assert finished[neighbour].wait(PATIENCE)
                Group.objects.create(name="second")

    work = Work(flavour, act)
    delivered, neighbour = work.enqueue(), work.enqueue()

    work.run(threads=2)

    assert set(Group.objects.values_list("name", flat=True)) == {"first", "second"}
    assert Message.objects.filter(queue="others").count() == 1
    assert not DeadLetter.objects.filter(pk=delivered).exists()


@each_parallel_flavour
def test_delivery_ends_while_a_neighbour_occupies_its_thread(jobs, finished, flavour):
    is_inside = threading.Event()
    results = []

    def act(message):
        if message_id() == neighbour:
            is_inside.set()
            results.append(finished[delivered].wait(PATIENCE))
        else:
            assert is_inside.wait(PATIENCE)

    work = Work(flavour, act)
    neighbour, delivered = work.enqueue(), work.enqueue()

    work.run(threads=2)

    assert results == [True]


def test_coroutine_without_calls_ends_while_a_neighbour_blocks_a_thread(jobs, finished):
    neighbour, delivered = Message.objects.enqueue_many("jobs", [None, None])
    results = []

    async def handle(message):
        if message.pk == neighbour.pk:
            results.append(await sync_to_async(finished[delivered.pk].wait)(PATIENCE))

    run_handler(handle, threads=2)

    assert results == [True]


def test_error_that_two_coroutines_raise_ends_only_one_of_them(jobs, finished):
    """A pool of connections shares errors: they have frames of both, and one of them goes on."""
    first, second = Message.objects.enqueue_many("jobs", [None, None])
    shared = ValueError("shared")
    raised = asyncio.Event()
    completed = []

    async def handle(message):
        if message.pk == second.pk:
            await raised.wait()
            raise shared
        with contextlib.suppress(ValueError):
            raise shared
        raised.set()
        await asyncio.to_thread(finished[second.pk].wait, PATIENCE)
        completed.append(message.pk)

    run_handler(handle, threads=2)

    assert completed == [first.pk]
    assert [letter.pk for letter in DeadLetter.objects.all()] == [second.pk]


# What a delivery leaves open


def begin():
    with connection.cursor() as cursor:
        cursor.execute("BEGIN IMMEDIATE")


def begin_in_django():
    transaction.atomic().__enter__()


@variations(flavour=EVERY_FLAVOUR, begin_transaction=[begin, begin_in_django, turn_autocommit_off])
def test_delivery_that_leaves_a_transaction_open_fails(jobs, flavour, begin_transaction, caplog):
    if flavour == "atomic":
        begin_transaction = begin_in_django  # Django refuses the others, or SQLite does

    def act(message):
        if message_id() == left_open:
            begin_transaction()
            Group.objects.create(name="rolled back")
        else:
            Group.objects.create(name="committed")

    work = Work(flavour, act)
    left_open, following = work.enqueue(), work.enqueue()

    assert work.run().code == 0

    letter = DeadLetter.objects.get()
    assert (letter.pk, letter.dead_letter_reason) == (left_open, "MaxDeliveryCountExceeded")
    assert letter.errors[-1]["class"] == "django_mqlite.exceptions.TransactionLeftOpen"
    assert [group.name for group in Group.objects.all()] == ["committed"]
    assert not Message.objects.filter(pk=following, state="active").exists()
    assert "after its attempt had ended" not in caplog.text


@variations(flavour=HANDLER_FLAVOURS, end=["returns", "raises", "leaves open", "commits"])
def test_settle_by_the_handler_counts_only_after_its_commit(jobs, flavour, end):
    def settle(message):
        if end == "leaves open":
            transaction.atomic().__enter__()
            message.reject("Own")
            return
        with contextlib.suppress(LookupError), transaction.atomic():
            message.reject("Own")
            if end != "commits":
                raise {"raises": ValueError, "returns": KeyError}[end]

    work = Work(flavour, settle)
    message = work.enqueue()

    assert work.run().code == 0

    reasons = DeadLetter.objects.filter(pk=message).values_list("dead_letter_reason", flat=True)
    failed = ["MaxDeliveryCountExceeded"]
    assert list(reasons) == {"returns": [], "commits": ["Own"]}.get(end, failed)


# What a delivery passes on


class Large:
    """An object in a frame of the handler."""


def fail_with(error):
    raise error


def store_twice():
    Group.objects.create(name="twice")
    Group.objects.create(name="twice")


FAILURES = {
    "its own": lambda: fail_with(ValueError("its own")),
    "a database's": store_twice,
    "a group": lambda: fail_with(ExceptionGroup("group", [ValueError("a"), KeyError("b")])),
}


@cross_product(flavour=EVERY_FLAVOUR, failure=FAILURES)
def test_failed_delivery_is_freed_without_the_garbage_collector(jobs, flavour, failure):
    references = []

    def hold_and_fail(message):
        large = Large()
        references.append(weakref.ref(large))
        try:
            FAILURES[failure]()
        except Exception as error:
            large.error = error
            raise

    work = Work(flavour, hold_and_fail)
    work.enqueue()
    gc.collect()
    gc.disable()
    try:
        work.run()
        objects = [reference() for reference in references]
    finally:
        gc.enable()

    assert objects == [None]


def read_half():
    names = Group.objects.values_list("name").iterator(chunk_size=1)
    next(names)
    return names


def write_half():
    cursor = connection.cursor()
    cursor.execute("INSERT INTO auth_group (name) VALUES ('x'), ('y'), ('z') RETURNING name")
    cursor.fetchone()
    return cursor


@cross_product(
    flavour=EVERY_FLAVOUR,
    end_of_first=["keeps", "fails", "returns"],
    begin_query=[read_half, write_half],
)
def test_half_read_query_ends_with_its_delivery(jobs, flavour, end_of_first, begin_query):
    Group.objects.bulk_create(Group(name=name) for name in "abcd")
    checkpoints = []
    kept = []

    def act(message):
        if message_id() == first:
            query = begin_query()
            if end_of_first == "keeps":
                kept.append(query)
            if end_of_first == "fails":
                raise ValueError("half-way")
        else:
            Group.objects.create(name="effect")
            checkpoints.append(checkpoint())
            kept.clear()  # before its connection is closed, or Python complains

    def checkpoint():
        if connection.in_atomic_block:
            return None
        with closing(sqlite3.connect(connection.settings_dict["NAME"])) as other:
            other.execute("DELETE FROM auth_group WHERE name = 'a'")
            other.commit()
            return other.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]

    work = Work(flavour, act)
    first, second = work.enqueue(), work.enqueue()
    work.run()

    assert checkpoints == [None if flavour == "atomic" else 0]
    assert Group.objects.filter(name="effect").exists()
    assert not DeadLetter.objects.filter(pk=second).exists()


class OwnConnection(sqlite3.Connection):
    """A project's connection class."""


@pytest.mark.parametrize(
    "settings",
    [
        {"ENGINE": OWN_ENGINE, "OPTIONS": {}},
        {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {}},
        {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"factory": OwnConnection}},
    ],
    ids=["own engine", "Django's engine", "factory"],
)
@pytest.mark.parametrize("flavour", ["plain", "async"])
def test_cursors_of_each_engine_end_with_their_delivery(
    jobs, tmp_path, django_db_blocker, flavour, settings
):
    path, kept, locks = str(tmp_path / "other.sqlite3"), [], []

    def act(message):
        other = connections[ALIAS]
        if kept:
            with closing(sqlite3.connect(path, timeout=0)) as writer:
                locks.append(writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0])
            kept.clear()
            return
        kept.append(other.cursor())
        kept[0].executescript("PRAGMA journal_mode = WAL; CREATE TABLE t AS VALUES (1), (2), (3)")
        assert isinstance(other.connection, settings["OPTIONS"].get("factory", object))
        query = "SELECT * FROM t"
        kept[0].execute(query)
        kept.extend([other.connection.cursor().execute(query), other.connection.execute(query)])

    work = Work(flavour, act)
    work.enqueue()
    work.enqueue()

    with django_db_blocker.unblock(), at_alias(path, tmp_path, **settings):
        connections[ALIAS].ensure_connection()
        work.run()
        assert connections[ALIAS].settings_dict["OPTIONS"] == settings["OPTIONS"]

    assert (locks, DeadLetter.objects.count()) == ([0], 0)


def test_cursor_without_unread_rows_can_be_kept_for_the_next_delivery(jobs):
    kept, rows = [], []

    def act(message):
        kept.append(kept[0] if kept else connection.cursor())
        rows.extend(kept[0].execute("SELECT 1").fetchall())

    work = Work("plain", act)
    work.enqueue()
    work.enqueue()

    work.run(threads=1)

    assert (rows, DeadLetter.objects.count()) == ([(1,), (1,)], 0)


@pytest.mark.parametrize("timeout_ms", [None, 600_000])
def test_handler_can_refresh_a_message_that_it_has_settled(jobs, timeout_ms):
    def act(message):
        message.defer()
        message.refresh_from_db()

    message = Message.objects.enqueue("jobs", None)

    result = run_handler(act, timeout_ms=timeout_ms)

    assert (result.code, state_of(message)) == (0, "deferred")


variable = ContextVar("variable", default="of nothing")


def locale_and_context():
    zone = timezone.get_current_timezone_name()
    return translation.get_language(), zone, variable.get()


@each_flavour
def test_delivery_starts_in_the_context_and_locale_of_the_worker(jobs, flavour):
    seen = []

    def change_all(message):
        seen.append(locale_and_context())
        translation.activate("de")
        timezone.activate("Asia/Tokyo")
        variable.set("of the delivery")

    work = Work(flavour, change_all)
    for _ in range(3):
        work.enqueue()
    token = variable.set("of the worker")
    try:
        with translation.override("fr"), timezone.override("Europe/Paris"):
            work.run()
        with translation.override(None):
            work.enqueue()
            work.run()
    finally:
        variable.reset(token)

    assert seen[:3] == [("fr", "Europe/Paris", "of the worker")] * 3
    assert [language for language, _, _ in seen[3:]] == [None]
