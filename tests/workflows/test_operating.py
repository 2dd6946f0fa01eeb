"""Retrying, resuming, cancelling and discarding runs and batches do what the screens say."""

import re
import shlex
from contextlib import nullcontext, suppress
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse

from django_mqlite import Reject, Retry
from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.observer import WorkerMonitor
from django_mqlite.monitoring.statistics.delivery_stats import periods
from django_mqlite.testing import drain
from django_mqlite.timing import now_ms
from django_mqlite.types import Rejection
from django_mqlite.workflows import Cancelled, StepFailed, batch, cancel, resume
from tests.integration.admin.conftest import VIEW, make_staff  # noqa: F401 - a fixture
from tests.integration.admin.pages import action_of, page_of, text_after, text_of
from tests.integration.tasks.test_progress_bar import poll
from tests.integration.tasks.test_progress_bar import url_of as bar_of
from tests.support.runs import (
    any_task,
    broken,
    child,
    children_of,
    claim,
    counting,
    crash,
    default_queue,  # noqa: F401
    deliver,
    done,
    fail,
    failure_of,
    message_of,
    mqlite,
    nested,
    note,
    noted,
    saga,
    start,
)

from .test_admin import buttons, timeline, url_of

# ruff: noqa: F811 - the fixture above

with_bar = pytest.mark.urls("tests.integration.tasks.test_progress_bar")


@pytest.fixture
def boss(make_staff):
    changes = ("change_message", "enqueue_message", "discard_message", "redrive_message")
    return make_staff(*VIEW, *changes, "empty_queue")


def billing(*, has_callback=True):
    """Return a batch that has charged "a", and has failed to charge "b" and "c"."""
    broken.update("bc")
    result = batch(map(noted, "abc"), then=counting() if has_callback else None)
    drain()
    broken.clear()
    return result


def document(pages):
    """Return the workflow of docs/slow-api.md."""

    def read(flow):
        try:
            flow.gather("pages", pages)
        except Cancelled:
            flow.step("cancelled", note, "cancelled")
            raise
        except StepFailed:
            flow.step("incomplete", note, "incomplete")
            raise

    return read


def page(client, result):
    return text_of(client.get(page_of(message_of(result))))


def notes_of(*arguments):
    call_command("mqlite", *map(str, arguments), stdout=StringIO(), stderr=(notes := StringIO()))
    return notes.getvalue()


@with_bar
@pytest.mark.sample
@pytest.mark.rule("26.17")
@pytest.mark.parametrize("has_callback", [True, False])
def test_bar_of_a_batch_follows_its_retried_members(has_callback):
    result = billing(has_callback=has_callback)
    assert poll(bar_of(result), "text") == ("failed", "1 of 3 succeeded. 2 failed.")

    DeadLetter.objects.all().retry(force=has_callback)
    assert poll(bar_of(result), "text", "finished") == ("running", "1 of 3 succeeded.", False)
    drain()
    Message.objects.filter(pk__in=children_of(result)).delete()

    assert poll(bar_of(result), "text") == ("successful", "3 of 3 succeeded.")
    assert done == ["a", *[(1, 2)] * has_callback, "b", "c"]


def test_page_command_and_result_count_the_members_as_they_are_now(boss):
    result = billing()
    broken.add("c")

    DeadLetter.objects.all().retry(force=True)
    drain()
    result.refresh()

    assert [outcome.value for outcome in result.batch.outcomes()] == ["a", "b", None]
    assert "2 of 3 succeeded, 1 failed, 0 pending" in timeline(boss, message_of(result))
    assert "3 total, 2 succeeded, 1 failed, 0 pending" in mqlite("show", result.id)


def test_button_of_a_batch_retries_only_its_failed_members(boss, make_staff):
    batch = message_of(result := billing())
    url = url_of(batch, "members")
    assert "Retry failed calls…" in buttons(boss, batch)
    assert make_staff(*VIEW).post(url, {"confirmed": "yes"}).status_code == 403

    assert "do not run again" in text_of(boss.post(url))
    assert "were retried" in text_of(boss.post(url, {"confirmed": "yes"}, follow=True))
    drain()

    assert done == ["a", (1, 2), "b", "c"]
    assert "Retry failed calls" not in page(boss, result)


