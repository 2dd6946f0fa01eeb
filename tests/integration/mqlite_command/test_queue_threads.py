"""`runworker --queues mail:2,default:6`: its options, its claims, and what commands report."""

import asyncio
import logging
import shlex
import threading
from collections import Counter
from contextlib import closing

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from django_mqlite import enqueue, enqueue_many, handlers
from django_mqlite.checks import postgresql
from django_mqlite.handlers import Handler
from django_mqlite.models import Message, Queue
from django_mqlite.queue.workers import register, registered_workers
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.worker.claiming.consumer import Consumer
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.processes import launch
from django_mqlite.worker.shutdown import Shutdown
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.integration.worker.claiming.test_consumer import FakePool
from tests.support.operations import record
from tests.support.statements import writes_of
from tests.support.waiting import PATIENCE, wait_until

from .calls import answer, mqlite

QUEUES = ("jobs", "mail-a", "mail-b", "more")

in_process = pytest.mark.django_db(transaction=True)


@pytest.fixture
def serve(monkeypatch, make_queue):
    """Create the queues; return a function that gives all of them a handler."""
    for queue in QUEUES:
        make_queue(queue)

    def serve(function=print):
        by_queue = {queue: Handler(queue=queue, function=function) for queue in QUEUES}
        monkeypatch.setattr(handlers, "_handlers", by_queue)

    return serve


@pytest.fixture
def options_of(serve, monkeypatch):
    """Return the options with which the command starts a worker."""
    serve()
    started = []
    monkeypatch.setattr(launch, "run_worker", lambda options, *_, **__: started.append(options))

    def options_of(arguments="", **options):
        call_command("runworker", *shlex.split(arguments), **{"skip_checks": True, **options})
        return started.pop()

    return options_of


# Options

THREADS = {
    "--queues=jobs,more,jobs": (8, {}),
    "--queues=jobs:2,more:9": (11, {"jobs": 2, "more": 9}),
    "--queues=jobs:2 --queues='more : 1' --threads=3": (3, {"jobs": 2, "more": 1}),
    "--queues=jobs:2,more": (8, {"jobs": 2}),
    "--queues=jobs:2,* --threads=3": (3, {"jobs": 2}),
    "--queues=mail-*:2": (4, {"mail-a": 2, "mail-b": 2}),
    "--queues=mail-*:2,mail-b:5": (7, {"mail-a": 2, "mail-b": 5}),
    "--queues=mail-*:2,mail-b": (8, {"mail-a": 2}),
    "--queues=mail-*:2,*:1 --exclude=more,mail-b": (3, {"mail-a": 2, "jobs": 1}),
}


@in_process
def test_numbers_in_queues_are_part_of_the_threads(options_of):
    workers = {arguments: options_of(arguments) for arguments in THREADS}

    assert {key: (w.threads, w.queue_threads) for key, w in workers.items()} == THREADS
    assert options_of(queues=["jobs:2", "more:1"]).queue_threads == {"jobs": 2, "more": 1}


@in_process
def test_declared_queue_without_a_known_task_gets_threads(options_of, settings, monkeypatch):
    settings.MQLITE = {"QUEUES": {"mail-c": {}}}
    monkeypatch.setattr("django_mqlite.extensions.tasks.required_queues", lambda: {"jobs"})

    worker = options_of("--queues=mail-*:2")

    assert worker.dormant_queues == ("mail-c",)
    assert (worker.threads, worker.queue_threads.get("mail-c")) == (6, 2)
    with pytest.raises(CommandError, match="leaves none for queue 'mail-c'"):
        options_of("--queues=mail-a:4,mail-b:4,* --exclude=jobs,more")


REFUSED = {
    **dict.fromkeys(
        [f"--queues=jobs:{n}" for n in ("0", "-1", "1001", "9" * 5_000, "", "2x", "1.5", "1:2")],
        "use NAME, or NAME:THREADS with a whole number from 1 to 1000",
    ),
    "--queues=:2": "Invalid queue ':2' in --queues",
    "--queues=jobs:2,jobs:2": "has 'jobs' twice",
    "--queues=jobs:2,jobs": "has 'jobs' twice",
    "--queues=jobs --queues=jobs:3": "has 'jobs' twice",
    "--queues=jbos:2": "Did you mean 'jobs'",
    "--queues=jobs:2,more:6 --threads=4": "add up to 8 threads, but --threads is 4",
    "--queues=jobs:2,more:6 --threads=9": "add up to 8 threads, but --threads is 9",
    "--queues=jobs:2,more --threads=2": "--threads 2 leaves none for queue 'more'",
    "--queues=jobs:8,more": "set --threads to more than 8",
    "--queues=mail-*:501": "add up to 1,002 threads, and a process has at most 1,000",
    "--queues=jobs:1000,more": "a process has at most 1,000",
}


