"""Celery's task signals and hooks, and the kinds of task that its tracer runs."""

import logging
from datetime import UTC, datetime
from functools import partial
from unittest import mock

import pydantic
import pytest
from celery import Task, signals
from celery.exceptions import Ignore, Reject
from django.core.checks import run_checks
from django.db import connection

from django_mqlite.celery import NotSupported
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain

pytestmark = pytest.mark.any_database

HOOKS = ("before_start", "on_success", "on_failure", "on_retry", "after_return")
SIGNALS = ("received", "prerun", "postrun", "success", "failure", "retry")
START = ["received", "prerun", "before_start"]


@pytest.fixture
def connect():
    connected = []

    def connect(signal, receiver):
        connected.append((signal, receiver))
        signal.connect(receiver, weak=False)

    yield connect
    for signal, receiver in connected:
        signal.disconnect(receiver)


@pytest.fixture
def observed(task, connect):
    """A decorator of tasks, and the calls of their hooks and signals with the stored states."""
    calls = []

    def record(name, *args, **kwargs):
        states = list(Message.objects.order_by("pk").values_list("state", flat=True))
        calls.append((name, states, connection.in_atomic_block))

    for name in SIGNALS:
        connect(getattr(signals, f"task_{name}"), lambda name=name, **_: record(name))
    base = type("Observed", (Task,), {name: staticmethod(partial(record, name)) for name in HOOKS})
    return partial(task, base=base, bind=True), calls


def succeed(self):
    return 1


def crash(self):
    raise KeyError


def retry(self):
    self.retry(countdown=60)


def ignore(self):
    raise Ignore


def replace(self):
    self.replace(self.s().set(countdown=60))


def requeue(self):
    raise Reject("not now", requeue=True)


@pytest.mark.parametrize("ignore_result", [False, True])
@pytest.mark.parametrize(
    ("body", "names", "unfinished"),
    [
        (succeed, ["on_success", "success", "after_return", "postrun"], []),
        (crash, ["on_failure", "failure", "after_return", "postrun"], ["dead_lettered"]),
        (retry, ["on_retry", "retry", "postrun"], ["scheduled"]),
        (ignore, ["postrun"], []),
        (replace, ["postrun"], ["scheduled"]),
        (requeue, ["postrun"], ["scheduled"]),
    ],
)
@pytest.mark.rule("28.3")
def test_outcome_is_reported_in_order_after_its_commit(
    observed, body, names, unfinished, ignore_result
):
    task, calls = observed
    task(body, ignore_result=ignore_result).delay()

    drain(retries=False)

    assert calls[:3] == [(name, ["locked"], False) for name in START]
    assert [
        (name, [state for state in states if state != "completed"], in_transaction)
        for name, states, in_transaction in calls[3:]
    ] == [(name, unfinished, False) for name in names]


def test_rejected_task_reports_one_failure_after_its_commit(observed):
    task, calls = observed

    @task
    def refuse(self):
        raise Reject("no")

    result = refuse.delay()
    drain()

    assert calls[3][:2] == ("postrun", ["dead_lettered"])
    assert [name for name, *_ in calls].count("failure") == 1
    assert isinstance(result.result, Reject)


def test_signals_have_the_arguments_of_celery(add, connect):
    sent = {}
    for name in ("before_task_publish", "after_task_publish", "task_received", "task_postrun"):
        connect(getattr(signals, name), lambda name=name, **facts: sent.update({name: facts}))

    result = add.apply_async((1,), {"b": 2}, headers={"tenant": "a"})
    drain()

    request, postrun = sent["task_received"]["request"], sent["task_postrun"]
    assert sent["before_task_publish"]["sender"] == sent["after_task_publish"]["sender"] == "add"
    assert (request.id, request.name, request.task) == (result.id, "add", add)
    assert (request.args, request.kwargs, request.request_dict["tenant"]) == ([1], {"b": 2}, "a")
    assert (postrun["task_id"], postrun["state"], postrun["retval"]) == (result.id, "SUCCESS", 3)


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
@pytest.mark.parametrize(
    ("body", "hook", "state", "errbacks"),
    [(crash, "on_failure", "FAILURE", 1), (retry, "on_retry", "RETRY", 0)],
)
def test_failing_hook_does_not_change_the_outcome(task, body, hook, state, errbacks, caplog):
    failing, calls = mock.Mock(side_effect=ValueError("in the hook")), []

    @task
    def errback(request, error, traceback):
        calls.append(error)

    result = task(body, bind=True, **{hook: failing}).apply_async(link_error=errback.s())

    drain(retries=False)

    assert (result.state, failing.call_count, len(calls)) == (state, 1, errbacks)
    assert "in the hook" in caplog.text


def test_failing_before_start_fails_the_task_without_running_it(task):
    runs = []

    @task(before_start=mock.Mock(side_effect=KeyError))
    def guarded():
        runs.append(1)

    result = guarded.delay()

    drain()

    assert (result.state, runs, DeadLetter.objects.count()) == ("FAILURE", [], 1)


