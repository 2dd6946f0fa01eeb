"""Slow work is a warning at first, stopped work is a problem, and the project can move the line."""

import logging
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.utils.log import AdminEmailHandler

from django_mqlite import Retry, enqueue, handlers, task
from django_mqlite.conf import get_settings
from django_mqlite.logs import mail_handlers
from django_mqlite.message import CELERY, CELERY_RETRY
from django_mqlite.models import Message, Queue, Subscription
from django_mqlite.monitoring.health import find_problems, health
from django_mqlite.queue.upkeep.sweeps import expire
from django_mqlite.queue.workers import register, unregister
from django_mqlite.signals import problem_began
from django_mqlite.utils.process_identity import this_process
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import MESSAGES, QUEUES, text_of
from tests.integration.mqlite_command.calls import answer, failed, mqlite
from tests.support import task_runs
from tests.support.operations import claim_as_worker, claim_one, record
from tests.support.task_runs import enqueue_call

from .test_problems import TASK, check, codes, problems, succeed, tick  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixtures above

pytestmark = pytest.mark.rule("29.4")


@pytest.fixture(autouse=True)
def _queue(db, clock, make_queue):
    make_queue("jobs", lock_duration=36_000)


def warnings():
    return [f.details.code for f in health("default").findings if not f.is_problem]


def start(running=1, waiting=1, **options):
    """Let worker w1 claim some new messages, and return these."""
    for _ in range(running + waiting):
        enqueue("jobs", None, **options)
    return claim_as_worker("jobs", running)


# Thresholds


def test_eight_hanging_threads_are_a_warning_everywhere_and_then_a_problem(clock, viewer):
    first, *_ = start(running=8)
    clock.advance(900)

    assert codes(slots=8) == []
    text = "Queue jobs has had work due for 15 min: the slots of its workers (8) are all busy."
    assert mqlite("health").startswith(f"healthy, with warnings\nWARNING: {text}")
    assert f"WARNING (late): {text}" in mqlite("doctor", "--quick")
    assert f"WARNING: {text}" in mqlite("why", first.pk + 8)
    assert text in text_of(viewer.get(QUEUES))
    assert answer("health")["warnings"] == answer("why", first.pk)["warnings"] != []
    assert f"PROBLEM: {text}" in failed("health", "--max-age=60")

    clock.advance(1)
    (problem,) = problems(slots=8)
    assert (problem.code, problem.message) == ("late", first.pk)
    assert "`timeout`" in problem.advice
    assert "MQLITE['QUEUES']['jobs']['health_max_age']" in problem.advice


@pytest.mark.parametrize("is_slow", [True, False], ids=["slow", "stopped"])
@pytest.mark.parametrize(
    ("of_project", "of_queue", "slow", "stopped"),
    [(300, None, 300, 300), (None, 7_200, 7_200, 60), (7_200, 30, 30, 30), (90, 600, 600, 90)],
)
def test_ages_of_the_queue_and_the_project(
    settings, clock, is_slow, of_project, of_queue, slow, stopped
):
    queues = {"jobs": {"health_max_age": of_queue}, "other": {"health_max_age": 1}}
    settings.MQLITE = {"QUEUES": queues} | ({"HEALTH_MAX_AGE": of_project} if of_project else {})
    start()
    clock.advance(slow if is_slow else stopped)
    assert codes(slots=2 - is_slow) == []

    clock.advance(1)

    assert codes(slots=2 - is_slow) == ["late"]


@pytest.mark.parametrize("age", [0.5, -1, "soon", True])
def test_invalid_age_of_a_queue_is_refused(settings, age):
    settings.MQLITE = {"QUEUES": {"jobs": {"health_max_age": age}}}

    with pytest.raises(ImproperlyConfigured, match=r"\['jobs'\]\['health_max_age'\]"):
        get_settings()


def test_age_cannot_be_stored_with_a_queue():
    with pytest.raises(ImproperlyConfigured, match=r"set it in MQLITE\['QUEUES'\]"):
        Queue.objects.configure("jobs", health_max_age=60)


def test_advice_for_a_subscription_names_a_setting_that_applies(clock):
    Subscription.objects.subscribe("orders", "audit", lock_duration=3_600)
    Message.objects.publish("orders", 1)
    Message.objects.publish("orders", 2)
    claim_one("audit")
    clock.advance(901)

    assert problems()[0].advice.endswith("raise MQLITE['HEALTH_MAX_AGE'].")


