"""A group that waits for a Retry is no problem while the task works for other groups."""

import pytest

from django_mqlite import Retry, enqueue
from django_mqlite.message import TASK as TASK_TYPE
from django_mqlite.models import Message
from django_mqlite.monitoring.health import survey
from django_mqlite.monitoring.health.failures import is_delayed_group
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.types import Abandonment
from tests.support.operations import claim_as_worker, claim_one, overwrite
from tests.support.task_runs import json_call

from .test_problems import TASK, codes, problems, succeed
from .test_slow_work import warnings

pytestmark = pytest.mark.rule("29.7")


class EndpointDown(Retry):
    pass


@pytest.fixture(autouse=True)
def _queue(db, clock, make_queue):
    make_queue("jobs", lock_duration=36_000, max_attempts=100, fair=True)


def send(group, count=2, **options):
    options |= {"content_type": TASK_TYPE, "subject": TASK, "group_id": group}
    return [enqueue("jobs", json_call(), **options) for _ in range(count)]


def fail(group, error=Retry, *, counts=True):
    """Let the first of two calls fail three times, and wait for a day."""
    head, _follower = send(group)
    for delay in (0, 0, 86_400) if counts else (86_400,):
        outcome = Abandonment(delay_ms=delay * 1000, counts=counts)
        settle_message("default", claim_one("jobs"), outcome, error=error())
    return head


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (Retry, True),
        (Retry, False),
        (EndpointDown, True),
        (lambda: ExceptionGroup("", [Retry()]), True),
    ],
)
def test_two_dead_groups_as_the_only_traffic_are_a_warning(clock, error, counts):
    fail("a", error, counts=counts)
    fail("b", error, counts=counts)

    clock.advance(36_000)

    assert (codes(), warnings()) == ([], ["stuck"])


def test_retry_that_release_0_8_has_stored_is_recognized(clock):
    head = fail("a")
    overwrite(
        Message.objects.filter(pk=head.pk), errors=[{"class": "django_mqlite.exceptions.Retry"}]
    )

    clock.advance(3_600)

    assert codes() == []


def test_calls_of_one_group_that_use_up_their_attempts_count_once(clock):
    send("a", 5, max_attempts=1)
    for _ in range(5):
        claim_one("jobs").abandon(error=Retry())

    clock.advance(3_600)

    assert (Message.objects.filter(state="failed").count(), codes()) == (5, [])


@pytest.mark.parametrize("counts", [True, False])
def test_three_groups_that_fail_after_the_last_success_are_a_problem(clock, counts):
    succeed()
    clock.advance(3_600)
    for group in "abc":
        fail(group, counts=counts)
    clock.advance(900)
    assert codes() == []

    clock.advance(1)
    (problem,) = problems()
    assert (problem.code, "with Retry" in problem.text) == ("task_fails", True)
    assert "the retries then succeed" in problem.advice

    succeed()
    assert codes() == []


def test_backlog_that_begins_to_fail_after_the_last_success_is_a_problem(clock):
    for group in "abc":
        send(group, max_attempts=1)
    succeed()
    for _ in range(2):
        clock.advance(40)
        for head in claim_as_worker("jobs", 3):
            head.abandon(error=Retry())

    clock.advance(21)

    assert codes() == ["task_fails"]


def test_ticks_of_a_schedule_in_a_group_count_as_other_ticks_do(clock):
    (tick,) = send("a", 1, max_attempts=1)
    properties = {"schedule": "nightly", "scheduled_for": "2026-01-01T00:00:00+00:00"}
    overwrite(Message.objects.filter(pk=tick.pk), properties=properties)
    claim_one("jobs").abandon(error=Retry())
    (call,) = survey.Survey("default").failures.values()

    assert (is_delayed_group(call), is_delayed_group(call._replace(tick_properties=None))) == (
        False,
        True,
    )


def test_groups_that_were_dead_before_a_quiet_night_are_no_problem(clock):
    for group in "abcd":
        send(group)
    heads = claim_as_worker("jobs", 4)
    clock.advance(1)
    succeed()  # the others time out only after this last success
    clock.advance(15)
    for head in heads:
        head.abandon(delay=86_400, error=Retry())

    clock.advance(36_000)

    assert codes() == []


def test_groups_that_were_throttled_before_a_quiet_night_are_no_problem(clock):
    for group in "abc":
        fail(group, counts=False)
    clock.advance(3_600)
    succeed()

    clock.advance(36_000)

    assert codes() == []


def test_delay_before_an_uncounted_retry_is_no_failure(clock):
    for group in "abc":
        send(group, delay=3_600)
    clock.advance(3_600)
    overwrite(Message.objects.all(), state="active")
    for _ in "abc":
        outcome = Abandonment(delay_ms=5_000, counts=False)
        settle_message("default", claim_one("jobs"), outcome, error=Retry())

    assert codes() == []


@pytest.mark.parametrize(("last", "expected"), [(Retry, []), (KeyError, ["stuck"])])
def test_last_attempt_decides_whether_the_wait_is_expected(clock, last, expected):
    send("a")
    for error, delay_ms in ((Retry, 0), (KeyError, 0), (last, 86_400_000)):
        outcome = Abandonment(delay_ms=delay_ms, counts=not (error is Retry and delay_ms))
        settle_message("default", claim_one("jobs"), outcome, error=error())

    clock.advance(3_600)

    assert codes() == expected
    assert all("has failed with KeyError" in problem.text for problem in problems())


@pytest.mark.parametrize("is_deferred", [False, True])
def test_older_dead_group_hides_no_stopped_one(clock, is_deferred):
    fail("a")
    if is_deferred:
        head, _follower = send("b")
        claim_one("jobs").defer()
    else:
        head = fail("b", KeyError)

    clock.advance(61)

    assert [(problem.code, problem.message) for problem in problems()] == [("stuck", head.pk)]


def test_dead_group_outside_the_sample_is_no_problem(clock, monkeypatch):
    monkeypatch.setattr(survey, "MAX_CHECKED", 1)
    fail("a")
    send(None, 3, delay=7_200)

    clock.advance(3_600)

    assert (codes(), warnings()) == ([], ["stuck"])


def test_retry_that_holds_up_a_strict_queue_is_a_problem(clock, make_queue):
    make_queue("jobs", ordering_mode="strict_fifo", fair=False)
    fail(None)

    clock.advance(61)

    assert codes() == ["stuck"]


@pytest.mark.parametrize("cause", [None, "groups", "priority", "not fair", "own age"])
def test_group_that_catches_up_beside_new_work_is_not_late(clock, settings, make_queue, cause):
    settings.MQLITE = {"QUEUES": {"jobs": {"health_max_age": 600 if cause == "own age" else None}}}
    make_queue("jobs", fair=cause != "not fair", rate_per_key="1000/s")
    groups = "ab" if cause == "groups" else "a"
    for group in groups:
        send(group, 3, delay=0)
    heads = claim_as_worker("jobs", len(groups))
    clock.advance(3_600)
    send(None, 1)
    claim_as_worker("jobs", 1)
    send(None, 5, priority=int(cause == "priority"))
    for head in heads:
        head.complete()

    assert codes(slots=1) == (["late"] if cause else [])
