"""After a bad release, the advice of `health`, `retry` and the admin leads to finished work."""

import re
import shlex
from io import StringIO

import pytest
from django.core.management import call_command

from django_mqlite import Reject
from django_mqlite.models import DeadLetter, Message
from django_mqlite.monitoring.health import find_problems
from django_mqlite.queue.workers import register
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, batch, cancel
from django_mqlite.workflows.display import retry_advice
from tests.integration.admin.conftest import VIEW, make_staff  # noqa: F401 - a fixture
from tests.integration.admin.pages import hidden_in, text_of
from tests.support.operations import dead_letter, record
from tests.support.runs import (
    any_task,
    child,
    counting,
    default_queue,  # noqa: F401
    done,
    fail,
    message_of,
    mqlite,
    nested,
    note,
    start,
    value_of,
)

# ruff: noqa: F811 - the fixture above

STEP = "100% of pages"


def pages():
    def read(context):
        return note("page") if "fixed" in done else 1 / 0

    return [child(read) for _ in range(3)]


def plain(flow):
    return len(flow.gather(STEP, pages()))


def apologizing(flow):
    try:
        return plain(flow)
    except StepFailed:
        flow.step("mail", note, "mail")
        raise


def ignoring(flow):
    try:
        return plain(flow)
    except StepFailed:
        return 0


def advice_of_health(clock):
    drain()
    clock.advance(3_600)
    register("default", record(queues=("default",)))
    (problem,) = (p for p in find_problems("default") if p.task == any_task.module_path)
    return problem.advice


@pytest.mark.sample
@pytest.mark.parametrize(
    "code",
    [
        plain,
        apologizing,
        lambda flow: flow.call("inner", nested(plain)),
        lambda flow: flow.call("inner", nested(apologizing)),
    ],
    ids=["last step", "later step", "nested", "nested with a later step"],
)
def test_command_that_health_advises_finishes_the_run(code, clock):
    run = start(code)
    _show, *commands, _others = re.findall("`manage.py mqlite (.*?)`", advice_of_health(clock))
    note("fixed")

    for command in commands:
        mqlite(*shlex.split(command), "--yes")
        drain()

    assert (value_of(run), done.count("page")) == (3, 3)


@pytest.mark.parametrize(
    ("enqueue", "advice"),
    [
        (lambda: batch(pages(), then=counting()), "--force` runs only the failed calls again"),
        (lambda: start(ignoring), "Enqueue a new run, which repeats every step."),
        (
            lambda: batch(pages()),
            f"retry --task {any_task.module_path} --error-class ZeroDivisionError` retries",
        ),
    ],
    ids=["batch", "run that has succeeded", "batch without a callback"],
)
def test_health_advises_a_retry_only_if_it_is_not_skipped(enqueue, advice, clock):
    enqueue()

    assert advice in advice_of_health(clock)


def test_run_that_still_waits_needs_only_the_retry(clock):
    start(lambda flow: flow.gather(STEP, [*pages(), child(int, run_after="30d")]))

    assert advice_of_health(clock).endswith("retries what has failed.")


def advice_of_retry(*arguments):
    register("default", record(queues=("default",)))
    notes = StringIO()
    call_command("mqlite", "retry", *arguments, "--yes", stdout=StringIO(), stderr=notes)
    return notes.getvalue().splitlines()


def test_retry_of_the_children_names_the_run_that_stays_failed():
    run = start(plain)
    drain()
    id = message_of(run).pk

    assert advice_of_retry("--task", any_task.module_path) == [
        f"#{id} has stopped: `manage.py mqlite retry --id {id}` resumes it."
    ]


def test_retry_has_no_advice_for_work_that_it_retries_or_that_was_cancelled():
    start(lambda flow: fail(Reject("NoQuota")))
    runs = [start(lambda flow: flow.wait("event")), batch([child(int, run_after=60)])]
    drain()
    assert all(map(cancel, runs))
    drain()

    (note,) = advice_of_retry("default")
    assert note.startswith("1 discarded call left alone.")
    assert len(drain()) == 1


def test_retry_says_that_its_advice_is_incomplete(monkeypatch):
    monkeypatch.setattr(retry_advice, "MAX_ADVISED", 2)
    for _ in range(3):
        start(apologizing)
    drain()

    more, for_all = advice_of_retry("default")[2:]

    assert more.startswith("There are more.")
    assert for_all.startswith("`manage.py mqlite reopen`")


def test_retry_advises_once_for_each_run_that_has_moved_on():
    runs = [start(apologizing), batch(pages(), then=counting()), start(ignoring)]
    drain()
    first, second, gone = (message_of(run).pk for run in runs)
    Message.objects.filter(pk=gone).delete()

    assert advice_of_retry("default") == [
        (
            f"Run #{first} has moved on, so a retry skips its work. Enqueue a new run, which "
            "repeats every step, or, if nothing was undone, use "
            f"`manage.py mqlite resume-run {first} reopen --step='{STEP}'`."
        ),
        (
            f"Batch #{second} has moved on, so a retry skips its calls. `manage.py mqlite retry "
            f"--parent {second} --force` runs only the failed calls again, without the callback. "
            "So does “Retry failed calls” on the batch's page in the admin."
        ),
        (
            f"The run or batch #{gone} was deleted, so a retry skips its calls. If it has undone "
            f"nothing, `manage.py mqlite retry --parent {gone} --force` runs only the failed ones "
            "again."
        ),
    ]


@pytest.mark.parametrize("sees_runs", [True, False])
def test_admin_advises_before_and_after_a_retry(make_staff, sees_runs):
    staff = make_staff(*(VIEW if sees_runs else ["view_deadletter"]), "redrive_message")
    run = batch(pages(), then=counting())
    drain()
    advice = f"Batch #{message_of(run).pk} has moved on, so a retry skips its calls."
    dead_letter("default")  # a retry that would skip every call is not confirmed
    selected = {"action": "redrive", "_selected_action": [m.pk for m in DeadLetter.objects.all()]}

    question = staff.post(url := "/admin/django_mqlite/deadletter/", selected)
    answer = staff.post(url, hidden_in(text_of(question)), follow=True)

    assert [advice in text_of(page) for page in (question, answer)] == [sees_runs] * 2
    assert "Kept 3 " in text_of(answer)
