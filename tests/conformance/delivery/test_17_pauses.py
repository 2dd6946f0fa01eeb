"""17.13 A pause has a scope, and may have an end and a reason."""

from datetime import UTC, date, datetime, timedelta

import pytest
from django.db import connection, transaction

from django_mqlite import Draft, Retry, enqueue, enqueue_many
from django_mqlite.handlers.retries import outcome_of
from django_mqlite.limits import Pause
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import claimable, claimable_limits
from django_mqlite.queue.delivery.claim_rows import ClaimOptions, claim_rows
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.limits.pauses import MAX_ENDED
from django_mqlite.queue.limits.turns import queues_waiting_for_keys
from django_mqlite.queue.upkeep.next_events import next_event_in
from django_mqlite.store.turns import common
from django_mqlite.worker.upkeep.reaper import run_all
from tests.support.operations import activate, claim_ids, claim_one, deferred
from tests.support.tables import all_rows

pytestmark = [pytest.mark.django_db, pytest.mark.rule("17.13"), pytest.mark.usefixtures("clock")]

each_scope = pytest.mark.parametrize("scope", [{}, {"key": "a"}, {"group": "g"}], ids=str)
each_queue = pytest.mark.parametrize(
    "options", [{}, {"fair": True}, {"max_in_flight_per_key": 9}, {"rate_per_key": "9/s"}], ids=str
)


def jobs():
    return Queue.objects.get(name="jobs")


def request(message, **options):
    assert settle_message("default", message, outcome_of(Retry(**options)))


@pytest.mark.rule("17.12")
@each_queue
@pytest.mark.parametrize("scope", [{"key": "a"}, {"group": "g"}], ids=str)
@pytest.mark.parametrize("is_paused_first", [False, True])
def test_workers_do_not_wait_for_the_cost_of_a_paused_call(
    make_queue, options, scope, is_paused_first
):
    make_queue("jobs", cost_rate="10/h", **options)
    enqueue("jobs", None, cost=5)
    claim_one("jobs").complete()
    jobs().pause(**(scope if is_paused_first else {"key": "other"}))
    enqueue("jobs", None, cost=10, limit_key="a", group_id="g")
    run_all("default")  # on PostgreSQL, the head of a group gets its turn only now
    cheap = enqueue("jobs", None, limit_key="b")

    jobs().pause(**scope)

    assert claimable("default") == {"jobs"}
    assert claim_ids("jobs") == [cheap.pk]
    assert claimable("default") == set()


@each_queue
def test_paused_key_holds_only_its_own_messages(make_queue, options):
    make_queue("jobs", **options)
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in ("a", "b", "a", None)])

    assert jobs().pause(key="a")
    enqueue("jobs", None, limit_key="a")

    assert sorted(claim_ids("jobs")) == [2, 4]
    assert (claimable("default"), jobs().paused) == (set(), False)
    assert jobs().resume(key="a")
    assert claim_ids("jobs") == [1, 3, 5]


@each_queue
@pytest.mark.parametrize("key", [None, "a"])
def test_paused_group_holds_no_other_group_of_its_key(make_queue, options, key):
    make_queue("jobs", **options)
    enqueue_many("jobs", [Draft(None, group_id=group) for group in "ggh"], limit_key=key)

    jobs().pause(group="g")

    assert claim_ids("jobs") == [3]
    assert claimable("default") == set()
    jobs().resume(group="g")
    claim_one("jobs").complete()
    assert claim_ids("jobs") == [2]


def test_paused_group_keeps_the_order_of_a_strict_queue(make_queue):
    make_queue("jobs", ordering_mode="strict_fifo")
    enqueue_many("jobs", [Draft(None, group_id=group) for group in "hgh"])
    jobs().pause(group="g")
    claim_one("jobs").complete()

    assert claim_ids("jobs") == []
    jobs().resume(group="g")
    assert claim_ids("jobs") == [2]


@each_scope
def test_pause_holds_delayed_retried_and_deferred_messages(queue, clock, scope):
    aside = deferred("jobs", limit_key="a", group_id="g")
    jobs().pause(**scope)
    assert Message.objects.claim_deferred("jobs", [aside.pk]) == []
    jobs().resume(**scope)
    (running,) = Message.objects.claim_deferred("jobs", [aside.pk])
    delayed = enqueue("jobs", None, limit_key="a", group_id="g", delay=5)

    jobs().pause(**scope)
    running.abandon(delay=1)
    clock.advance(60)
    run_all("default")

    assert claim_ids("jobs") == Message.objects.claim_and_delete("jobs") == []
    assert Message.objects.get(pk=delayed.pk).visible_at == delayed.visible_at
    jobs().resume(**scope)
    assert claim_ids("jobs") == [running.pk]


