"""Real workers start nothing in the place of a discarded call until its code has stopped."""

import pytest

from django_mqlite.models import DeadLetter, Message
from tests.support.subsets import cross_product
from tests.support.waiting import HOUR, wait_until
from tests.support.workers import ALIAS, GRACES

pytestmark = [pytest.mark.rule("15.11"), pytest.mark.usefixtures("long_grace")]

POOLS = {"threads": ["--threads=3"], "processes": ["--pool=processes", "--processes=3"]}

KINDS = {
    "unique key": ({}, {"unique_key": "k"}),
    "group": ({}, {"group_id": "g"}),
    "max_in_flight": ({"max_in_flight": 1}, {}),
    "per key": ({"max_in_flight_per_key": 1}, {"limit_key": "k"}),
    "debounce": ({}, {"unique_key": "k", "debounce": 0.001}),
}


@pytest.fixture
def messages(database):
    return Message.objects.db_manager(ALIAS)


@pytest.fixture
def start_stubborn(database):
    """Start a worker with a call that writes after `go_on()`, whatever interrupts it."""

    def start(arguments, lease=HOUR, of_queue=None, **options):
        database.queue("jobs", lock_duration=lease, **(of_queue or {}))
        steps = {"insists_on": database.file("go-on")}
        message = database.enqueue("jobs", steps, **options)
        worker = database.start("--queues=jobs,more-jobs", *arguments)
        database.wait_started()
        return worker, message

    return start


def pass_other_work(database):
    """Wait for a later message. Its worker has then had the chance to claim all earlier ones."""
    database.wait_gone(database.enqueue("more-jobs", {"quiet": True}))


def wait_postponed(database, messages, message):
    def is_postponed():
        assert database.handled() == []
        return messages.explain(message.pk).code == "behind_discarded"

    wait_until(is_postponed, "the message to be postponed")
    pass_other_work(database)


@cross_product(kind=KINDS, pool=POOLS)
def test_write_of_a_discarded_call_precedes_that_of_the_next(
    database, messages, start_stubborn, kind, pool
):
    of_queue, options = KINDS[kind]
    worker, old = start_stubborn(POOLS[pool], of_queue=of_queue, **options)

    assert messages.discard(old.pk)
    new = database.enqueue("jobs", **options)
    wait_postponed(database, messages, new)
    database.go_on()

    database.wait_gone(new)
    assert (database.handled(), database.deliveries()) == ([old.pk, new.pk], [1, 1])
    worker.stop()


def test_call_in_a_thread_of_asyncio_precedes_the_next(database, messages):
    database.queue("async", lock_duration=HOUR)
    old = database.enqueue(
        "async", {"in_thread": True, "insists_on": database.file("go-on")}, group_id="g"
    )
    worker = database.start("--threads=3")
    database.wait_started()
    messages.discard(old.pk)
    new = database.enqueue("async", group_id="g")
    worker.wait_said("it was discarded")
    pass_other_work(database)
    wait_postponed(database, messages, new)

    database.go_on()

    database.wait_gone(new)
    assert database.handled() == [old.pk, new.pk]


@cross_product(pool=POOLS, when=["at once", "after the notice"])
def test_redriven_message_does_not_overlap_itself(database, messages, start_stubborn, pool, when):
    worker, message = start_stubborn(POOLS[pool])

    with database.transaction():
        assert messages.discard(message.pk)
        if when == "at once":
            DeadLetter.objects.db_manager(ALIAS).redrive([message.pk])
    worker.wait_said("it was discarded")
    DeadLetter.objects.db_manager(ALIAS).redrive([message.pk])
    wait_postponed(database, messages, message)
    database.go_on()

    database.wait_gone(message)
    assert database.handled() == [message.pk] * 2
    worker.stop()


@cross_product(pool=POOLS, kind=["unique key", "per key"])
def test_worker_renews_the_cancellation_lease_of_a_purged_call(
    database, messages, start_stubborn, shared_clock, pool, kind
):
    of_queue, options = KINDS[kind]
    _, old = start_stubborn([*POOLS[pool], "--no-reaper"], 30, of_queue, **options)
    database.start("--queues=jobs,more-jobs").wait_ready()
    messages.discard(old.pk)
    DeadLetter.objects.db_manager(ALIAS).purge([old.pk])
    new = database.enqueue("jobs", **options)

    for _ in range(4):
        shared_clock.advance(20)
        wait_until(lambda: deadline(database) > shared_clock.now_ms() + 20_000, "a renewal")
        wait_postponed(database, messages, new)
    database.go_on()

    database.wait_gone(new)
    assert database.handled() == [old.pk, new.pk]


def deadline(database):
    return database.scalar("SELECT updated_at FROM mqlite_meta WHERE substr(key, 1, 5) = 'hold:'")


@cross_product(end=["kill", "terminate"], pool=POOLS)
def test_end_of_a_worker_ends_its_cancellation_lease(database, messages, start_stubborn, end, pool):
    worker, old = start_stubborn([*POOLS[pool], "--shutdown-timeout=0.1"], group_id="g")
    messages.discard(old.pk)
    new = database.enqueue("jobs", group_id="g")
    wait_postponed(database, messages, new)

    getattr(worker, end)()
    worker.exit_code()
    database.start("--queues=jobs")

    database.wait_gone(new)
    assert database.handled() == [new.pk]


def test_killed_child_ends_its_cancellation_lease(
    database, messages, start_stubborn, set_constants
):
    set_constants(dict.fromkeys(GRACES, 100))
    _, old = start_stubborn(POOLS["processes"], group_id="g")
    new = database.enqueue("jobs", group_id="g")

    messages.discard(old.pk)

    database.wait_gone(new)
    assert database.handled() == [new.pk]


@pytest.mark.exhaustive
@pytest.mark.parametrize("kind", KINDS)
def test_burst_runs_the_follower_of_its_discarded_call(database, messages, start_stubborn, kind):
    of_queue, options = KINDS[kind]
    worker, old = start_stubborn(["--threads=3", "--burst"], of_queue=of_queue, **options)
    messages.discard(old.pk)
    new = database.enqueue("jobs", **options)
    wait_postponed(database, messages, new)

    database.go_on()

    assert worker.ended_well()
    assert database.handled() == [old.pk, new.pk]


@pytest.mark.postgresql_only("on SQLite, the discard waits for an atomic handler")
@pytest.mark.parametrize(
    "pool", ["threads", pytest.param("processes", marks=pytest.mark.exhaustive)]
)
def test_cancellation_lease_of_an_atomic_handler_ends_with_its_rollback(database, messages, pool):
    database.queue("atomic", lock_duration=HOUR)
    steps = {"insists_on": database.file("go-on")}
    old = database.enqueue("atomic", steps, group_id="g")
    database.start(*POOLS[pool])
    database.wait_started()
    messages.discard(old.pk)
    new = database.enqueue("atomic", group_id="g")
    wait_postponed(database, messages, new)

    database.go_on()

    database.wait_gone(new)
    assert database.handled() == [new.pk]
