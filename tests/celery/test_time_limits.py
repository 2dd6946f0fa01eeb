"""Soft and hard time limits under drain(). Each task runs until a limit ends it."""

import random
import subprocess
import threading
import time
from contextlib import suppress
from multiprocessing.process import BaseProcess

import psutil
import pytest
from celery.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded
from django.db import connection, transaction
from opentelemetry import context

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.worker.running.watcher import Watcher
from django_mqlite.worker.surroundings.activity import track_subprocesses
from tests.support.waiting import PATIENCE, wait_until

SHORT = 0.02

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n) SELECT count(*) FROM n"


repeating = threading.Event()


@pytest.fixture
def patient_watcher(monkeypatch):
    """Hold the watcher back until the task is in repeat(), however slow the machine is."""
    run = Watcher._run

    def run_later(watcher):
        repeating.wait(PATIENCE)
        repeating.clear()
        run(watcher)

    repeating.clear()
    monkeypatch.setattr(Watcher, "_run", run_later)


def repeat(step=lambda: None):
    deadline = time.monotonic() + PATIENCE
    repeating.set()
    while time.monotonic() < deadline:
        step()


def query():
    with connection.cursor() as cursor:
        cursor.execute(ENDLESS)


def write():
    with transaction.atomic(), transaction.atomic():
        Message.objects.exists()


@pytest.mark.parametrize("seconds", [SHORT, str(SHORT)], ids=["number", "text"])
@pytest.mark.parametrize("source", ["task", "call", "header", "annotation", "setting"])
@pytest.mark.parametrize(
    ("option", "error"),
    [("soft_time_limit", SoftTimeLimitExceeded), ("time_limit", TimeLimitExceeded)],
)
def test_limit_ends_a_busy_task_once(app, task, source, option, error, seconds):
    limit, runs = {option: seconds}, []
    headers = {"timelimit": [limit.get("time_limit"), limit.get("soft_time_limit")]}
    if source == "annotation":
        app.conf.task_annotations = {"spin": limit}
        vars(app).pop("annotations", None)
    if source == "setting":
        app.conf[f"task_{option}"] = seconds
        vars(app).pop("Task")  # a new base class reads the settings again

    @task(acks_late=True, **limit if source == "task" else {})
    def spin():
        repeat()
        runs.append("not interrupted")

    result = spin.apply_async(**{"call": limit, "header": {"headers": headers}}.get(source, {}))

    assert len(drain()) == 1
    assert (type(result.result), runs, DeadLetter.objects.count()) == (error, [], 1)


@pytest.mark.parametrize("option", ["soft_time_limit", "time_limit"])
@pytest.mark.parametrize("text", ["300", " 300.5 ", "", "0", "inf"])
def test_task_with_a_limit_as_text_retries_and_succeeds(task, option, text):
    @task(bind=True, **{option: text})
    def flaky(self):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return "done"

    result = flaky.delay()
    drain()

    assert (result.result, DeadLetter.objects.count()) == ("done", 0)


@pytest.mark.parametrize("option", ["soft_time_limit", "time_limit"])
@pytest.mark.parametrize("text", ["5m", "nan", "-5"])
def test_call_with_an_invalid_limit_is_refused(add, option, text):
    with pytest.raises(ValueError, match=f"'{text}' is not a valid {option}: use a number"):
        add.apply_async((1, 2), **{option: text})

    assert not Message.objects.exists()


@pytest.mark.parametrize("option", ["soft_time_limit", "time_limit"])
def test_task_with_an_invalid_limit_waits_as_a_dead_letter(task, option):
    runs = []
    note = task(lambda: runs.append("ran"))
    note.delay()
    setattr(note, option, "5m")

    drain()
    letter = DeadLetter.objects.get()
    assert (runs, letter.dead_letter_reason) == ([], "InvalidTimeLimit")
    assert letter.dead_letter_description.startswith(f"'5m' is not a valid {option}")

    setattr(note, option, "300")
    DeadLetter.objects.redrive([letter.pk])
    drain()
    assert runs == ["ran"]


