"""What `why`, `show`, the monitoring and the broker report about runs."""

import json
from io import StringIO

import pytest
from django.core.management import CommandError, call_command

from django_mqlite.http.errors import refusal_of
from django_mqlite.http.metrics import render
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.health import health
from django_mqlite.monitoring.statistics.task_stats import task_stats
from django_mqlite.queue.support import batches
from django_mqlite.task_facts import task_facts
from django_mqlite.timing import iso, moment
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from django_mqlite.workflows import Call, batch, cancel, send, workflow
from django_mqlite.workflows.sweep import sweep
from tests.support.operations import dead_letter, poll_until_idle
from tests.support.runs import mqlite

from .shown import broken, child, fan_out, message_of, order, started


@pytest.fixture(autouse=True)
def _queues(default_queue, make_queue, settings):
    settings.MQLITE = {"QUEUES": {"default": {}, "elsewhere": {}}}
    make_queue("elsewhere")
    broken.clear()


def sleeping():
    send(result := order.enqueue(), "packed")
    return result


def members():
    return batch([Call(child.using(queue_name="elsewhere"), 1)], then=Call(child, 2))


WAITING = [
    (order.enqueue, "waiting_for_event", "the event “packed” until", {"step": "packed"}),
    (lambda: order.enqueue(timeout=None), "waiting_for_event", "without a", {"deadline": None}),
    (sleeping, "sleeping", "sleeps at step “pause” until", {"step": "pause"}),
    (members, "waiting_for_children", "waits for 1 of 1 calls of its batch", {"pending": 1}),
    (
        lambda: fan_out.enqueue(3, late=4),
        "waiting_for_children",
        "waits for 4 of 7 calls of step “load” (1 failed)",
        {"total": 7, "succeeded": 2, "failed": 1, "pending": 4},
    ),
]


@pytest.mark.parametrize(("start", "code", "text", "facts"), WAITING)
def test_why_names_what_a_run_waits_for(start, code, text, facts):
    broken.add("item-0")
    run = started(start())

    why = json.loads(mqlite("why", run.pk, "--json"))

    assert why["code"] == code
    assert text in why["text"]
    assert why["facts"].items() >= {"id": run.pk, **facts}.items()


def test_why_follows_a_run_to_its_deadline(clock):
    run = message_of(result := order.enqueue())
    assert run.explain().code == "no_worker"

    assert started(result).explain().facts["deadline"] == iso(clock.ms + 3_600_000)
    clock.advance(3_600)
    assert run.explain().code == "due"


@pytest.mark.parametrize(
    ("act", "code"), [(cancel, "cancelling"), (lambda run: send(run, "packed"), "waking")]
)
def test_why_reports_a_run_that_the_sweep_has_yet_to_wake(act, code):
    """The sweep follows the commit, which this test never reaches."""
    run = started(result := order.enqueue())

    act(result)

    assert run.explain().code == code
    assert run.explain().text.endswith("; start `manage.py runworker`")
    poll_until_idle("default")
    assert message_of(result).state == "active"


def test_why_adds_what_delays_a_cancellation():
    cancel(result := order.enqueue())

    why = message_of(result).explain()

    assert why.code == "cancelling"
    assert "now: no live worker serves" in why.text


def test_why_does_not_mistake_a_paced_redrive_for_a_wait():
    run = started(result := order.enqueue())
    result.discard()

    DeadLetter.objects.redrive([run.pk], delay=60)

    assert run.explain().code == "redrive_paced"


waits, delivered = [], []


@workflow
def changing(flow):
    delivered[:] = [flow.context.message]
    for name in waits:
        flow.wait(name)


def test_why_names_the_open_step_after_a_step_was_inserted_before_it():
    waits[:] = ["old"]
    run = started(result := changing.enqueue())
    waits[:] = ["new", "old"]
    send(result, "new")
    Message.objects.activate(run.pk)

    assert started(result).explain().facts["step"] == "old"


@pytest.mark.parametrize("timeout", [None, 86_400])
def test_waiting_run_raises_no_alarm_and_is_no_retry(clock, make_queue, settings, timeout):
    grouped = order.using(group_id="customer")
    run = started(grouped.enqueue(timeout=timeout))
    behind = message_of(grouped.enqueue())
    clock.advance(3_600)

    report = health("default")

    assert (report.problems, report.retrying, report.recent_dead_letters) == ((), 0, 0)
    assert behind.explain().facts["head_code"] == "waiting_for_event"
    assert Message.objects.find(state="retrying").ids == ()
    assert f"blocked by #{run.pk}" in mqlite("stats")
    assert b'django_mqlite_queue_retrying{queue="default"} 0.0' in render("default")


