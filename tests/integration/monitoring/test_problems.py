"""The borders of each rule: what is a problem, from when on, and what only looks like one."""

import logging
from contextlib import closing
from smtplib import SMTPDataError, SMTPRecipientsRefused

import pytest
from django.core.management import CommandError
from django.db import OperationalError, connection
from django.test import RequestFactory
from django.test.utils import CaptureQueriesContext
from django.utils.log import AdminEmailHandler, log_response

from django_mqlite import ScheduleNotFound, enqueue, handlers, timing
from django_mqlite.checks.doctor import diagnose
from django_mqlite.extensions.tasks import extension_for
from django_mqlite.http import health as view
from django_mqlite.http.metrics import render
from django_mqlite.message import CELERY, CELERY_RETRY
from django_mqlite.message.mail import MAIL
from django_mqlite.models import DeadLetter, Message, Queue, Schedule
from django_mqlite.monitoring.alerts import Alerts
from django_mqlite.monitoring.alerts.stored import update_alerts
from django_mqlite.monitoring.health import find_problems, lasting_problems
from django_mqlite.monitoring.health.rules import Problem
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.upkeep.storage import oldest_transaction
from django_mqlite.queue.upkeep.sweeps import expire
from django_mqlite.queue.workers import register, unregister
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.signals import problem_began
from django_mqlite.testing import drain
from django_mqlite.types import Abandonment
from django_mqlite.worker.upkeep.registry import release_all
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import QUEUES, text_of
from tests.integration.mqlite_command.calls import failed, mqlite
from tests.support import postgresql, task_runs
from tests.support.operations import (
    activate,
    claim_one,
    counters,
    overwrite,
    record,
    register_counted,
)
from tests.support.task_runs import enqueue_call
from tests.workflows.test_admin import in_doubt

# ruff: noqa: F811 - the fixtures above

pytestmark = pytest.mark.rule("29.1")

TASK = "shop.tasks.charge"


@pytest.fixture(autouse=True)
def _queue(db, clock, make_queue):
    make_queue("jobs", lock_duration=36_000, max_attempts=100)


def problems(**facts):
    """Return the problems after a heartbeat of the worker."""
    register("default", record(**facts))
    return find_problems("default")


def codes(**facts):
    return [problem.code for problem in problems(**facts)]


def fail(count=3, *, is_final=False, error=ConnectionError):
    for _ in range(count):
        enqueue_call(TASK)
        if is_final:
            claim_one("jobs").reject("NotRetried", error=error("secret"))
        else:
            claim_one("jobs").abandon(delay=7_200, error=error("secret"))


def succeed(task=TASK, *, ms=20, count=1):
    task_runs.record(task, [(0, ms, False)] * count)


def test_missing_worker_is_at_first_only_a_warning(clock):
    enqueue("jobs", None)
    clock.advance(5)

    report = mqlite("health")

    assert "healthy, with warnings\nWARNING: Queue jobs has work that is due, but no" in report
    assert find_problems("default") == lasting_problems("default", loaded_at=0) == []
    register("default", record())
    assert "WARNING" not in mqlite("health")


@pytest.mark.parametrize("is_declared", [False, True])
@pytest.mark.parametrize("ticks", [1, 3])
def test_problem_of_a_schedule_ends_with_the_schedule(
    clock, settings, monkeypatch, is_declared, ticks
):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    options = {"every": 60, "queue": "jobs"}
    if is_declared:
        settings.MQLITE = {"SCHEDULES": {"feed": options}}
    else:
        Schedule.objects.create_schedule("feed", **options)
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()
    for _ in range(ticks):
        clock.advance(60)
        dispatcher.dispatch_all()
        claim_one("jobs").reject("NotRetried", error=KeyError())
    clock.advance(61)
    assert codes() == ["task_fails"]

    if is_declared:
        settings.MQLITE = {}
        Dispatcher.of_project("default").poll()
    else:
        mqlite("schedules", "feed", "delete")

    assert codes() == []
    assert mqlite("health").startswith("healthy\n")


# Tasks that fail