@each_scope
@pytest.mark.parametrize("is_swept", [False, True])
def test_pause_ends_at_its_time(queue, clock, scope, is_swept):
    enqueue("jobs", None, limit_key="a", group_id="g")
    jobs().pause(until="10m", reason="unpaid", **scope)
    assert jobs().pauses() == [Pause(clock.ms, clock.ms + 600_000, "unpaid", **scope)]
    assert next_event_in("default") == 600

    clock.advance(599.999)
    assert claim_ids("jobs") == []
    clock.advance(0.001)
    if is_swept:
        run_all("default")
        assert claimable("default") == {"jobs"}

    assert (jobs().pauses(), jobs().paused) == ([], False)
    assert claim_ids("jobs") == [1]
    assert not Queue.objects.limits("jobs").is_set


@each_scope
def test_second_pause_replaces_the_end_and_keeps_the_reason(queue, clock, scope):
    enqueue("jobs", None, limit_key="a", group_id="g")
    jobs().pause(until=60, reason="unpaid", **scope)
    since = clock.ms
    clock.advance(1)

    assert [jobs().pause(**scope), jobs().pause(**scope)] == [True, False]

    clock.advance(3_600)
    run_all("default")
    assert claim_ids("jobs") == []
    assert jobs().pauses() == [Pause(since, None, "unpaid", **scope)]
    assert [jobs().resume(**scope), jobs().resume(**scope)] == [True, False]


def test_scopes_are_resumed_separately(queue):
    enqueue("jobs", None, limit_key="a", group_id="a")
    scopes = [{}, {"key": "a"}, {"group": "a"}]
    for scope in scopes:
        jobs().pause(**scope)

    for scope in scopes:
        assert claim_ids("jobs") == []
        jobs().resume(**scope)

    assert claim_ids("jobs") == [1]


@each_scope
def test_pause_survives_a_change_of_the_queue_but_not_a_rollback(queue, scope):
    enqueue("jobs", None, limit_key="a", group_id="g")
    jobs().pause(**scope)

    Queue.objects.configure("jobs", fair=True)
    Queue.objects.configure("jobs", fair=False)
    with transaction.atomic():
        jobs().resume(**scope)
        transaction.set_rollback(True)

    assert claim_ids("jobs") == []


def test_claim_reaches_old_messages_behind_a_paused_backlog(queue, monkeypatch):
    monkeypatch.setattr(common, "BATCH_BYTES", 200)
    enqueue_many("jobs", range(300), limit_key="a")
    last = enqueue("jobs", None, limit_key="b")

    jobs().pause(key="a")

    assert claim_one("jobs") == last
    jobs().resume(key="a")
    assert claim_ids("jobs", 3) == [1, 2, 3]


def test_first_pause_lets_no_new_message_overtake(queue):
    enqueue_many("jobs", range(150), limit_key="b")
    enqueue_many("jobs", range(2), limit_key="c")

    jobs().pause(key="a")
    enqueue("jobs", None, limit_key="c")

    claimed = Message.objects.claim("jobs", limit=999)
    assert [message.pk for message in claimed if message.limit_key == "c"] == [151, 152, 153]


def test_short_backlog_needs_no_claim_to_be_paused(make_queue, monkeypatch):
    monkeypatch.setattr(common, "BACKFILL_ROWS", 5)
    make_queue("jobs", rate="1/d")
    make_queue("other")
    enqueue_many("jobs", range(2), limit_key="a")
    enqueue_many("other", range(20))
    claim_one("jobs").complete()

    jobs().pause(key="a")

    assert list(claimable_limits("default")) == ["other"]


def test_paused_group_does_not_reserve_the_rate_of_its_key(make_queue):
    make_queue("jobs", cost_rate_per_key="100/d")
    drafts = [Draft(1, cost=50), Draft(2, cost=90, group_id="g"), Draft(3, group_id="h")]
    enqueue_many("jobs", drafts, limit_key="a")
    assert claim_ids("jobs") == [1]

    jobs().pause(group="g")

    assert claim_ids("jobs") == [3]


def test_one_transaction_ends_a_bounded_number_of_pauses(queue, clock):
    keys = [f"{number:03}" for number in range(MAX_ENDED + 1)]
    for key in keys:
        queue.pause(key=key, until=60)
    message = enqueue("jobs", None, limit_key=keys[-1])
    clock.advance(60)

    first = claim_rows(connection, "jobs", ClaimOptions(), now=clock.ms)

    assert (first.rows, first.is_cut_short) == ([], True)
    assert claim_ids("jobs") == [message.pk]