@pytest.mark.parametrize(
    ("waiting", "age", "expected"), [(2, None, []), (3, None, ["late"]), (2, 900, ["late"])]
)
def test_end_of_a_moving_backlog_is_not_late_by_default(settings, clock, waiting, age, expected):
    settings.MQLITE = {"QUEUES": {"jobs": {"health_max_age": age}}}
    Message.objects.enqueue_many("jobs", range(2 + waiting))
    clock.advance(600)
    claim_as_worker("jobs", 2)

    clock.advance(600)

    assert codes(slots=2) == expected


# The start of a wait


@pytest.mark.parametrize("limits", [{"fair": True}, {"max_in_flight_per_key": 5}])
def test_wait_does_not_start_at_a_time_that_the_caller_chose(clock, limits):
    Queue.objects.configure("jobs", **limits)
    clock.advance(86_400)
    enqueue("jobs", None, limit_key="a")
    clock.advance(10)
    enqueue("jobs", None, limit_key="b", visible_at=clock.now - timedelta(hours=9))
    clock.advance(50)
    assert (codes(), health("default").oldest_due_age) == ([], 60)

    clock.advance(1)

    assert codes() == ["late"]


def test_wait_starts_over_when_its_queue_is_resumed(clock):
    queue = Queue.objects.get(name="jobs")
    queue.pause()
    start(running=1)
    clock.advance(3_600)

    queue.resume()

    assert codes() == []


def test_free_slot_between_two_quick_calls_is_not_a_stop(clock):
    (running,) = start(waiting=5)
    clock.advance(300)

    running.complete()
    assert (codes(), warnings()) == ([], ["late"])

    clock.advance(61)
    assert "4 of 4 slots are free" in problems()[0].text


@pytest.mark.parametrize(("queue", "expected"), [("jobs", []), ("other", ["unserved"])])
@pytest.mark.parametrize("died", [False, True])
def test_deployment_during_a_backlog_excuses_only_its_queues(clock, died, queue, expected):
    enqueue("jobs", None)
    clock.advance(300)
    register("default", record(queues=(queue,)))
    unregister("default", "w1", died=died)
    clock.advance(40)

    assert [problem.code for problem in find_problems("default")] == expected
    assert codes(started_at=clock.now_ms()) == []


@pytest.mark.parametrize("died", [False, True])
def test_restart_of_a_worker_that_did_nothing_excuses_nothing(clock, died):
    enqueue("jobs", None)
    clock.advance(61)
    register("default", record(started_at=clock.now_ms(), in_flight=0))

    unregister("default", "w1", died=died)

    assert [problem.code for problem in find_problems("default")] == ["unserved"]


@pytest.mark.parametrize(("others", "expected"), [(1, ["late"]), (2, [])], ids=["trickle", "flood"])
def test_only_a_flood_in_another_queue_explains_free_slots(clock, make_queue, others, expected):
    enqueue("jobs", None)
    clock.advance(61)
    Message.objects.enqueue_many(make_queue("other").name, range(others))

    claim_as_worker("other")[0].complete()

    assert codes(queues=("other", "jobs")) == expected


@pytest.mark.parametrize(
    ("limits", "options"),
    [
        ({"max_in_flight": 1}, {}),
        ({"max_in_flight_per_key": 1}, {"limit_key": "a"}),
        ({}, {"group_id": "a"}),
    ],
)
def test_deployment_does_not_make_a_paced_backlog_late(clock, limits, options):
    Queue.objects.configure("jobs", **limits)
    (running,) = start(waiting=9, **options)
    clock.advance(7_200)
    running.complete()
    clock.advance(30)
    assert codes(is_stopping=True) == []

    unregister("default", "w1")
    clock.advance(50)

    assert find_problems("default") == []


@pytest.mark.parametrize(("per_second", "expected"), [(2, []), (0.5, ["late"])])
def test_busy_second_does_not_make_a_backlog_at_its_rate_late(clock, per_second, expected):
    Queue.objects.configure("jobs", rate="2/s")
    Message.objects.enqueue_many("jobs", range(200))
    clock.advance(900)
    for _ in range(int(60 * per_second)):
        claim_as_worker("jobs")[0].complete()
        clock.advance(1 / per_second)
    clock.advance(1)

    claim_as_worker("jobs")

    assert codes(slots=1) == expected


