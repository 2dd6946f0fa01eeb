"""Results, progress bars, workflows and batches, when acme has an id of globex."""

import re
from contextlib import suppress
from html import unescape

from django.tasks import default_task_backend
from django.tasks.exceptions import TaskResultDoesNotExist
from django_tenants.utils import schema_context

from django_mqlite.models import DeadLetter, Message
from django_mqlite.workflows import Call, batch, cancel, resume, send
from tests.neighbors.isolation.steps import (
    TENANTS,
    Browser,
    assert_equal,
    assert_in,
    assert_not_in,
    assert_raises,
    finished,
    in_each_tenant,
    message_of,
    mqlite,
    only_in_acme,
    wait_for_state,
)
from tests.neighbors.isolation.tasks import approve, echo, fail


def check_result_is_found_only_by_its_tenant():
    for task in (echo, echo.using(message_id="welcome-7")):
        results = in_each_tenant(lambda _, task=task: finished(task.enqueue("hello")))

        with only_in_acme():
            assert_equal(echo.get_result(results["acme"].id).return_value, "hello in acme")
            for source in (echo, default_task_backend):
                assert_raises(TaskResultDoesNotExist, source.get_result, results["globex"].id)

        for name, result in results.items():
            assert_equal(echo.get_result(result.id).return_value, f"hello in {name}")
    values = in_each_tenant(lambda _: echo.get_result("welcome-7").return_value)
    assert_equal(values, {name: f"hello in {name}" for name in TENANTS})


def check_result_object_works_anywhere():
    with schema_context("globex"):
        result = echo.enqueue("hello")

    with schema_context("acme"):
        finished(result).refresh()

    assert_equal(result.return_value, "hello in globex")


def check_operations_by_id():
    failed = in_each_tenant(lambda name: message_of(finished(fail.enqueue(name))))
    later = in_each_tenant(lambda name: message_of(echo.using(run_after="1d").enqueue(name)))

    with only_in_acme():
        other = later["globex"]
        assert_equal(Message.objects.run_now(other.pk), False)
        for id in (other.pk, other.message_id):
            assert_equal(Message.objects.cancel(id), False)
            assert_equal(Message.objects.discard(id), False)
        assert_equal(DeadLetter.objects.redrive([failed["globex"].pk]), 0)
        assert_equal(DeadLetter.objects.purge([failed["globex"].pk]), 0)
        with suppress(DeadLetter.DoesNotExist, LookupError):
            DeadLetter.objects.redrive_with(failed["globex"].pk, {"args": ["acme"], "kwargs": {}})

        assert_equal(Message.objects.cancel(later["acme"].pk), True)
        assert_equal(DeadLetter.objects.purge([message.pk for message in failed.values()]), 1)


def check_reading_methods_of_the_managers():
    failed = in_each_tenant(lambda name: message_of(finished(fail.enqueue(name))))
    own = [failed["acme"].pk]

    with only_in_acme():
        assert_equal([message.pk for message in DeadLetter.objects.peek("default")], own)
        assert_equal([message.pk for message in Message.objects.browse("default")], own)
        assert_not_in("OverflowError", str(DeadLetter.objects.count_by_error()))
        assert_not_in("OverflowError", str(Message.objects.explain(failed["globex"].pk)))


def check_progress_bar():
    browsers = {name: Browser(name) for name in TENANTS}
    for task in (echo, fail):
        results = in_each_tenant(lambda name, task=task: finished(task.enqueue(f"row of {name}")))
        bars = {
            name: browsers[name].get("/bar/", {"id": results[name].id}).text for name in TENANTS
        }
        url = unescape(re.search(r'data-url="(.+?)"', bars["globex"])[1])

        foreign_bar = browsers["acme"].get("/bar/", {"id": results["globex"].id}).text

        assert_in("row of acme", bars["acme"])
        assert_in('data-status="unknown"', foreign_bar)
        assert_not_in("globex", foreign_bar)
        assert_in("row of globex", browsers["globex"].get(url).text)
        assert_not_in("globex", browsers["acme"].get(url).text, "with the token of globex")


def waiting_runs():
    task = approve.using(message_id="expense-7")
    return in_each_tenant(lambda name: wait_for_state(task.enqueue(name), "deferred"))


def check_workflow_events():
    runs = waiting_runs()
    other = runs["globex"]

    with only_in_acme():
        assert_equal(send(other.id, "decision", "from acme"), False)
        for id in (other.id, message_of(other).pk):
            assert_equal(mqlite("send-event", id, "decision", '"from acme"').code, 1)
        assert_equal(send("expense-7", "decision", "yes"), True)
        assert_equal(finished(runs["acme"]).return_value, ["acme", "yes"])

    assert_equal(send(other.id, "decision", "from the operator"), True)
    assert_equal(finished(other).return_value, ["globex", "from the operator"])


def check_workflow_cancellation():
    runs = waiting_runs()
    other = runs["globex"]

    with only_in_acme():
        assert_equal(cancel(other.id), False)
        for id in (other.id, message_of(other).pk):
            assert_equal(mqlite("cancel-run", id, "--yes").code, 1)
        assert_not_in(other.id, mqlite("list", "--runs=all", "--json").text)
        assert_equal(cancel("expense-7"), True)
        assert_equal(finished(runs["acme"]).status, "FAILED")


def check_failed_run_is_not_resumed():
    other = waiting_runs()["globex"]
    other.discard()

    with only_in_acme():
        assert_equal(cancel(other.id, resume=True), False)
        with suppress(ValueError):
            assert not resume(other.id, "retry")


def check_batches():
    def start(name):
        calls = [Call(echo, "member"), Call(fail, name)]
        return finished(batch(calls, then=Call(echo.using(message_id="import-7"), "callback")))

    results = in_each_tenant(start)
    own, other = (message_of(results[name]).pk for name in ("acme", "globex"))

    with only_in_acme():
        result = echo.get_result("import-7")
        assert_equal(result.return_value, "callback in acme")
        assert_equal((result.batch.succeeded, result.batch.failed), (1, 1))
        assert_equal(result.batch.outcomes()[0].value, "member in acme")
        assert_raises(TaskResultDoesNotExist, echo.get_result, results["globex"].id)
        assert_in("KeyError", mqlite("list", f"--parent={own}", "--json").text)
        assert_not_in("OverflowError", mqlite("list", f"--parent={other}", "--json").text)
        mqlite("retry", f"--parent={other}", "--force", "--yes")
        failures = [outcome.id for outcome in results["globex"].batch.outcomes()]
        assert_equal(DeadLetter.objects.redrive(failures, force=True), 0)


def check_batch_cancellation():
    results = in_each_tenant(lambda name: batch([Call(echo.using(run_after="1d"), name)]))

    with only_in_acme():
        assert_equal(cancel(results["globex"].id), False)
        assert_equal(cancel(results["acme"].id), True)
        assert_equal(finished(results["acme"]).status, "FAILED")