def test_button_of_a_batch_refuses_more_members_than_one_transaction_takes(boss, monkeypatch):
    monkeypatch.setattr("django_mqlite.workflows.display.admin_actions.MAX_MEMBERS", 1)
    batch = message_of(billing())

    answer = boss.post(url_of(batch, "members"), {"confirmed": "yes"}, follow=True)

    assert ("too many" in text_of(answer), DeadLetter.objects.count()) == (True, 2)
    assert "Retry failed calls…" not in buttons(boss, batch)


def test_page_of_a_child_says_that_its_run_may_have_compensated(boss):
    run = stopped(document([noted("ship")]))

    assert "may have compensated" in text_of(boss.get(page_of(Message(pk=children_of(run)[0]))))


def test_page_of_a_retried_child_says_that_its_run_has_stopped(boss):
    run = stopped(MIDDLES["child"])
    ship = Message.objects.get(pk=children_of(run)[0])
    assert "Resume the run" not in text_of(boss.get(page_of(ship)))

    DeadLetter.objects.redrive([ship.pk])

    assert "Resume the run" in text_of(boss.get(page_of(ship)))


@pytest.mark.parametrize("has_callback", [True, False])
def test_batch_counts_a_member_that_was_edited_after_its_end(has_callback):
    result = billing(has_callback=has_callback)

    DeadLetter.objects.redrive_with(children_of(result)[1], {"args": noted("d").args, "kwargs": {}})
    drain()
    result.refresh()

    assert [outcome.value for outcome in result.batch.outcomes()] == ["a", "d", None]


@pytest.mark.rule("26.17")
def test_callback_that_is_retried_waits_for_the_retried_members():
    broken.update(["a", (0, 1)])
    batch([noted("a")], then=counting())
    drain()

    DeadLetter.objects.all().retry(force=True)
    drain()
    assert done == []
    broken.clear()
    DeadLetter.objects.all().retry(force=True)
    drain()

    assert done == ["a", (1, 0)]


def test_members_of_a_discarded_callback_can_be_retried_together():
    broken.update("ab")
    result = batch(map(noted, "ab"), then=child(lambda context: fail()))
    drain(retries=False)
    result.discard()
    broken.clear()

    DeadLetter.objects.redrive(children_of(result), force=True)
    drain()

    assert done == ["failure", "a", "b"]


@pytest.mark.parametrize("source", ["retry", "deleted", "show", "page"])
def test_advice_for_a_batch_charges_only_its_failed_members(source, boss):
    broken.add("other")
    start(saga(lambda flow: flow.call("ship", noted("other"))))
    result = billing()
    if source == "deleted":
        Message.objects.filter(message_id=result.id).delete()
    text = {"show": lambda: mqlite("show", result.id), "page": lambda: page(boss, result)}.get(
        source, lambda: notes_of("retry", "default", "--yes")
    )()
    done.clear()

    (command,) = re.findall(r"manage\.py mqlite (retry --parent[^`<]*)", text)
    mqlite(*shlex.split(command))
    drain()

    assert done == ["b", "c"]


def test_advice_for_a_cancelled_batch_runs_only_the_other_members(boss):
    result = batch(map(noted, "ab"))
    deliver()
    cancel(result)
    drain()

    assert "new run" not in page(boss, result)
    (command,) = re.findall(r"mqlite (retry [^`]*)", mqlite("show", result.id))
    mqlite(*shlex.split(command))
    drain()

    assert done == ["a", "b"]


@pytest.mark.sample
@pytest.mark.rule("26.42")
@pytest.mark.parametrize("depth", [1, 2])
def test_reopening_a_step_whose_failed_child_was_deleted_asks_for_a_new_run(depth):
    broken.add(2)
    second = noted(2) if depth == 1 else nested(lambda flow: flow.call("inner", noted(2)))
    run = start(document([noted(1), second]))
    drain()
    id = DeadLetter.objects.get(error_class="Reject").pk
    DeadLetter.objects.purge([id])

    with pytest.raises(ValueError, match=f"#{id} was deleted. Enqueue a new run"):
        resume(run, "reopen", step="pages")
    with pytest.raises(CommandError, match="Enqueue a new run"):
        mqlite("resume-run", run.id, "reopen", "--step=pages", "--yes")

    assert (drain(), done) == ([], [1, "incomplete"])
    assert "reopen" not in mqlite("show", run.id) + notes_of("retry", "default", "--yes")


def test_run_whose_failed_child_was_deleted_offers_no_retry(boss):
    broken.add(1)
    run = start(lambda flow: flow.call("page", noted(1)))
    drain()
    DeadLetter.objects.purge(children_of(run))

    assert "Resume" not in buttons(boss, message_of(run))
    assert "was deleted. Enqueue a new run" in page(boss, run)
    assert "was deleted. Enqueue a new run" in notes_of("retry", "default", "--yes")
    assert drain() == []


