"""Work that a limit or a pause holds back is never a lack of workers, and hides none."""

import pytest
from django.db import connection

from django_mqlite import Retry, enqueue, enqueue_many, timing
from django_mqlite.checks.doctor import diagnose
from django_mqlite.handlers.retries import outcome_of
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.health import find_problems, health, lasting_problems
from django_mqlite.monitoring.store.health import health_store
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.limits.pauses import end_pauses
from django_mqlite.queue.upkeep.sweeps import expire
from django_mqlite.queue.workers import register
from django_mqlite.schedules.dispatcher import Dispatcher
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import QUEUES, text_of
from tests.integration.mqlite_command.calls import failed, mqlite
from tests.support.operations import activate, claim_as_worker, claim_ids, claim_one, record

# ruff: noqa: F811 - the fixtures above

pytestmark = pytest.mark.rule("29.4")

each_scope = pytest.mark.parametrize("scope", [{}, {"key": "ann"}, {"group": "books"}], ids=str)
with_and_without_worker = pytest.mark.parametrize("slots", [0, 4])
NAMES = {"limit_key": "ann", "group_id": "books"}


@pytest.fixture(autouse=True)
def jobs(db, clock, make_queue):
    return make_queue("jobs", lock_duration=36_000, max_attempts=100)


def findings(slots=0, **facts):
    """Return the codes; those of problems are in capitals."""
    if slots:
        register("default", record(slots=slots, **facts))
    found = health("default").findings
    return [f.details.code.upper() if f.is_problem else f.details.code for f in found]


def poll(limit=1):
    """Do what a worker does in one round, and return its claims."""
    end_pauses("default", limit=100)
    activate()
    return claim_as_worker("jobs", limit)


def request_pause(message, scope="queue", delay=30, counts=False):
    error = Retry(delay=delay, counts=counts, pause=scope)
    settle_message("default", message, outcome_of(error), error=error)


# Pauses


@each_scope
@with_and_without_worker
@pytest.mark.parametrize("delay", [0, 10])
@pytest.mark.parametrize("end", ["time", "resume"])
def test_paused_work_is_late_only_after_its_pause(jobs, clock, scope, slots, delay, end):
    enqueue_many("jobs", range(3), delay=delay, **NAMES)
    jobs.pause(**scope, until=7_200 if end == "time" else 9_000)
    clock.advance(7_199)
    assert not slots or poll() == []
    assert findings(slots) == []

    clock.advance(1)
    if end == "resume":
        jobs.resume(**scope)
    clock.advance(60)
    assert findings(slots) == ([] if slots else ["no_worker"])

    clock.advance(1)
    assert findings(slots) == ["LATE" if slots else "UNSERVED"]
    assert not Queue.objects.stats_of("jobs").paused


@pytest.mark.parametrize("scope", [{"key": "ann"}, {"group": "books"}], ids=str)
@pytest.mark.parametrize("is_tracked", [False, True])
@pytest.mark.parametrize("delay", [0, 1])
def test_paused_work_hides_no_lack_of_workers(jobs, clock, scope, is_tracked, delay):
    enqueue_many("jobs", range(3), **NAMES)
    jobs.pause(**scope, until="1d")
    assert not is_tracked or poll() == []
    clock.advance(7_200)
    enqueue("jobs", None, limit_key="bob" if "key" in scope else "ann", delay=delay)
    due_at = timing.now_ms() + delay * 1_000

    clock.advance(62)

    stats = Queue.objects.stats_of("jobs")
    assert (stats.held_by_keys, stats.blocked, stats.due_since_ms) == (1, 2, due_at)
    assert findings() == ["UNSERVED"]


def test_paused_group_of_a_strict_queue_is_held(make_queue, clock):
    queue = make_queue("strict", ordering_mode="strict_fifo")
    enqueue("strict", None, group_id="books")
    enqueue("strict", None)
    queue.pause(group="books", until="1d")

    clock.advance(7_200)

    assert findings() == []


@pytest.mark.parametrize("scope", [{"key": "ann"}, {"group": "books"}], ids=str)
@pytest.mark.parametrize("head", ["retried", "deferred", "running"])
def test_calls_behind_a_paused_head_are_not_stuck(jobs, clock, scope, head):
    enqueue_many("jobs", range(2), **NAMES)
    (first,) = poll()
    {"retried": lambda: first.abandon(delay=86_400), "deferred": first.defer}.get(head, list)()
    clock.advance(7_200)
    assert findings(4) == ["STUCK"]

    jobs.pause(**scope, until="1h")
    assert findings(4) == []

    jobs.resume(**scope)
    assert findings(4) == []
    clock.advance(61)
    assert [code.lower() for code in findings(4)] == ["stuck"]