def test_burst_does_not_wait_for_a_paused_key(make_queue):
    make_queue("jobs", rate_per_key="1/h")
    enqueue_many("jobs", range(3), limit_key="a")
    claim_one("jobs").complete()
    assert claim_ids("jobs") == []
    assert queues_waiting_for_keys("default") == ["jobs"]

    jobs().pause(key="a")
    enqueue("jobs", None)
    claim_one("jobs")

    assert queues_waiting_for_keys("default") == []


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"key": "a", "group": "g"}, ValueError),
        ({"key": ""}, ValueError),
        ({"key": 7}, TypeError),
        ({"until": 0}, ValueError),
        ({"until": "soon"}, ValueError),
        ({"until": datetime(2001, 1, 1, tzinfo=UTC)}, ValueError),
        ({"reason": "x" * 201}, ValueError),
    ],
    ids=lambda value: str(value)[:30],
)
def test_invalid_pause_changes_nothing(queue, options, error):
    before = all_rows()

    with pytest.raises(error):
        jobs().pause(**options)

    assert all_rows() == before


def test_date_is_refused_with_what_is_valid(queue):
    with pytest.raises(TypeError, match="until must be a datetime or a duration, not datetime"):
        jobs().pause(until=date(2999, 1, 1))


def test_instance_has_the_end_of_its_pause(queue, clock):
    instance, until = jobs(), clock.now + timedelta(hours=1)

    instance.pause(until=until)

    assert (instance.paused, instance.paused_until) == (True, until) == (True, jobs().paused_until)


@pytest.mark.rule("17.14")
@pytest.mark.parametrize(("pause", "others"), [("queue", []), ("key", [3])])
def test_retry_pauses_its_neighbors_until_it_is_due(queue, clock, pause, others):
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in "aab"])

    request(claim_one("jobs"), delay=30, counts=False, pause=pause)

    clock.advance(29.999)
    assert claim_ids("jobs") == others
    assert [pause.requested_by for pause in jobs().pauses()] == [1]
    clock.advance(0.001)
    activate()
    assert claim_ids("jobs")[:2] == [1, 2]


@pytest.mark.rule("17.14")
@pytest.mark.parametrize("attempts", [1, 2])
def test_retry_without_a_delay_pauses_for_the_backoff(make_queue, clock, attempts):
    make_queue("jobs", backoff_base=60, max_attempts=attempts)
    enqueue("jobs", None)

    request(claim_one("jobs"), pause="queue")

    assert 30 <= (jobs().paused_until - clock.now).total_seconds() <= 60
    assert attempts == 1 or Message.objects.get().visible_at == jobs().paused_until


@pytest.mark.rule("17.14")
@pytest.mark.parametrize(("pause", "scope"), [("queue", {}), ("key", {"key": "a"})])
@pytest.mark.parametrize(("until", "end"), [(None, None), (100, 100), (10, 30)])
def test_request_never_shortens_a_pause(queue, clock, pause, scope, until, end):
    enqueue_many("jobs", range(3), limit_key="a")
    first, second = Message.objects.claim("jobs", limit=2)
    jobs().pause(until=until, reason="unpaid", **scope)

    request(first, delay=30, pause=pause)
    request(second, delay=1, pause=pause)

    assert [(p.reason, p.requested_by) for p in jobs().pauses()] == [("unpaid", None), ("", 1)]
    clock.advance((end or 9_999) - 0.001)
    run_all("default")
    assert claim_ids("jobs") == []
    clock.advance(0.001)
    activate()
    assert len(claim_ids("jobs")) == (3 if end else 0)


@pytest.mark.rule("17.14")
def test_lost_or_repeated_retry_starts_no_pause(queue, clock):
    enqueue_many("jobs", range(2))
    lost, repeated = claim_one("jobs", lock_duration=1), claim_one("jobs")
    request(repeated, delay=30, pause="queue")
    jobs().resume()
    clock.advance(1)

    assert not settle_message("default", lost, outcome_of(Retry(delay=30, pause="queue")))
    request(repeated, delay=30, pause="queue")

    assert jobs().pauses() == []


@pytest.mark.rule("17.14")
def test_request_for_a_missing_key_pauses_nothing(
    queue, caplog, django_capture_on_commit_callbacks
):
    enqueue_many("jobs", range(2))

    with django_capture_on_commit_callbacks(execute=True):
        request(claim_one("jobs"), delay=30, pause="key")

    assert claim_ids("jobs") == [2]
    assert "#1 of queue jobs has no limit_key" in caplog.text


@pytest.mark.rule("17.14")
@pytest.mark.parametrize("options", [{"pause": True}, {"pause": "key", "delay": 0}], ids=str)
def test_invalid_request_is_refused(options):
    with pytest.raises(ValueError, match="pause"):
        Retry(**options)