def test_custom_call_keeps_the_request_and_can_retry(app):
    class Doubling(Task):
        def __call__(self, *args, **kwargs):
            return 2 * super().__call__(*args, **kwargs)

        def run(self):
            return [self.request.id] if self.request.retries else self.retry(countdown=1)

    first, second = Doubling(), Doubling()
    first.name, second.name = "first", "second"
    results = [app.register_task(first).delay()]
    drain()
    wrapped = Doubling.__call__
    results.append(app.register_task(second).delay())
    drain()

    assert [result.get() for result in results] == [[result.id] * 2 for result in results]
    assert Doubling.__call__ is wrapped


@pytest.mark.parametrize("applies", [False, True])
def test_task_can_run_itself_inside_its_body(task, add, applies):
    @task(bind=True)
    def factorial(self, n):
        return n * (self.apply((n - 1,)).result if applies else self(n - 1)) if n else 1

    result = (factorial.s(4) | add.s(1))()

    assert len(drain()) == 2
    assert result.get() == 25


def test_patched_run_is_used_only_while_it_is_patched(add):
    before = add.delay(1, 1)
    drain()
    with mock.patch.object(add, "run", return_value="patched"):
        during = add.delay(2, 2)
        drain()
        add.run.assert_called_once_with(2, 2)
    after = add.delay(3, 3)
    drain()

    assert [before.get(), during.get(), after.get()] == [2, "patched", 6]


class Point(pydantic.BaseModel):
    x: int


def test_pydantic_task_converts_its_argument_and_result(task):
    @task(pydantic=True)
    def move(point: Point) -> Point:
        return Point(x=point.x + 1)

    result = move.delay({"x": "1"})
    drain()

    assert result.get() == {"x": 2}


def test_coroutine_fails_instead_of_succeeding_without_running(task):
    @task(ignore_result=True)
    async def never_awaited():
        pass

    never_awaited.delay()

    with pytest.raises(NotSupported, match="does not await coroutines"):
        drain(raise_errors=True)


def test_failure_is_one_error_and_no_value_is_logged(add, fail, caplog):
    caplog.set_level(logging.DEBUG, logger="django_mqlite")
    add.delay("secret", "secret")
    fail.delay("secret")

    drain()

    assert [(r.name, r.levelname) for r in caplog.records if r.levelno >= logging.WARNING] == [
        ("django_mqlite", "WARNING"),
        ("celery.app.trace", "ERROR"),
    ]
    assert "secret" not in caplog.text


def test_first_retry_and_the_failure_are_logged_with_a_traceback(task, caplog):
    def look_up():
        return {}["total"]

    task(look_up, autoretry_for=(KeyError,), max_retries=2).delay()

    drain()

    assert [
        (r.levelname, bool(r.exc_info)) for r in caplog.records if r.levelno > logging.INFO
    ] == [
        ("WARNING", True),
        ("WARNING", False),
        ("WARNING", False),
        ("ERROR", True),
    ]


def test_task_that_may_not_run_again_is_not_promised_a_delivery(
    add, caplog, django_capture_on_commit_callbacks
):
    add.delay(1, 2)
    add.delay(3, 4)
    message, released = Message.objects.claim("celery", limit=2)

    with django_capture_on_commit_callbacks(execute=True):
        message.abandon(delay=0, error="its worker process died")
        Message.objects.release(released.pk, seen=released.lease_fingerprint)
    drain()

    assert [letter.dead_letter_reason for letter in DeadLetter.objects.all()] == ["WorkerLost"] * 2
    assert caplog.text.count("it runs again only with acks_late") == 2


def test_check_lists_a_receiver_of_a_signal_that_is_never_sent(app, connect):
    def configure_logs(**_):
        pass

    connect(signals.task_unknown, configure_logs)
    connect(signals.worker_ready, configure_logs)

    (warning,) = [found for found in run_checks(tags=["mqlite"]) if found.id == "mqlite.W042"]
    assert warning.msg.endswith(": the receiver configure_logs of task_unknown.")


def test_before_start_can_store_a_result_and_skip_the_body(task):
    def before_start(self, task_id, *_):
        self.backend.mark_as_done(task_id, "cached")
        raise Ignore

    result = task(crash, bind=True, before_start=before_start).delay()
    drain(raise_errors=True)

    assert result.get() == "cached"


def test_errback_with_stored_arguments_is_never_sent_after_the_commit(task, fail, connect):
    @task
    def errback(task_id, order):
        pass

    def note(**_):
        sent_after_commit.append(Message.objects.filter(state="dead_lettered").exists())

    sent_after_commit = []
    fail.apply_async(link_error=errback.s(7))
    connect(signals.before_task_publish, note)
    drain()

    assert sent_after_commit == [False]


def test_received_task_is_logged_with_the_data_of_celery(add, caplog):
    eta = datetime(2020, 1, 1, tzinfo=UTC)
    result = add.apply_async((1,), {"b": 2}, kwargsrepr="hidden", shadow="sum", eta=eta)

    with caplog.at_level("INFO", "celery.worker.strategy"):
        drain()

    (record,) = (record for record in caplog.records if record.name == "celery.worker.strategy")
    assert record.getMessage() == f"Task sum[{result.id}] received"
    assert record.data == {
        "id": result.id,
        "name": "sum",
        "args": "(1,)",
        "kwargs": "hidden",
        "eta": eta,
    }