@pytest.mark.parametrize("scope", [{"key": "ann"}, {"group": "books"}], ids=str)
def test_calls_that_expire_in_a_pause_need_no_worker(jobs, clock, scope):
    jobs.pause(**scope, until="1h")
    enqueue_many("jobs", range(60), ttl=10, **NAMES)
    clock.advance(11)
    expire("default", limit=100)

    for _paused in (True, False):
        clock.advance(3_000)
        assert findings(4) == []


@each_scope
@pytest.mark.parametrize("delay", [0, 1])
def test_pause_without_an_end_becomes_a_warning(jobs, clock, viewer, scope, delay):
    jobs.pause(**scope, reason="unpaid")
    clock.advance(7_200)
    assert findings() == []

    enqueue("jobs", None, delay=delay, **NAMES)
    clock.advance(900 + delay)
    assert findings() == []

    clock.advance(1)
    assert findings() == ["paused"]
    assert find_problems("default") == lasting_problems("default", loaded_at=0) == []
    text = mqlite("health")
    assert text.startswith("healthy, with warnings\nWARNING: Queue jobs ")
    assert "paused without an end" in text
    assert not any(word in text for word in ("ann", "books", "unpaid"))
    diagnosis = diagnose("default", thorough=False)
    assert [f.level for f in diagnosis.findings if f.id == "paused"] == ["warning"]
    assert "paused without an end" in text_of(viewer.get(QUEUES))

    jobs.pause(**scope, until="1d")
    assert findings() == []


@each_scope
def test_warning_counts_from_the_pause_with_the_age_of_the_queue(jobs, clock, settings, scope):
    settings.MQLITE = {"QUEUES": {"jobs": {"health_max_age": "2h"}}}
    enqueue("jobs", None, **NAMES)
    clock.advance(9_000)
    jobs.pause(**scope)
    clock.advance(7_200)
    assert findings() == []

    clock.advance(1)

    assert findings() == ["paused"]


@pytest.mark.parametrize("counts", [False, True])
def test_queue_that_its_calls_keep_pausing_becomes_a_problem(clock, counts):
    enqueue_many("jobs", range(5))
    for _ in range(32):
        (message,) = poll()
        clock.advance(5)
        during_attempt = findings(4)
        request_pause(message, delay=25, counts=counts)
        during_pause = findings(4)
        clock.advance(25)
    request_pause(poll()[0])

    assert findings(4) == ["TASK_FAILS"]
    assert during_attempt == during_pause == ["TASK_FAILS"]
    assert "keeps pausing queue jobs: nothing has succeeded for 1" in failed("health")
    assert findings(4, succeeded_at={"jobs": timing.now_ms() - 40_000}) == []


def test_one_long_requested_pause_is_healthy(clock):
    enqueue_many("jobs", range(9))
    for message in poll(4):
        request_pause(message, delay=36_000)

    clock.advance(35_000)
    assert findings(4) == []

    clock.advance(1_000)
    assert len(poll(2)) == 2
    assert findings(4) == []


def test_key_that_its_call_keeps_pausing_is_a_warning(clock):
    enqueue_many("jobs", range(5), limit_key="ann")
    seen = []
    for _ in range(4):
        request_pause(poll()[0], "key", delay=400)
        seen.append(findings(4))
        clock.advance(400)

    assert seen == [[], [], [], ["paused"]]


# Rates


def limit(option, rate):
    if option.startswith("own_"):
        Queue.objects.configure_key("jobs", "ann", **{option.removeprefix("own_"): rate})
    else:
        Queue.objects.configure("jobs", **{option: rate})


each_option = pytest.mark.parametrize(
    "option",
    ["rate", "cost_rate", "rate_per_key", "cost_rate_per_key", "own_rate", "own_cost_rate"],
)


@each_option
@with_and_without_worker
@pytest.mark.parametrize("options", [{}, {"group_id": "books"}, {"delay": 5}], ids=str)
def test_work_behind_a_used_up_rate_needs_no_worker(clock, option, slots, options):
    limit(option, "10/d" if "cost" in option else "1/d")
    enqueue("jobs", None, limit_key="ann", cost=7)
    claim_one("jobs").complete()
    enqueue_many("jobs", range(3), limit_key="ann", cost=7, **options)
    clock.advance(5)
    assert not slots or poll() == []

    clock.advance(86_000)
    assert findings(slots) == []

    clock.advance(500)
    assert findings(slots) == ["LATE" if slots else "UNSERVED"]