def test_killed_worker_of_this_machine_is_not_live():
    here = this_process()
    facts = {"host": here.host, "boot_id": here.boot_id, "pid_namespace": here.pid_namespace}
    register("default", record(pid=here.pid, process_started_at=here.started_at, **facts))
    register("default", record("killed", pid=2**22 + 1, **facts))

    result = health("default")

    assert (result.live_workers, result.lost_workers) == (1, ("killed",))
    assert " dead " in mqlite("workers")
    enqueue("jobs", None)
    (held,) = Message.objects.claim("jobs", worker="killed")
    assert Message.objects.explain(held.pk).text.endswith("and is gone")


def test_call_that_has_timed_out_is_not_advised_to_get_a_timeout(clock):
    (blocked,) = start(group_id="a")
    clock.advance(3_600)

    (problem,) = problems(timed_out=(blocked.pk,))

    assert "has timed out" in problem.advice
    assert "`timeout`" not in problem.advice


@pytest.mark.parametrize("has_failed", [False, True])
def test_overview_and_page_name_the_worker_of_a_timed_out_call(viewer, has_failed):
    (blocked,) = start(waiting=0)
    if has_failed:
        blocked.reject("NotRetried", error=TimeoutError())
    register("default", record(timed_out=(blocked.pk,)))

    for url in (QUEUES, f"{MESSAGES}{blocked.pk}/change/"):
        assert "has timed out, but its code is blocked on worker w1" in text_of(viewer.get(url))


def test_worker_that_is_stopping_has_no_free_slots(clock, viewer):
    start()
    clock.advance(300)

    assert codes(is_stopping=True) == []
    assert "its workers are stopping" in mqlite("health")
    assert " stopping " in mqlite("workers")
    assert "<small>stopping</small>" in text_of(viewer.get(QUEUES))


@pytest.mark.parametrize(
    "consume",
    [
        lambda: claim_one("jobs").complete(),
        lambda: claim_one("jobs", lock_duration=61),
        lambda: Message.objects.claim_and_delete("jobs"),
    ],
    ids=["between calls", "in a call", "without a lease"],
)
def test_other_consumer_serves_a_queue_until_it_stops(clock, monkeypatch, consume):
    monkeypatch.setattr("django_mqlite.queue.delivery.claim_rows._receipts", {})
    enqueue("jobs", 1)
    enqueue("jobs", 2)
    clock.advance(300)
    consume()
    clock.advance(60)
    assert find_problems("default") == []

    clock.advance(1)

    (problem,) = find_problems("default")
    assert problem.code == "unserved"
    assert problem.advice.endswith("start the program that consumes it, or write a handler.")


def test_ticks_that_expired_behind_a_call_do_not_age_after_it(tick, clock):
    register("default", record())
    for _day in range(2):
        clock.advance(86_400)
        for _ in range(4):
            tick()
            clock.advance(11)
            expire("default", limit=10)
    clock.advance(3_600)
    tick()

    assert (codes(), warnings()) == ([], ["skipping"])


def test_calls_that_expire_behind_a_long_call_are_a_warning_at_first(clock):
    start(waiting=0)
    for number in range(3):
        enqueue("jobs", number, ttl=30)
    clock.advance(31)
    expire("default", limit=10)
    clock.advance(900)
    assert (codes(slots=1), warnings()) == ([], ["task_fails"])

    clock.advance(1)

    assert codes(slots=1) == ["task_fails"]


def test_ticks_that_expire_behind_a_call_are_a_problem_after_15_minutes(tick, clock):
    start(waiting=0)
    seen = []

    for _ in range(17):
        tick()
        clock.advance(11)
        expire("default", limit=10)
        seen.append(codes(slots=1))

    assert seen == [[]] * 16 + [["skipping"]]


# Retries


@pytest.mark.parametrize(("minutes", "expected"), [(0, []), (5, ["task_fails"])])
def test_running_retries_of_celery_count_only_after_lasting_failures(clock, minutes, expected):
    task_runs.record(TASK, [(minutes, 20, True), (0, 20, True)])
    for _ in range(3):
        enqueue("jobs", b"{}", content_type=CELERY, subject=TASK, reply_to=CELERY_RETRY)
    claim_as_worker("jobs", 3)

    clock.advance(200)

    assert codes(retry_errors={TASK: "ConnectionError"}) == expected


