"""The app and the context in which tasks, chord bodies and errbacks run."""

from contextvars import ContextVar

import pytest
from celery import Celery, chord, current_app, signals

from django_mqlite.handlers.periodic import all_schedules
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain

tenant = ContextVar("tenant", default="public")


@pytest.fixture
def starts():
    """Pass the tenant from each sender to its task, and return the names of started tasks."""
    names = []

    def store(headers, **_):
        headers["tenant"] = tenant.get()

    def enter(task, **_):
        names.append(task.name)
        tenant.set(task.request.get("tenant"))

    def leave(**_):
        tenant.set("public")

    hooks = {
        signals.before_task_publish: store,
        signals.task_prerun: enter,
        signals.task_postrun: leave,
    }
    for signal, receiver in hooks.items():
        signal.connect(receiver)
    yield names
    for signal, receiver in hooks.items():
        signal.disconnect(receiver)


@pytest.mark.parametrize("end", ["success", "failure", "loss", "loss without a chord"])
def test_body_and_errbacks_run_for_the_tenant_of_the_caller(task, add, fail, starts, end):
    seen = []
    body = task(lambda _: seen.append(("body", tenant.get())), name="body")
    inline = task(lambda *_: seen.append(("inline", tenant.get())), name="inline")
    sent = task(lambda _: seen.append(("sent", tenant.get())), name="sent")
    member = fail.s() if end == "failure" else add.s(1, 2)
    last = (member if "without" in end else body.s()).on_error(inline.s()).on_error(sent.s())

    token = tenant.set("acme")
    (last if "without" in end else chord([member], last)).delay()
    tenant.reset(token)
    if "loss" in end:
        Message.objects.claim("celery")[0].reject("WorkerLost")
    drain()

    names = ["body"] if end == "success" else ["inline", "sent"]
    assert sorted(seen) == [(name, "acme") for name in names]
    assert starts.count(member.task) == ("loss" not in end)


def owner(self):
    return [self.app.main, current_app.main]


def test_client_of_another_service_gets_no_tasks_and_no_worker(app, task):
    task(owner, bind=True)
    with Celery("client", broker="mqlite://", set_as_current=False) as client:
        client.task(owner, name="owner", bind=True, shared=False)  # as @shared_task would
        client.conf.task_default_queue = "billing"
        client.send_task("billing.charge")
        result = client.send_task("owner", queue="celery")

        assert len(drain()) == 1
        assert app.AsyncResult(result.id).get() == ["tests"] * 2


@pytest.mark.parametrize(("region", "count"), [("eu", 1), ("us", 2)])
def test_apps_share_only_equal_entries_of_beat(app, region, count):
    with Celery("second", broker="mqlite://", set_as_current=False) as second:
        second.task(owner, shared=False)
        for each_app, argument in ((app, "eu"), (second, region)):
            each_app.conf.beat_schedule = {"sync": {"task": "a", "schedule": 5, "args": [argument]}}

        assert len(all_schedules()) == count


@pytest.mark.parametrize("name", ["second", None])
def test_tasks_of_a_second_app_run_bound_to_it(app, task, name):
    def namesake(self):
        return owner(self)

    with Celery(name, broker="mqlite://", backend="mqlite://", set_as_current=False) as second:
        second.conf.task_default_queue = "second"
        tasks = [
            second.task(namesake, name="owner", bind=True, shared=False),
            task(owner, bind=True),
        ]
        Queue.objects.sync()
        results = [bound.delay() for bound in tasks]
        drain()

        assert [result.get() for result in results] == [[name] * 2, ["tests"] * 2]


def test_expected_error_fails_the_task_without_a_dead_letter(task, fail):
    errors = []
    errback = task(lambda _request, error, _traceback: errors.append(type(error)), name="errback")
    fail.throws = (LookupError,)

    result = fail.s().on_error(errback.s()).delay()
    drain()

    assert (result.state, errors) == ("FAILURE", [KeyError])
    assert not DeadLetter.objects.exists()