@pytest.mark.parametrize("is_tracked", [False, True])
def test_cost_rate_of_a_queue_that_takes_turns_needs_no_worker(jobs, clock, is_tracked):
    limit("cost_rate", "10/d")
    if is_tracked:
        jobs.pause(key="bob", until="1d")
    enqueue_many("jobs", range(3), limit_key="ann", cost=7)
    claim_one("jobs").complete()
    jobs.pause(key="bob", until="1d")

    clock.advance(7_200)

    assert findings() == []


def work(clock, *, seconds, rounds):
    """Run calls of that length in one slot; yield the findings at their starts and ends."""
    for _ in range(rounds):
        if not (messages := poll()):
            clock.advance(_next_start() / 1_000)
            continue
        yield findings(1)
        clock.advance(seconds)
        yield findings(1)
        messages[0].complete()


def _next_start():
    limits, key = Queue.objects.stats_of("jobs").limits, Queue.objects.key_state("jobs", "ann")
    return max(limits.rates_open_at, key.quota.opens_at(1)) - timing.now_ms()


@each_option
@pytest.mark.parametrize(
    ("rate", "seconds"), [("6/h", 20), ("12/d", 5), ("12/min", 1), ("8/5min", 3), ("9/s, 6/h", 9)]
)
def test_bursts_of_a_rate_are_not_a_backlog(clock, option, rate, seconds):
    limit(option, rate)
    enqueue_many("jobs", range(100), limit_key="ann")

    assert not any(work(clock, seconds=seconds, rounds=30))


def test_burst_after_a_trickle_is_not_a_backlog(clock):
    limit("rate", "20/d")
    enqueue_many("jobs", range(16))
    Message.objects.complete_many(poll(16))
    enqueue_many("jobs", range(50))
    for _ in range(4):
        clock.advance(19_000)
        poll()[0].complete()
    clock.advance(_next_start() / 1_000)

    assert not any(work(clock, seconds=5, rounds=16))


@pytest.mark.parametrize("option", ["rate", "cost_rate", "own_rate"])
@pytest.mark.parametrize("rate", ["100/min", "1000/h", "20000/d"])
def test_workers_far_below_a_rate_are_too_few(clock, option, rate):
    limit(option, rate)
    enqueue_many("jobs", range(100), limit_key="ann")
    for _ in range(40):
        (message,) = poll()
        clock.advance(25)
        message.complete()

    assert list(work(clock, seconds=25, rounds=2)) == [["LATE"]] * 4


def test_cost_rate_sets_the_pace_below_the_rate(clock):
    Queue.objects.configure("jobs", rate="50/s", cost_rate="100/s")
    enqueue_many("jobs", range(200), cost=60)
    clock.advance(900)
    for _ in range(70):
        poll()[0].complete()
        clock.advance(1)

    poll()

    assert findings(1) == []
    assert health("default").busy_queues == ()


def test_advice_for_work_that_expires_behind_a_rate_names_the_rate(clock):
    limit("rate", "1/d")
    enqueue_many("jobs", range(60), ttl=10)
    poll()[0].complete()
    clock.advance(11)
    expire("default", limit=100)
    clock.advance(61)
    register("default", record())

    (problem,) = find_problems("default")

    assert problem.advice.startswith("Its rate holds the work back")


@pytest.mark.parametrize("hold", ["queue", "key", "group", "rate", "own_rate", "another key"])
def test_ticks_that_expire_while_they_are_held_are_not_missed(jobs, clock, settings, hold):
    settings.MQLITE = {"SCHEDULES": {"ping": {"every": 60, "queue": "jobs", "ttl": 10, **NAMES}}}
    scopes = {"queue": {}, "key": {"key": "ann"}, "group": {"group": "books"}}
    if "rate" in hold:
        limit(hold, "1/d")
        enqueue("jobs", None, limit_key="ann")
        poll()[0].complete()
    else:
        jobs.pause(**scopes.get(hold, {"key": "bob"}), until=1_500)
    dispatcher = Dispatcher.of_project("default")
    for _ in range(25):
        dispatcher.poll()
        clock.advance(60)
        expire("default", limit=10)

    assert findings(4) == (["SKIPPING"] if hold == "another key" else [])


def test_calls_above_a_lowered_cost_rate_are_faults(clock):
    enqueue_many("jobs", range(3), cost=80)
    limit("cost_rate", "50/min")
    claim_ids("jobs")
    clock.advance(61)
    register("default", record())

    (problem,) = find_problems("default")

    assert ("with CostTooHigh" in problem.text, "cost rate" in problem.advice) == (True, True)
    faults = health_store(connection).faults(since=0, until=timing.now_ms())
    assert faults == [("jobs", None, "CostTooHigh", 3, 3)]