def test_calls_that_poll_with_retry_are_a_warning_at_first(clock):
    for call in start(running=3, waiting=0):
        call.abandon(delay=3_600, error=Retry())
    clock.advance(900)
    assert (codes(), warnings()) == ([], ["task_fails"])

    clock.advance(1)

    assert codes() == ["task_fails"]


def test_long_retries_after_a_brief_fault_are_not_failing(clock):
    for call in start(running=3, waiting=0):
        call.abandon(delay=0, error=ConnectionError())
    retries = claim_as_worker("jobs", 3)
    clock.advance(300)
    assert codes() == []

    for call in retries:
        call.abandon(delay=0, error=ConnectionError())

    assert codes() == ["task_fails"]


@pytest.mark.parametrize(("failures", "expected"), [(1, []), (2, ["task_fails"])])
def test_first_retry_of_a_tick_is_awaited(tick, clock, failures, expected):
    tick()
    for delay in [0, 180][-failures:]:
        claim_one("jobs").abandon(delay=delay, error=KeyError())
    clock.advance(61)

    assert codes() == expected


@pytest.mark.parametrize(("failures", "expected"), [(1, []), (3, ["stuck"])])
def test_group_behind_a_retry_has_stopped_only_if_that_keeps_failing(clock, failures, expected):
    for number in range(2):
        enqueue("jobs", number, group_id="customer-7")
    clock.advance(3_600)
    for delay in [0, 0, 180][-failures:]:
        claim_one("jobs").abandon(delay=delay, error=KeyError())
    assert codes() == []

    clock.advance(61)

    assert (codes(), codes() + warnings()) == (expected, ["stuck"])


# Calls that run long


@task(timeout=7_200)
def encode(): ...


@task
def export(): ...


@pytest.mark.parametrize("call", [encode, export.using(timeout=7_200)], ids=["task", "call"])
def test_call_within_its_own_timeout_does_not_hang(clock, make_queue, call):
    make_queue("default", lock_duration=36_000)
    task_runs.record(call.module_path, [(0, 10_000, False)] * 3, queue="default")
    call.enqueue()
    claim_as_worker("default")
    clock.advance(7_200)
    assert (codes(), find_problems("default", max_age_ms=1_000)) == ([], [])

    clock.advance(1)

    assert codes() == ["hung"]


def test_timeout_of_a_handler_excuses_its_messages_but_not_tasks(clock, monkeypatch):
    handler = handlers.Handler(queue="jobs", function=print, timeout_ms=7_200_000)
    monkeypatch.setitem(handlers._handlers, "jobs", handler)
    entry = task_runs.new_entry()
    for _ in range(3):
        enqueue_call(TASK)
        task_runs.deliver(entry, clock)
    entry.remove()
    enqueue_call(TASK)
    enqueue("jobs", None)
    claim_as_worker("jobs", 2)
    clock.advance(3_600)

    assert [(problem.code, problem.task) for problem in problems()] == [("hung", TASK)]


@pytest.mark.parametrize(
    ("call", "slots", "expected"), [(export, 8, ["hung"]), (export, 9, []), (encode, 8, [])]
)
def test_first_calls_ever_hang_if_they_fill_a_worker(clock, make_queue, call, slots, expected):
    make_queue("default", lock_duration=36_000)
    for _ in range(8):
        call.enqueue()
    claim_as_worker("default", 8)

    clock.advance(931)

    assert codes(queues=("default",), slots=slots) == expected


def test_older_call_with_progress_does_not_hide_a_hung_one(clock):
    succeed(count=3)
    enqueue_call(TASK)
    enqueue_call(TASK)
    older, hung = claim_as_worker("jobs", 2)
    clock.advance(1_000)

    older.set_progress(0.5)

    assert [(problem.code, problem.message) for problem in problems()] == [("hung", hung.pk)]


def test_older_group_with_progress_does_not_hide_a_stuck_one(clock):
    (older,), (stuck,) = start(group_id="a"), start(group_id="b")
    clock.advance(1_000)

    older.set_progress(0.5)
    assert [problem.message for problem in problems()] == [stuck.pk]

    older.complete()
    assert codes() == ["stuck"], "its follower is not late"


def test_wait_for_a_key_is_blamed_on_a_call_of_that_key(clock):
    Queue.objects.configure("jobs", max_in_flight_per_key=1)
    start(waiting=0, limit_key="other")
    clock.advance(3_600)
    (own,) = start(limit_key="own")
    assert (codes(), warnings()) == ([], [])
    clock.advance(900)
    assert (codes(), warnings()) == ([], ["stuck"])

    clock.advance(1)

    assert [(problem.code, problem.message) for problem in problems()] == [("stuck", own.pk)]