def test_suspension_is_not_a_failure_in_the_figures_or_in_the_result():
    waits[:] = ["packed"]
    run = started(changing.enqueue())
    entry = WorkerEntry(WorkerOptions(using="default", queues=("default",)))

    entry.observer.delivery_ended(delivered[-1])
    entry.refresh(in_flight=0)

    (overview,) = (row for row in Queue.objects.overview() if row.stats.queue == "default")
    assert sum(period.failed for period in overview.half_hours) == 0
    assert [task.name for task in task_stats("default") if task.counts.last_runs] == []
    assert (task_facts(run).status, task_facts(run).errors) == ("READY", [])


def test_run_that_is_only_delayed_still_blocks_like_any_message(clock):

    order.using(group_id="customer", run_after=moment(clock.ms + 86_400_000)).enqueue()
    order.using(group_id="customer").enqueue()
    clock.advance(3_600)

    assert [problem.code for problem in health("default").found] == ["stuck"]


def test_woken_run_is_not_late_by_the_length_of_its_wait(clock):
    started(result := order.enqueue(timeout=None))
    clock.advance(86_400)

    send(result, "packed")
    sweep("default", limit=1)

    assert health("default").oldest_due_age == 0


@pytest.mark.parametrize(("command", "timeout"), [("run-now", 60), ("activate", None)])
def test_waking_command_warns_that_the_wait_goes_on(command, timeout):
    run = started(result := order.enqueue(timeout=timeout))

    assert "does not end the wait" in mqlite(command, run.pk)
    assert started(result).explain().code == "waiting_for_event"


def test_cancel_command_keeps_a_waiting_run_and_names_its_wait():
    run = started(order.enqueue())
    output = StringIO()

    with pytest.raises((CommandError, SystemExit)):
        call_command("mqlite", "cancel", str(run.pk), "--yes", stdout=output)

    assert "not cancelled: it is a workflow run that waits for the event" in output.getvalue()
    assert "django_mqlite.workflows.cancel()" in output.getvalue()


def test_show_prints_steps_children_and_the_parent():
    broken.add("item-1")
    run = started(fan_out.enqueue(2))
    failed, done = run.pk + 2, run.pk + 1

    text, document = mqlite("show", run.pk), json.loads(mqlite("show", run.pk, "--json"))

    assert "load (gather): failed at " in text
    assert "    2 total, 1 succeeded, 1 failed, 0 pending\n" in text
    assert "Broken: cannot handle item-1\n" in text
    (step,) = document["steps"]
    assert step["counts"] == {"total": 2, "succeeded": 1, "failed": 1, "pending": 0}
    assert [(row["id"], row["value"]) for row in step["children"]] == [
        (failed, None),
        (done, "item-0"),
    ]
    assert document["can_resume"] is True
    assert json.loads(mqlite("show", done, "--json"))["parent"] == {"run": run.pk, "step": "load"}


def test_show_escapes_control_characters_and_warns_of_a_useless_redrive():
    send(result := order.enqueue(timeout=0), "\x1b[2J", "\x9b")

    text = mqlite("show", started(result).pk)

    assert text.replace("\n", "").isprintable()
    assert "packed (wait, deadline " in text
    assert text.endswith("in the same way. Enqueue a new run, which repeats every step.\n")


def test_refused_bulk_redrive_reports_what_it_has_done(monkeypatch, clock):
    monkeypatch.setattr(batches, "BATCH", 2)
    for _ in range(3):
        dead_letter("default")
    run = started(order.enqueue(timeout=0))

    with pytest.raises(
        CommandError, match=rf"#{run.pk} is a workflow run.*before this: 2\.$"
    ) as caught:
        mqlite("redrive", "default", "--into", "elsewhere", "--yes")

    assert Message.objects.filter(queue="elsewhere").count() == 2
    refusal = refusal_of(caught.value.__cause__)
    assert (refusal.status, refusal.code) == (409, "failed_precondition")
    assert refusal.message == str(caught.value)