@in_process
def test_invalid_numbers_are_refused_with_the_cure(options_of):
    for arguments, expected in REFUSED.items():
        with pytest.raises(CommandError, match=expected):
            options_of(arguments)


@in_process
def test_pool_check_counts_the_threads_of_all_queues(options_of, monkeypatch, capsys):
    monkeypatch.setattr(postgresql, "_pool_size", lambda settings: 8)

    options_of("--queues=mail-*:3,jobs:4", skip_checks=False)

    assert "has 8 connections, and a worker runs 10 tasks" in capsys.readouterr().err


# Claims


@pytest.fixture
def start(serve):
    """Return a consumer of all queues that has claimed what it can, and its pool."""
    with closing(Wakeup("default")) as wakeup:

        def start(threads, queue_threads, **options):
            pool = FakePool(threads)
            options = WorkerOptions(
                using="default",
                queues=QUEUES,
                threads=threads,
                queue_threads=queue_threads,
                **options,
            )
            consumer = Consumer(options, {}, pool=pool, wakeup=wakeup, shutdown=Shutdown())
            settle_down(consumer)
            return consumer, pool

        yield start


def settle_down(consumer):
    assert any(consumer.poll() > 0 for _ in range(5)), "the worker spins"


def running(pool):
    return Counter(message.queue for message in pool.running)


@in_process
@pytest.mark.parametrize(
    ("waiting", "options", "claimed"),
    [
        (QUEUES, {}, {"jobs": 2, "mail-a": 3, "more": 1}),
        (["jobs"], {}, {"jobs": 2}),
        (["mail-b"], {}, {"mail-b": 3}),
        (QUEUES, {"max_messages": 3}, {"jobs": 2, "mail-a": 1}),
    ],
)
def test_queue_is_claimed_only_for_its_free_threads(start, waiting, options, claimed):
    for queue in waiting:
        enqueue_many(queue, range(7))

    _, pool = start(6, {"jobs": 2, "more": 1}, **options)

    assert running(pool) == claimed
    assert Message.objects.filter(state="locked").count() == sum(claimed.values())


@in_process
def test_queues_without_a_number_share_their_threads(start):
    enqueue("mail-a", None)
    enqueue_many("mail-b", range(7))

    _, pool = start(6, {"jobs": 2, "more": 1})

    assert running(pool) == {"mail-a": 1, "mail-b": 2}


@in_process
def test_full_queue_is_not_polled_and_delays_no_other(start):
    enqueue_many("jobs", range(7))
    Queue.objects.configure("jobs", rate=(3, 36_000))
    consumer, pool = start(6, {"jobs": 3, "more": 1})
    enqueue("more", None)
    pool.end(pool.running[0])
    settle_down(consumer)
    assert running(pool) == {"jobs": 2, "more": 1}  # the rate also applies

    enqueue_many("more", range(3))
    with CaptureQueriesContext(connection) as queries:
        consumer._queues.expect_messages()  # as after a commit of another connection
        settle_down(consumer)

    assert writes_of(queries) == []
    assert running(pool) == {"jobs": 2, "more": 1}


@in_process
@pytest.mark.parametrize("queue", ["jobs", "mail-a", "more"])
def test_freed_thread_gets_a_message_in_the_transaction_that_settles(start, queue):
    for name in QUEUES:
        enqueue_many(name, range(3))
    consumer, pool = start(4, {"jobs": 1, "mail-b": 1, "more": 1})
    before = running(pool)
    (ended,) = [message for message in pool.running if message.queue == queue]

    pool.end(ended)
    consumer.poll()

    assert ended not in pool.running
    assert running(pool) == before


@in_process
def test_backlog_of_the_first_queue_does_not_delay_the_others(start):
    enqueue_many("jobs", range(3))
    enqueue_many("more", range(2))
    consumer, pool = start(2, {"jobs": 1})
    first, other = pool.running
    pool.end(first)
    consumer.poll()  # the first queue alone fills the pool

    pool.end(other)
    consumer.poll()

    assert running(pool) == {"jobs": 1, "more": 1}


@in_process
def test_skipped_queue_is_claimed_when_its_thread_is_free(start):
    first, second = enqueue("jobs", None), enqueue("jobs", None)
    consumer, pool = start(4, {"jobs": 1})
    assert pool.running_ids == [first.pk]

    pool.end(pool.running[0])
    consumer.poll()

    assert pool.running_ids == [second.pk]