@pytest.mark.parametrize(("age", "expected"), [(None, []), (600, ["stuck"])])
def test_progress_excuses_a_wait_unless_the_queue_has_an_age(settings, clock, age, expected):
    settings.MQLITE = {"QUEUES": {"jobs": {"health_max_age": age}}}
    (head,) = start(group_id="customer-7")
    clock.advance(3_600)

    head.set_progress(0.5)

    assert codes() == expected


@pytest.mark.parametrize(
    ("limits", "options", "slots"),
    [
        ({}, {"unique_key": "report"}, 4),
        ({}, {"group_id": "customer-7"}, 4),
        ({"max_in_flight_per_key": 1}, {"limit_key": "customer-7"}, 4),
        ({"max_in_flight": 1}, {}, 4),
        ({}, {}, 1),
    ],
    ids=["unique", "group", "key", "max_in_flight", "slot"],
)
def test_work_behind_a_discarded_call_names_the_worker_to_restart(clock, limits, options, slots):
    Queue.objects.configure("jobs", **limits)
    (hung,) = start(waiting=0, **options)
    Message.objects.discard(hung.pk)
    clock.advance(3_600)
    assert codes(slots=slots) == []
    followers = {enqueue("jobs", None, **options).pk for _ in range(2)}
    assert slots == 1 or claim_as_worker("jobs") == []
    clock.advance(60)
    assert codes(slots=slots) == []

    clock.advance(1)

    (problem,) = problems(slots=slots)
    assert (problem.code, problem.message, warnings()) == ("stuck", hung.pk, [])
    assert problem.advice == "Restart worker w1."
    Message.objects.filter(pk__in=list(followers)).discard()
    assert codes(slots=slots) == []


# Mail


@pytest.mark.rule("29.2")
@pytest.mark.usefixtures("admins")
def test_schedule_that_fails_three_ticks_in_five_is_mailed_hourly(tick, clock, mailoutbox):
    began, mails = [], []

    def receive(sender, **facts):
        began.append(minute)

    problem_began.connect(receive)
    for minute in range(70):
        tick()
        if minute % 5 < 3 or minute > 30:
            claim_one("jobs").reject("NotRetried", error=KeyError())
        else:
            claim_one("jobs").complete()
        clock.advance(1)
        register("default", record(alerts=True, succeeded_at={"jobs": clock.now_ms()}))
        check("w1")
        mails += [(minute, mail.subject.split(": ")[1]) for mail in mailoutbox[len(mails) :]]
    problem_began.disconnect(receive)

    assert began == [1, 6, 11, 16, 21, 26, 31]
    assert mails == [(1, "problem task_fails has begun"), (61, "problem task_fails continues")]


@pytest.mark.usefixtures("admins")
def test_alert_mail_has_a_short_subject_and_the_details_in_its_body(clock, mailoutbox, monkeypatch):
    monkeypatch.setattr(mail_handlers("django")[0], "include_html", True)
    enqueue("jobs", None)
    clock.advance(61)
    register("default", record(alerts=True, queues=()))

    check("w1")

    (mail,) = mailoutbox
    assert mail.subject == "[Django] ERROR: problem unserved has begun: jobs"
    assert "Queue jobs has work that is due, but no live worker serves it.\nIf you" in mail.body
    assert mail.alternatives == []


@pytest.mark.rule("29.2")
@pytest.mark.usefixtures("admins")
@pytest.mark.parametrize(
    ("logger", "has_admins", "is_mailed"),
    [
        ("django", True, True),
        ("django_mqlite", True, True),
        ("django.request", True, False),
        ("django", False, False),
    ],
)
def test_doctor_warns_exactly_if_no_alert_is_mailed(
    settings, clock, monkeypatch, mailoutbox, logger, has_admins, is_mailed
):
    settings.ADMINS = settings.ADMINS * has_admins
    monkeypatch.setattr(logging.getLogger("django"), "handlers", [])
    monkeypatch.setattr(logging.getLogger(logger), "handlers", [AdminEmailHandler()])
    enqueue("jobs", None)
    clock.advance(61)
    register("default", record(alerts=True))

    check("w1")

    assert len(mailoutbox) == is_mailed
    assert ("Alerts will not be mailed" in mqlite("doctor", "--quick")) != is_mailed