@pytest.mark.parametrize("is_final", [False, True], ids=["retrying", "dead"])
def test_task_without_a_success_is_a_problem_until_one_call_succeeds(clock, is_final):
    succeed()
    clock.advance(1)
    fail(is_final=is_final)
    clock.advance(60)
    assert codes() == []

    clock.advance(1)
    succeed("shop.tasks.other")
    (problem,) = problems()

    assert (problem.code, problem.queue, problem.task) == ("task_fails", "jobs", TASK)
    assert problem.text == (
        f"Task {TASK} has not succeeded for 1 min 1 s: at least 3 failed attempts, "
        f"#{problem.message} with ConnectionError."
    )
    assert "secret" not in str(problem)
    assert f"PROBLEM: {problem.text}\n    {problem.advice}" in mqlite("why", problem.message)
    labels = f'code="task_fails",queue="jobs",schedule="",task="{TASK}"'
    assert f"django_mqlite_problem{{{labels}}} 1.0" in render("default").decode()
    assert problem.advice in mqlite("doctor", "--quick")
    succeed()
    assert codes() == []


def test_calls_that_fail_again_after_a_single_success_are_a_problem(clock):
    fail()
    clock.advance(1)
    succeed()
    clock.advance(7_200)
    activate()
    assert codes() == []

    for message in Message.objects.claim("jobs", limit=3):
        message.abandon(delay=7_200, error=ConnectionError())

    assert codes() == ["task_fails"]


def test_two_failing_calls_may_have_bad_arguments(clock):
    fail(2)
    clock.advance(3_600)
    assert codes() == []

    fail(1)
    assert codes() == []
    clock.advance(61)
    assert codes() == ["task_fails"]


def test_success_that_a_worker_has_yet_to_store_raises_no_alarm(clock):
    fail()
    register("default", record())
    clock.advance(10)

    assert find_problems("default", max_age_ms=5_000) == []


def test_flood_of_new_dead_letters_does_not_hide_their_age(clock):
    fail(is_final=True)
    clock.advance(61)
    fail(60, is_final=True)

    assert codes() == ["task_fails"]


@pytest.mark.parametrize("end", ["purge", "pause", "a day"])
def test_problem_of_dead_letters_ends_without_a_success(clock, end):
    fail(is_final=True)
    clock.advance(61)
    assert codes() == ["task_fails"]

    if end == "purge":
        mqlite("purge", "jobs", "--all", "--yes")
    elif end == "pause":
        Queue.objects.get(name="jobs").pause()
    else:
        clock.advance(86_400)

    assert codes() == []


def test_discarded_calls_are_no_problem(clock):
    Message.objects.filter(pk__in=[enqueue_call(TASK).pk for _ in range(3)]).discard()
    clock.advance(61)

    assert codes() == []