@with_bar
@pytest.mark.sample
@pytest.mark.rule("26.28")
@pytest.mark.parametrize("compensates", [True, False])
@pytest.mark.parametrize("moment", ["a page runs", "the run is due"])
@pytest.mark.parametrize("kind", ["task", "workflow"])
def test_cancellation_before_the_end_of_a_gather_wins(compensates, moment, kind):
    broken.add(1)
    first = noted(1) if kind == "task" else nested(lambda flow: flow.step("read", note, 1))
    run = start(document([first, noted(2)]), compensates=compensates)
    deliver()
    deliver()
    running = claim()

    if moment == "a page runs":
        assert cancel(run)
    deliver(running)
    if moment == "the run is due":
        assert cancel(run)
    drain()
    broken.clear()
    assert not resume(run, "reopen", step="pages")
    drain()

    assert done == [2, "cancelled"]
    assert poll(bar_of(run), "label") == ("failed", "Cancelled.")


@pytest.mark.rule("26.42")
def test_run_that_was_cancelled_after_its_gather_had_failed_is_not_reopened():
    """0.8.0 has also left runs in this state if the cancellation came first."""

    def read(flow):
        try:
            flow.gather("pages", [noted(1)])
        except StepFailed:
            flow.step("incomplete", cancel, flow.id)
            raise

    broken.add(1)
    run = start(read)
    drain()

    assert not resume(run, "reopen", step="pages")
    assert drain() == []


def undoing(middle):
    """Return a workflow that refunds after a cancellation, but not after a failure."""

    def flow_of(flow):
        flow.step("charge", note, "charge")
        try:
            middle(flow)
        except Cancelled:
            flow.step("refund", note, "refund")
            raise

    return flow_of


MIDDLES = {
    "step": lambda flow: flow.step("ship", note, "ship"),
    "child": lambda flow: flow.call("ship", noted("ship")),
    "discarded wait": lambda flow: flow.wait("packed"),
    "discarded child": lambda flow: flow.call("ship", noted("ship", run_after=60)),
}


MIDDLES["step that awaits its retry"] = lambda flow: flow.step("ship", ship_later)
MIDDLES["child that awaits its retry"] = lambda flow: flow.call("ship", child(ship_later))
MIDDLES["failed child of a discarded run"] = lambda flow: flow.gather(
    "ship", [noted("ship"), noted("later", run_after=60)]
)


def ship_later(context=None):
    if "ship" in broken:
        raise Retry(delay=60)
    note("ship")


def stopped(flow_of):
    broken.add("ship")
    run = start(flow_of)
    while Message.objects.filter(state="active").exists():
        drain(retries=False)
    run.discard()
    drain()
    broken.clear()
    return run


@pytest.mark.sample
@pytest.mark.rule("26.32")
@pytest.mark.parametrize("middle", MIDDLES)
@pytest.mark.parametrize("way", ["admin", "command", "python"])
def test_cancelling_a_stopped_run_refunds_and_does_not_ship(middle, way, request):
    run = stopped(undoing(MIDDLES[middle]))

    if way == "admin":
        boss = request.getfixturevalue("boss")
        boss.post(url_of(message_of(run), "cancel"), {"confirmed": "yes"})
    elif way == "command":
        mqlite("cancel-run", run.id, "--yes")
    else:
        assert cancel(run, resume=True)
    drain()

    assert done == ["charge", "refund"]
    assert failure_of(run).startswith("Cancelled")


@pytest.mark.rule("26.28")
@pytest.mark.parametrize("is_waiting", [True, False])
@pytest.mark.parametrize("middle", ["step", "child"])
def test_child_workflow_that_has_failed_compensates_for_a_cancellation(middle, is_waiting):
    calls = [nested(undoing(MIDDLES[middle])), *[noted("later", run_after=60)] * is_waiting]
    broken.add("ship")
    run = start(lambda flow: flow.gather("all", calls))
    drain()
    broken.clear()

    assert cancel(run, resume=True)
    drain()

    assert (done, failure_of(run).partition(":")[0]) == (["charge", "refund"], "Cancelled")


def fails_at_ship(flow):
    flow.step("ship", note, "ship")


def owes_a_refund(flow):
    try:
        flow.step("a", fail, Reject("No"))
    except StepFailed:
        fails_at_ship(flow)
        raise