@pytest.mark.sample
@pytest.mark.parametrize(
    "step",
    [
        pytest.param(query, marks=pytest.mark.not_on_libsql("cancels a query")),
        write,
        lambda: time.sleep(0.001),
    ],
)
def test_task_can_catch_its_soft_limit_and_use_the_database(task, add, step, patient_watcher):
    @task(soft_time_limit=SHORT)
    def careful():
        try:
            repeat(step)
        except SoftTimeLimitExceeded:
            return add.delay(1, 2).id

    result = careful.delay()
    drain(raise_errors=True)

    assert add.AsyncResult(result.get()).get() == 3


def test_soft_limit_leaves_no_transaction_of_delay_open(task, add, patient_watcher):
    @task
    def send():
        with suppress(SoftTimeLimitExceeded):
            repeat(lambda: add.apply_async((1, 2), countdown=3600))
        return connection.get_autocommit()

    chance = random.Random(1)
    results = [send.apply_async(soft_time_limit=chance.uniform(0.001, 0.005)) for _ in range(20)]
    drain()

    assert [result.result for result in results] == [True] * 20


def test_soft_limit_during_serialization_keeps_its_class(task, add):
    class Slow:
        def __json__(self):
            deadline = time.monotonic() + 10 * SHORT
            while time.monotonic() < deadline:
                pass
            return 1

    @task(soft_time_limit=SHORT)
    def send():
        add.apply_async((Slow(), 2), countdown=3600)
        repeat()

    result = send.delay()
    drain()

    assert isinstance(result.result, SoftTimeLimitExceeded)


@pytest.mark.parametrize("name", ["acquire", "release", "start_tracked"])
@pytest.mark.parametrize("module", ["shop.tasks", "contextlib_tasks", "psycopg_tasks"])
def test_limit_ends_a_task_whatever_its_name(task, patient_watcher, name, module):
    ends, code = [], {"__name__": module, "repeating": repeating, "time": time}
    exec(f"def {name}(until):\n repeating.set()\n while time.monotonic() < until: pass", code)

    @task(soft_time_limit=SHORT)
    def work():
        code[name](time.monotonic() + 5)
        ends.append(True)

    result = work.delay()
    drain()

    assert (type(result.result), ends) == (SoftTimeLimitExceeded, [])


def test_limit_waits_until_a_context_manager_has_been_entered(task):
    steps = []

    class Slow:
        def __enter__(self):
            steps.append("begun")
            deadline = time.monotonic() + 3 * SHORT
            while time.monotonic() < deadline:
                pass
            steps.append("ended")

        def __exit__(self, *error):
            pass

    @task(soft_time_limit=SHORT)
    def enter():
        with Slow():
            repeat()

    result = enter.delay()
    drain()

    assert isinstance(result.result, SoftTimeLimitExceeded)
    assert steps != ["begun"]


@pytest.mark.sample
def test_hard_limit_ends_a_task_that_catches_every_error(task, patient_watcher):
    caught = []

    @task(time_limit=SHORT, autoretry_for=(Exception,))
    def stubborn():
        try:
            repeat()
        except Exception as error:  # noqa: BLE001
            caught.append(error)

    result = stubborn.delay()

    assert len(drain()) == 1
    assert (type(result.result), caught) == (TimeLimitExceeded, [])


@pytest.mark.parametrize("retries", [False, True])
def test_task_that_ends_after_its_hard_limit_has_no_successor(task, add, clock, retries):
    @task(bind=True, time_limit=3600)
    def slow(self):
        clock.advance(3601)
        return self.retry() if retries else 1

    result = (slow.s() | add.s(1))()

    assert len(drain()) == 1
    assert isinstance(result.parent.result, TimeLimitExceeded)