def test_handler_is_judged_only_if_workers_count_its_successes(clock):
    for _ in range(3):
        enqueue("jobs", None)
        claim_one("jobs").abandon(delay=7_200, error=KeyError())
    clock.advance(61)
    assert find_problems("default") == []
    assert codes() == ["task_fails"]

    register_counted("default", record(), counters("jobs", (clock.now_ms() // 60_000, 1, 0)))

    assert codes() == []


@pytest.mark.parametrize(("is_later", "expected"), [(False, ["task_fails"]), (True, [])])
def test_order_of_success_and_failures_within_a_minute_decides(clock, is_later, expected):
    entry = task_runs.new_entry()
    errors = [None, *[KeyError()] * 3]
    for error in reversed(errors) if is_later else errors:
        enqueue("jobs", None)
        task_runs.deliver(entry, clock, error=error)
    clock.advance(61)
    entry.refresh(in_flight=0)

    assert codes() == expected


def test_celery_task_that_keeps_retrying_is_dated_by_its_runs(clock):
    task_runs.record(TASK, [(3, 20, False)] + [(2, 20, True)] * 5)
    task_runs.record(TASK, [(0, 20, True)] * 30)
    for _ in range(3):
        enqueue("jobs", None, subject=TASK, delay=5)
    overwrite(Message.objects.all(), content_type=CELERY, reply_to=CELERY_RETRY)

    assert problems(retry_errors={TASK: ""}) == [], "without an exception, it only polls"
    (problem,) = problems(retry_errors={TASK: "ConnectionError"})
    assert "has not succeeded for 2 min" in problem.text
    assert problem.text.endswith("with ConnectionError.")


@pytest.mark.parametrize(
    ("error", "expected"),
    [(ConnectionRefusedError(), ["task_fails"]), (SMTPDataError(451, ""), [])],
)
def test_single_mail_is_a_problem_only_if_the_server_is_at_fault(clock, error, expected):
    enqueue("jobs", None, subject="mail")
    claim_one("jobs").abandon(delay=600, error=error)
    overwrite(Message.objects.all(), content_type=MAIL)
    clock.advance(61)

    assert codes() == expected


@pytest.mark.parametrize(("pause", "expected"), [(60, []), (61, ["task_fails"])])
def test_long_pause_of_mail_stays_a_problem_while_the_mail_is_offered_again(clock, pause, expected):
    enqueue("jobs", None, subject="mail")
    claim_one("jobs").abandon(delay=0, error=ConnectionRefusedError())
    settle_message("default", claim_one("jobs"), Abandonment(delay_ms=pause * 1_000, counts=False))
    overwrite(Message.objects.all(), content_type=MAIL)
    clock.advance(61)

    activate()
    assert codes() == expected
    claim_one("jobs")
    assert codes() == expected


@pytest.mark.parametrize(("has_sent", "expected"), [(True, []), (False, ["task_fails"])])
def test_retries_of_bad_addresses_are_no_problem_if_other_mail_was_sent(clock, has_sent, expected):
    def refuse_all(delay):
        for _ in range(3):
            claim_one("jobs").abandon(delay=delay, error=SMTPRecipientsRefused({}))

    for _ in range(3):
        enqueue("jobs", None, max_attempts=2)
    refuse_all(10)
    clock.advance(5)
    succeeded_at = {"jobs": timing.now_ms()} if has_sent else {}
    clock.advance(5)
    activate()
    refuse_all(None)
    overwrite(Message.objects.all(), content_type=MAIL, dead_letter_reason="MailRefused")
    clock.advance(61)

    assert codes(succeeded_at=succeeded_at) == expected


@pytest.mark.parametrize(("deaths", "expected"), [(2, []), (3, ["crashing"])])
def test_call_that_kills_its_worker_is_a_problem_while_others_succeed(clock, deaths, expected):
    enqueue_call(TASK)
    for _ in range(deaths):
        clock.advance(40)
        activate()
        claim_one("jobs", worker="victim")
        release_all("default", "victim", "it was killed")
    succeed()

    assert codes() == expected


def test_unknown_task_is_a_problem_once_a_deployment_would_be_over(clock, monkeypatch):
    message = enqueue_call(TASK)
    for delay in (1, 2, 4, 8, 16, 32):
        drain("jobs", retries=False, raise_errors=False)
        assert codes(unknown_tasks=(TASK,)) == []
        clock.advance(delay)
        activate()
    drain("jobs", retries=False, raise_errors=False)

    assert codes(unknown_tasks=(TASK,)) == ["unknown_task"]
    assert f"Task {TASK} has been postponed for 1 min 3 s" in mqlite("why", message.pk)
    assert codes() == []
    extension = extension_for(message.content_type)
    monkeypatch.setattr(type(extension), "lacks_task", staticmethod(lambda name: True))
    assert codes() == ["unknown_task"], "a restart with the same code mends nothing"


def test_run_in_doubt_is_a_problem_until_an_operator_decides(clock, make_queue):
    make_queue("default")
    run, _doubts = in_doubt(1)
    clock.advance(61)
    succeed(run.subject)

    (problem,) = problems()
    assert (problem.code, problem.message) == ("in_doubt", run.pk)
    assert "`compensates=False`" in problem.advice

    mqlite("resume-run", run.pk, "retry", "--yes")
    assert codes() == []


# Calls that hang


@pytest.mark.parametrize(
    ("longest", "seconds", "expected"), [(2, 935, []), (2, 945, ["hung"]), (900, 1_700, [])]
)
def test_call_hangs_if_it_far_outlasts_every_earlier_one(clock, longest, seconds, expected):
    succeed(ms=2_000, count=30)
    succeed(ms=longest * 1_000)
    enqueue_call(TASK)
    claim_one("jobs", worker="w1")
    clock.advance(seconds)

    assert codes() == expected


def test_handler_that_hangs_is_judged_by_its_queue(clock):
    entry = task_runs.new_entry()
    for _ in range(3):
        enqueue("jobs", None)
        task_runs.deliver(entry, clock)
    entry.remove()
    enqueue("jobs", None)
    claim_one("jobs", worker="w1")
    clock.advance(931)

    assert codes() == ["hung"]


def test_call_that_reports_progress_does_not_hang(clock):
    succeed(count=3)
    enqueue_call(TASK)
    message = claim_one("jobs", worker="w1")
    clock.advance(1_000)
    assert codes() == ["hung"]

    message.set_progress(0.5)

    assert codes() == []


# Messages that wait


@pytest.mark.parametrize(("rate", "period"), [("1/10min", 600), ("100/h", 3_600)])
def test_backlog_behind_a_rate_is_late_only_if_it_goes_unused(clock, make_queue, rate, period):
    make_queue("paced", rate=rate)
    for _ in range(110):
        enqueue("paced", None)
    clock.advance(3_600)
    for message in Message.objects.claim("paced", limit=100):
        message.complete()
    clock.advance(period + 60)
    assert codes(queues=("paced",)) == []

    clock.advance(1)

    assert codes(queues=("paced",)) == ["late"]


@pytest.mark.parametrize(
    ("limit", "other", "cause", "advice"),
    [
        (1, "jobs", "max_in_flight (1)", "Raise that limit. `manage.py"),
        (2, "limited", "max_in_flight (2)", "Raise that limit. Add workers"),
        (3, "limited", "workers (2)", "Add workers"),
    ],
)
def test_advice_for_busy_slots_follows_max_in_flight(
    clock, make_queue, limit, other, cause, advice
):
    make_queue("limited", max_in_flight=limit, lock_duration=3_600)
    for queue in ("limited", other):
        enqueue(queue, None)
        claim_one(queue, worker="w1")
    enqueue("limited", None)
    clock.advance(901)

    (problem,) = problems(queues=("limited", "jobs"), slots=2)

    assert f"{cause} are all busy" in problem.text
    assert problem.advice.startswith(advice)


def test_backlog_behind_max_in_flight_is_late_only_if_nothing_starts(clock, make_queue):
    make_queue("limited", max_in_flight=1, lock_duration=3_600)
    for _ in range(2):
        enqueue("limited", None)
    clock.advance(600)
    claim_one("limited", worker="w1")
    clock.advance(900)
    assert codes(queues=("limited",)) == []

    clock.advance(1)

    assert "max_in_flight (1) are all busy" in problems(queues=("limited",))[0].text


@pytest.mark.parametrize(
    ("options", "key"),
    [({"ordering_mode": "group_fifo"}, "group_id"), ({"max_in_flight_per_key": 1}, "limit_key")],
)
def test_first_call_ever_that_delays_its_group_or_key_is_named(clock, make_queue, options, key):
    make_queue("shared", lock_duration=3_600, **options)
    first, _second = (enqueue("shared", None, **{key: "customer-7"}) for _ in range(2))
    claim_one("shared", worker="w1")
    clock.advance(900)
    assert codes(queues=("shared",)) == []

    clock.advance(1)

    (problem,) = problems(queues=("shared",))
    assert problem.text.endswith(f"waits for #{first.pk}, which has been running for 15 min 1 s.")


def test_missing_reaper_is_named(clock):
    enqueue("jobs", None, delay=1)
    clock.advance(62)

    (problem,) = problems(reaps=False)

    assert problem.text.endswith("no reaper is running.")
    assert "runreaper" in problem.advice


def test_silent_worker_is_named(clock):
    register("default", record("frozen"))
    enqueue("jobs", None)
    clock.advance(61)

    assert "Worker frozen was last seen 1 min 1 s ago." in failed("health")


@pytest.mark.parametrize(("died", "seconds"), [(True, 60), (False, 300)], ids=["crash", "stop"])
def test_deployment_gets_more_time_than_a_crash(settings, monkeypatch, clock, died, seconds):
    monkeypatch.setitem(handlers._handlers, "jobs", handlers.Handler(queue="jobs", function=print))
    settings.MQLITE = {"HEALTH_MAX_AGE": 300, "QUEUES": {"jobs": {"health_max_age": 900}}}
    enqueue("jobs", None)
    clock.advance(300)
    register("default", record())
    unregister("default", "w1", died=died)
    clock.advance(seconds)
    assert find_problems("default") == []

    clock.advance(1)

    assert [problem.code for problem in find_problems("default")] == ["unserved"]


# Schedules


@pytest.fixture
def tick(settings, clock):
    """Declare a schedule; return a function that lets its next tick be enqueued."""
    settings.MQLITE = {"SCHEDULES": {"ping": {"every": 60, "queue": "jobs", "ttl": 10}}}
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()

    def tick():
        clock.advance(60 - clock.now_ms() % 60_000 / 1_000)
        dispatcher.poll()

    return tick


def test_expired_tick_is_dropped_quietly_until_that_is_the_rule(tick, clock, caplog):
    seen = []
    for _ in range(3):
        tick()
        clock.advance(11)
        assert expire("default", limit=10) == 1
        seen.append(codes())

    assert seen == [[], [], ["skipping"]]
    assert not Message.objects.exists()
    assert [line for line in caplog.records if line.levelno >= logging.WARNING] == []
    Schedule.objects.pause("ping")
    assert codes() == []


def test_tick_that_expires_after_a_failure_is_a_dead_letter(tick, clock):
    tick()
    claim_one("jobs").abandon(delay=60, error=KeyError())
    clock.advance(11)

    expire("default", limit=10)

    assert DeadLetter.objects.get().dead_letter_reason == "TTLExpired"


def test_message_that_only_names_a_schedule_is_not_a_tick(clock):
    enqueue("jobs", None, ttl=5, properties={"schedule": "weekly"})
    clock.advance(6)

    expire("default", limit=10)

    assert DeadLetter.objects.count() == 1


def test_queue_whose_messages_are_all_deleted_as_expired_is_late(clock, make_queue):
    make_queue("brief", default_ttl=10, fail_on_expire=False)
    for _ in range(7):
        enqueue("brief", None)
        clock.advance(11)
        expire("default", limit=10)
    assert find_problems("default") == [], "another program may consume it"

    (problem,) = problems(queues=("brief",))

    assert problem.text == "Queue brief has completed nothing for 1 min 6 s: its work expires."


@pytest.mark.parametrize(
    ("outcomes", "expected"), [("FF", ["ping"]), ("F-F", []), ("FF-", []), ("FF?", ["ping"])]
)
def test_schedule_is_judged_by_its_own_ticks_if_its_handler_works(tick, clock, outcomes, expected):
    for outcome in outcomes:
        tick()
        message = claim_one("jobs")
        if outcome == "F":
            message.reject("NotRetried", error=KeyError())
        elif outcome == "-":
            message.complete()
    clock.advance(5)

    found = problems(succeeded_at={"jobs": clock.now_ms()})

    assert [problem.schedule for problem in found] == expected


def test_single_failed_tick_is_a_problem_of_its_schedule(tick, clock):
    tick()
    claim_one("jobs").reject("NotRetried", error=KeyError())
    clock.advance(61)

    assert problems()[0].text.startswith("Schedule ping (jobs) has not succeeded for 1 min 1 s")
    assert "PROBLEM: Schedule ping (jobs)" in mqlite("why", "ping")


def test_problem_names_a_schedule_once_and_has_a_command_that_retries(settings, queue, clock):
    settings.MQLITE = {"SCHEDULES": {"jobs": {"every": 60, "queue": "jobs", "data": None}}}
    for _ in range(2):
        Dispatcher.of_project("default").poll()
        clock.advance(60)
    claim_one("jobs").reject("NotRetried", error=KeyError())
    clock.advance(61)

    problem = problems()[0]

    assert problem.text.startswith("Schedule jobs has not succeeded")
    assert "`manage.py mqlite retry jobs --error-class KeyError`" in problem.advice


def test_other_schedules_of_a_deployment_alert_only_if_they_last(settings, clock):
    settings.MQLITE = {"SCHEDULES": {"new": {"every": 60, "queue": "jobs"}}}
    loaded_at = clock.now_ms()
    assert codes() == ["not_loaded"]
    assert lasting_problems("default", loaded_at=loaded_at) == []

    clock.advance(61)

    assert [p.code for p in lasting_problems("default", loaded_at=loaded_at)] == ["not_loaded"]


def test_new_process_reports_an_unloaded_schedule_if_no_worker_runs(settings, clock):
    def codes_of_a_new_process():
        return [problem.code for problem in lasting_problems("default", loaded_at=clock.now_ms())]

    settings.MQLITE = {"SCHEDULES": {"new": {"every": 60, "queue": "jobs"}}}
    assert codes_of_a_new_process() == ["not_loaded"]

    register("default", record())
    unregister("default", "w1", died=False)
    assert codes_of_a_new_process() == []

    clock.advance(61)
    assert codes_of_a_new_process() == ["not_loaded"]


def test_module_that_only_a_worker_cannot_import_is_named_with_its_schedules(tick, clock):
    clock.advance(121)

    (problem,) = problems(import_errors=("Module 'shop.tasks' cannot be imported",))

    assert problem.text == (
        "In worker w1: Module 'shop.tasks' cannot be imported. These schedules do not run: ping."
    )


@pytest.mark.parametrize(
    ("source", "expected"),
    [("from django_mqlite import task", ["broken_code"]), ("from huey import task", [])],
)
def test_broken_module_of_another_queue_is_no_problem(
    settings, tmp_path, monkeypatch, source, expected
):
    app = tmp_path / f"app_with_{len(expected)}_problems"
    app.mkdir()
    (app / "__init__.py").touch()
    (app / "tasks.py").write_text(f"import missing_package\n{source}\n")
    monkeypatch.syspath_prepend(tmp_path)
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, app.name]

    assert codes() == expected
    with pytest.raises(CommandError, match=r"a broken module declares it.*missing_package"):
        mqlite("why", "nightly")
    assert diagnose("default", thorough=False).healthy == (not expected)
    with pytest.raises(ScheduleNotFound, match="missing_package"):
        Schedule.objects.status("nightly")


# Alerts


UNSERVED, LATE = (Problem(code=c, queue="jobs", text=c, advice="") for c in ("unserved", "late"))


@pytest.mark.rule("29.2")
def test_problem_that_flickers_or_changes_its_cause_is_one_alert(clock):
    changes = []
    for current in ([UNSERVED], [LATE], [], [LATE], [], [], [], [], [LATE]):
        began, ended, *_ = update_alerts("default", current, max_age_ms=60_000)
        changes.append("+" * len(began) + "-" * len(ended))
        clock.advance(15)

    assert changes == ["+", "", "", "", "", "", "-", "", "+"]


@pytest.mark.rule("29.2")
def test_slower_of_two_workers_announces_nothing():
    def found_meanwhile():
        assert update_alerts("default", [LATE], max_age_ms=60_000).began
        yield LATE

    assert not any(update_alerts("default", found_meanwhile(), max_age_ms=60_000))


def check(worker):
    alerts = Alerts("default", worker)
    alerts._is_first = False
    alerts.poll()
    alerts.close()


@pytest.mark.rule("29.2")
def test_only_the_newest_worker_checks_and_an_idle_check_only_reads():
    for started_at, name in enumerate(("old", "new")):
        register("default", record(name, started_at=started_at, alerts=True))
    register("default", record("without alerts", started_at=9))
    register("default", record("restarting", started_at=timing.now_ms(), alerts=True))
    counts = []
    for name in ("old", "new"):
        with CaptureQueriesContext(connection) as queries:
            check(name)
        counts.append(len(queries))

    assert counts == [1, 8 + 4 * (connection.vendor == "postgresql")]
    assert not {query["sql"].split()[0] for query in queries} & {"INSERT", "UPDATE", "DELETE"}


@pytest.mark.rule("29.2")
def test_many_problems_at_once_are_few_errors(clock, make_queue, caplog):
    for number in range(12):
        enqueue(make_queue(f"tenant-{number}").name, None)
    clock.advance(61)
    register("default", record(alerts=True))
    received = []

    def receive(sender, *, problem, **facts):
        received.append(problem.queue)
        raise KeyError

    problem_began.connect(receive)
    check("w1")
    check("w1")
    problem_began.disconnect(receive)

    levels = [line.levelname for line in caplog.records if line.name == "django_mqlite.health"]
    assert (levels, len(received)) == (["ERROR"] * 10 + ["WARNING"] * 2, 12)


@pytest.mark.rule("29.2")
def test_silent_mail_server_delays_neither_the_log_nor_the_signal(clock, monkeypatch, caplog):
    seen = []

    def send_mail(handler, *arguments, **options):
        seen.append((len(caplog.records), handler.lock._is_owned()))

    handler = type("Handler", (AdminEmailHandler,), {"send_mail": send_mail})()
    monkeypatch.setattr(logging.getLogger("django"), "handlers", [handler])
    enqueue("jobs", None)
    clock.advance(61)
    register("default", record(alerts=True))
    caplog.clear()

    check("w1")

    assert seen == [(1, False)]


@pytest.mark.rule("29.2")
@pytest.mark.parametrize(("deaths", "errors"), [(1, 0), (2, 1)])
def test_worker_in_a_crash_loop_alerts_before_its_first_claim(clock, caplog, deaths, errors):
    enqueue_call(TASK)
    clock.advance(61)
    for name in map(str, range(deaths)):
        register("default", record(name))
        unregister("default", name, died=True)
    register("default", record(alerts=True))

    Alerts("default", "w1").poll()

    assert caplog.text.count("problem late has begun") == errors


@pytest.mark.parametrize(("error", "has_traceback"), [(OperationalError, False), (KeyError, True)])
def test_failed_check_logs_a_traceback_only_for_a_bug(caplog, error, has_traceback):
    def fail(*_):
        raise error

    with connection.execute_wrapper(fail):
        check("w1")

    assert f"the check for problems has failed with {error.__name__}" in caplog.text
    assert ("Traceback" in caplog.text) == has_traceback


# The view for uptime monitors


@pytest.fixture
def get(monkeypatch):
    monkeypatch.setattr(view, "verdict", view.Verdict())
    return lambda: view.health(RequestFactory().get("/health/"))


@pytest.mark.rule("29.3")
def test_view_answers_503_without_details_or_an_error_record(get, clock, caplog):
    enqueue("jobs", None)
    assert get().status_code == 200

    clock.advance(61)
    response = get()
    log_response("Service Unavailable", response=response)  # as Django's handler does
    with CaptureQueriesContext(connection) as queries:
        assert get().status_code == 503

    assert (response.status_code, response.content, len(queries)) == (503, b"unhealthy\n", 0)
    assert [line for line in caplog.records if line.levelno >= logging.ERROR] == []
    claim_one("jobs").complete()
    clock.advance(61)
    assert get().status_code == 200


@pytest.mark.rule("29.3")
def test_view_answers_503_while_the_database_is_down(get):
    def refuse(*arguments):
        raise OperationalError

    with connection.execute_wrapper(refuse):
        assert get().status_code == 503


@pytest.mark.postgresql_only("SQLite has no other databases")
def test_transaction_in_another_database_is_no_problem():
    name = postgresql.create_database()
    other = connection.copy()
    other.settings_dict["NAME"] = name
    try:
        with closing(other), other.cursor() as cursor:
            cursor.execute("BEGIN; SELECT txid_current(); SELECT pg_sleep(0.6)")
            assert oldest_transaction("default") == 0
    finally:
        postgresql.drop_database(name)


# The overview


def test_overview_has_the_cause_only_for_those_who_may_view_messages(clock, viewer, make_staff):
    fail()
    clock.advance(61)
    (problem,) = problems()

    full, limited = (text_of(user.get(QUEUES)) for user in (viewer, make_staff("view_queue")))

    assert "Work keeps failing in queue jobs" in limited
    assert all(part in full for part in problem.text.removesuffix(".").split(": "))
    assert f'/{problem.message}/change/">Traceback</a>' in full
    assert ">Failing<" in full
    assert "charge" not in limited