@pytest.mark.parametrize("case", ["shielded", "owes a refund", "already asked"])
def test_cancellation_leaves_some_failed_child_workflows_to_an_operator(case, clock):
    calls = [nested(owes_a_refund if case == "owes a refund" else fails_at_ship)]

    def flow_of(flow):
        with flow.shield() if case == "shielded" else nullcontext():
            flow.gather("all", [*calls, noted("later", run_after=60)])

    broken.add("ship")
    run = start(flow_of)
    drain()
    broken.clear()
    letter = DeadLetter.objects.get()
    if case == "already asked":
        cancel(letter)

    cancel(run)
    clock.advance(60)
    drain()

    assert "ship" not in done
    assert DeadLetter.objects.get(pk=letter.pk).finished_at == letter.finished_at


def test_cancelling_a_run_that_was_discarded_in_its_refund_finishes_the_refund():
    def flow_of(flow):
        try:
            flow.step("a", fail, Reject("No"))
        except StepFailed:
            flow.step("refund", ship_later)
            raise

    assert cancel(stopped(flow_of), resume=True)
    drain()

    assert done == ["failure", "ship"]


def test_button_of_a_batch_is_not_for_a_user_from_whom_members_may_be_hidden(boss, monkeypatch):
    batch = message_of(billing())
    monkeypatch.setattr(
        MessageAdmin, "get_queryset", lambda *_: Message.objects.filter(pk=batch.pk)
    )

    assert boss.post(url_of(batch, "members"), {"confirmed": "yes"}).status_code == 403


def test_failed_tasks_offer_no_retry_of_a_run_that_has_timed_out(boss, clock):
    start(lambda flow: flow.wait("packed", timeout=5))
    drain()
    clock.advance(6)
    drain()
    url = reverse("admin:django_mqlite_deadletter_changelist")
    assert "WaitTimeout" in text_of(boss.get(url))
    assert "Retry 1 " not in text_of(boss.get(url))

    any_task.enqueue(*child(lambda context: fail(Reject("No"))).args)
    drain()

    assert text_of(boss.get(url)).count("Retry 1 ") == 1


def test_running_callback_sees_a_failed_member_that_is_being_retried():
    def callback(context):
        DeadLetter.objects.all().retry(force=True)
        note(tuple(outcome.error for outcome in context.batch.outcomes()))

    broken.add("a")
    batch([noted("a"), noted("b")], then=child(callback))
    drain()

    assert done == ["b", ("Retried", None)]


def test_batch_counts_members_that_were_retried_in_another_queue(make_queue):
    make_queue("other")
    result = billing(has_callback=False)

    assert DeadLetter.objects.all().retry(into="other") == 2
    Message.objects.filter(queue="other").reschedule(queue="default")
    drain()

    result.refresh()
    assert (result.batch.failed, result.batch.pending) == (0, 0)
    assert "--force" not in mqlite("show", result.id)


@pytest.mark.rule("26.32")
@pytest.mark.parametrize("middle", ["step", "child"])
def test_stopped_run_without_a_handler_ends_as_cancelled(middle):
    run = stopped(MIDDLES[middle])

    assert cancel(run, resume=True)
    drain()

    assert (done, failure_of(run).partition(":")[0]) == ([], "Cancelled")


@pytest.mark.rule("26.32")
@pytest.mark.parametrize("middle", ["step", "child"])
def test_cancelling_a_stopped_run_repeats_a_refund_that_it_owes(middle):
    def flow_of(flow):
        try:
            flow.step("a", fail, Reject("No"))
        except StepFailed:
            MIDDLES[middle](flow)
            raise

    assert cancel(stopped(flow_of), resume=True)
    drain()

    assert done == ["failure", "ship"]


def test_screens_say_that_a_cancellation_waits_for_a_resume(boss):
    run = stopped(undoing(MIDDLES["step"]))

    assert cancel(run)

    for text in (page(boss, run), mqlite("why", run.id), mqlite("show", run.id)):
        assert "asked to cancel, which takes effect when it is resumed" in text
    assert cancel(run, resume=True)
    drain()
    assert done == ["charge", "refund"]


def test_cancelling_a_stopped_run_needs_the_permission_to_resume(make_staff):
    clerk = make_staff(*VIEW, "discard_message")
    run = message_of(stopped(MIDDLES["step"]))

    assert buttons(clerk, run) == []
    assert clerk.post(url_of(run, "cancel"), {"confirmed": "yes"}).status_code == 403