def test_limit_does_not_apply_after_the_body(task):
    def outlast_the_alarm(*args):
        alarms = [thread for thread in threading.enumerate() if thread.name == "mqlite-alarm"]
        for alarm in alarms:
            alarm.join(PATIENCE)
        waited.append(any(alarm.is_alive() for alarm in alarms))

    @task(soft_time_limit=3600, on_success=outlast_the_alarm)
    def quick():
        return 1

    waited, result = [], quick.delay()
    drain(raise_errors=True)

    assert (result.get(), waited) == (1, [False])


@pytest.mark.usefixtures("subprocesses")
def test_limit_kills_a_subprocess_that_was_still_starting(task, monkeypatch):
    monkeypatch.setattr(subprocess.Popen, "__init__", subprocess.Popen.__init__)
    monkeypatch.setattr(BaseProcess, "start", BaseProcess.start)
    track_subprocesses()
    earlier = set(psutil.Process().children())

    @task(time_limit=SHORT)
    def start():
        subprocess.run(["sleep", "600"], preexec_fn=lambda: time.sleep(3 * SHORT), check=False)

    def has_ended():
        with suppress(psutil.NoSuchProcess):
            started = set(psutil.Process().children()) - earlier
            return all(child.status() == psutil.STATUS_ZOMBIE for child in started)

    result = start.delay()
    drain()

    assert isinstance(result.result, TimeLimitExceeded)
    wait_until(has_ended, "the subprocess to be killed")


def linger():
    """Start the patient watcher, and run until it has tried to interrupt the task."""
    repeating.set()
    deadline = time.monotonic() + 10 * SHORT
    while time.monotonic() < deadline:
        pass


def test_tracing_of_a_send_does_not_swallow_the_limit(task, add, patient_watcher, monkeypatch):
    def get_current():
        monkeypatch.setattr(context, "get_current", context.Context)
        linger()

    @task(soft_time_limit=SHORT)
    def send():
        monkeypatch.setattr(context, "get_current", get_current)
        add.apply_async((1, 2), countdown=3600)
        repeat()

    result = send.delay()
    drain()

    assert isinstance(result.result, SoftTimeLimitExceeded)


@pytest.mark.parametrize("place", ["the end of atomic()", "a finalizer"])
def test_limit_waits_for_the_calls_of_fragile_code(task, patient_watcher, monkeypatch, place):
    class Garbage:
        def __del__(self):
            linger()

    def get_connection(using):
        monkeypatch.setattr(transaction, "get_connection", original)
        linger()
        return original(using)

    @task(soft_time_limit=SHORT)
    def careful():
        with suppress(SoftTimeLimitExceeded):
            with transaction.atomic():
                if place == "a finalizer":
                    Garbage()
                else:
                    monkeypatch.setattr(transaction, "get_connection", get_connection)
            repeat()
            return "not interrupted"
        return "interrupted"

    original, result = transaction.get_connection, careful.delay()
    drain()

    assert result.result == "interrupted"


def test_hard_limit_of_the_settings_applies_to_a_task_that_lacks_it(app, task):
    spin = task(repeat)  # it has not copied the setting
    app.conf.task_time_limit = SHORT

    result = spin.delay()
    drain()

    assert type(result.result) is TimeLimitExceeded


@pytest.mark.sample
@pytest.mark.parametrize(
    ("own", "seen"), [({}, [[900, 800]] * 2), ({"time_limit": 70}, [[70, 800]])]
)
@pytest.mark.rule("14.1")
def test_raised_limits_apply_to_a_waiting_call_and_its_retry(task, clock, own, seen):
    limits = []

    @task(bind=True, time_limit=60, soft_time_limit=50)
    def slow(self):
        limits.append(list(self.request.timelimit))
        clock.advance(100)
        return self.request.retries or self.retry(countdown=0)

    result = slow.apply_async(**own)
    slow.time_limit, slow.soft_time_limit = 900, 800
    drain()

    assert (limits, result.state) == (seen, "FAILURE" if own else "SUCCESS")