@in_process
@pytest.mark.parametrize("is_async", [False, True])
def test_burst_drains_a_quick_queue_beside_a_blocked_one(serve, caplog, is_async):
    handled, leases, drained = [], [], threading.Event()

    def handle(message):
        if message.queue == "jobs":
            assert drained.wait(PATIENCE)
        elif message.data == 5:
            leases.append(Message.objects.filter(queue="jobs", state="locked").count())
            connection.close()
            drained.set()
        handled.append(message.queue)

    async def handle_async(message):
        await asyncio.to_thread(handle, message)

    serve(handle_async if is_async else handle)
    for queue in ("jobs", "more"):
        enqueue_many(queue, range(6))

    with caplog.at_level(logging.INFO, "django_mqlite.worker"):
        call_command("runworker", "--burst", "--queues=jobs:2,more:1", "--skip-checks")

    assert leases == [2]
    assert handled[:5] == ["more"] * 5
    assert Counter(handled) == {"jobs": 6, "more": 6}
    assert "serves jobs:2, more:1" in caplog.text


def test_each_process_has_the_threads_and_finishes_them_at_shutdown(database):
    slow = [database.enqueue_waiting("jobs") for _ in range(4)]
    worker = database.start("--queues=jobs:1,noop:2", "--processes=2").wait_ready(2)

    def states():
        return sorted(map(database.state, slow))

    wait_until(lambda: states().count("locked") >= 2, "both processes to claim")
    database.wait_gone(*[database.enqueue("noop") for _ in range(5)])
    assert states() == ["active", "active", "locked", "locked"]
    worker.terminate()
    worker.wait_said("starting no new work; waiting for 2 running attempts")
    database.go_on()

    assert worker.ended_well()
    assert states() == ["active", "active", "gone", "gone"]


# Reports


@pytest.fixture
def registered(serve):
    """A worker `--queues jobs:2,mail-*,more:1 --threads 6` with 2 + 1 + 1 running messages."""
    options = WorkerOptions(
        using="default", queues=QUEUES, threads=6, queue_threads={"jobs": 2, "more": 1}, name="w1"
    )
    WorkerEntry(options).refresh(in_flight=4)
    for queue, limit in (("jobs", 2), ("mail-a", 1), ("more", 1)):
        enqueue_many(queue, range(limit))
        Message.objects.claim(queue, limit=limit, worker="w1")


@in_process
def test_prefetch_is_logged_and_listed(serve, caplog):
    serve(lambda message: None)
    with caplog.at_level(logging.INFO, "django_mqlite.worker"):
        call_command("runworker", "--burst", "--queues=jobs", "--prefetch=7", "--skip-checks")
    WorkerEntry(WorkerOptions(using="default", queues=QUEUES, prefetch=7)).refresh(in_flight=0)

    assert "runs with --prefetch 7" in caplog.text
    assert answer("workers")["workers"][0]["prefetch"] == 7
    assert "prefetch" in mqlite("workers")


@in_process
@pytest.mark.usefixtures("registered")
def test_worker_is_listed_with_the_threads_of_its_queues(admin_client):
    (worker,) = answer("workers")["workers"]
    page = admin_client.get(reverse("admin:django_mqlite_queue_changelist"))

    assert (worker["slots"], worker["queue_slots"]) == (6, {"jobs": 2, "more": 1})
    assert worker["queues"] == list(QUEUES)
    assert "jobs:2, mail-a, mail-b, more:1" in mqlite("workers")
    assert "jobs:2, mail-a, mail-b, more:1" in page.content.decode()


@in_process
@pytest.mark.usefixtures("registered")
def test_overview_and_why_count_only_the_slots_of_the_queue():
    register("default", record("w2", ("more",), slots=4))
    waiting = {queue: enqueue(queue, None).pk for queue in QUEUES}

    slots = {row.stats.queue: (row.busy, row.slots) for row in Queue.objects.overview()}
    why = {queue: Message.objects.explain(id) for queue, id in waiting.items()}

    expected = {"jobs": (2, 2), "mail-a": (1, 3), "mail-b": (1, 3), "more": (1, 5)}
    assert {queue: slots[queue] for queue in QUEUES} == expected
    assert [(reason.code, reason.facts["slots"]) for reason in why.values()] == [
        ("no_free_slot", 2),
        ("claimable", 3),
        ("claimable", 3),
        ("claimable", 5),
    ]


@in_process
@pytest.mark.parametrize("damaged", [["jobs"], {"jobs": "2"}], ids=str)
def test_record_with_damaged_slots_is_ignored(damaged):
    register("default", record(queue_slots=damaged))

    assert registered_workers("default") == []