def test_cancelling_a_run_in_doubt_decides_nothing(boss):
    broken.add("ship")
    run = start(undoing(lambda flow: flow.step("ship", crash, "ship")))
    drain()

    assert "Cancel run…" not in buttons(boss, message_of(run))
    assert "is in doubt" in mqlite("cancel-run", run.id, "--yes")
    assert (drain(), done) == ([], ["charge"])


def test_cancel_is_not_offered_when_it_would_change_nothing(boss):
    members = batch([noted("a")], then=child(lambda context: fail()))
    drain()
    cancel(run := start(MIDDLES["discarded wait"]))

    for result in (members, run):
        assert "Cancel run…" not in buttons(boss, message_of(result))
        assert not cancel(result)


def test_event_for_a_failed_run_says_that_it_waits_for_a_resume(boss):
    run = message_of(stopped(MIDDLES["step"]))

    answer = boss.post(url_of(run, "send"), {"name": "packed"}, follow=True)

    assert "reads it when it is resumed" in text_of(answer)


@pytest.mark.parametrize("compensates", [True, False])
def test_discard_says_that_a_run_skips_its_compensation(boss, compensates, monkeypatch):
    run = start(saga(MIDDLES["discarded wait"]), compensates=compensates)
    drain()
    row, questions = message_of(run), []
    selected = {"action": "discard", "_selected_action": [row.pk]}
    monkeypatch.setattr(
        "django_mqlite.management.terminal.output.Output.confirm",
        lambda self, question, options: questions.append(question) or fail(CommandError()),
    )
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)

    questions.append(text_of(boss.post(action_of(row, "discard"))))
    questions.append(text_of(boss.post("/admin/django_mqlite/message/", selected)))
    for command in (("discard", row.pk), ("discard", "--queue=default"), ("empty", "default")):
        with suppress(CommandError):
            mqlite(*command)

    assert ["skips its compensation" in text for text in questions] == [compensates] * 5


def test_cancelled_run_offers_no_retry_and_refuses_one(boss):
    cancel(run := start(MIDDLES["step"]))
    drain()
    row = message_of(run)

    assert buttons(boss, row) == []
    assert "Retry 1 task" not in text_of(boss.get("/admin/django_mqlite/deadletter/"))
    assert "cannot be resumed" in text_of(boss.post(action_of(row, "redrive"), follow=True))
    with pytest.raises(CommandError, match="cannot be resumed"):
        mqlite("retry", "--id", row.pk)
    assert drain() == []


def test_cancelled_run_whose_refund_has_failed_can_be_resumed(boss):
    def refund(flow):
        with suppress(StepFailed):
            flow.step("refund", note, "refund")

    broken.add("refund")
    run = start(saga(MIDDLES["discarded wait"], refund=refund))
    drain()
    cancel(run)
    drain()
    broken.clear()

    assert "Resume" in buttons(boss, message_of(run))
    boss.post(action_of(message_of(run), "redrive"))
    drain()
    assert done == ["charge", "refund"]


@pytest.mark.sample
def test_cancellation_is_not_a_failure_of_the_last_hour(boss):
    run = start(document([noted(1), noted(2)]))
    deliver()
    cancel(run)
    drain()

    assert "failed in the last hour" not in text_after(boss)
    assert Queue.objects.stats()[0].recent_dead_letters == 0
    any_task.enqueue(*child(lambda context: fail(Reject("Cancelled"))).args)
    drain()
    assert Queue.objects.stats()[0].recent_dead_letters == 1


def test_cancelled_run_is_not_a_failed_attempt():
    monitor = WorkerMonitor("default")
    cancel(start(MIDDLES["step"]))
    any_task.enqueue(*child(lambda context: fail(Reject("Cancelled"))).args)

    for message in (claim(), claim()):
        deliver(message)
        monitor.delivery_ended(message, outcome=Rejection(reason="Cancelled"))

    minutes = periods(monitor._recent(), "minutes", "default", now=now_ms())
    assert sum(minute.failed for minute in minutes) == 1


@with_bar
@pytest.mark.parametrize("kind", ["gather", "call", "batch"])
def test_bar_is_in_progress_while_the_first_child_runs(kind):
    if kind == "batch":
        run = batch([noted(1), noted(2)])
    else:
        run = start(document([noted(1), noted(2)]) if kind == "gather" else MIDDLES["child"])
        deliver()
    assert poll(bar_of(run), "label") == ("waiting", "Waiting…")

    claim()

    assert poll(bar_of(run), "label") == ("running", "In progress…")
