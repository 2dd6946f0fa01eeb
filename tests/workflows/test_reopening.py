"""After an outage, Python, the command and the admin reopen all runs that a filter selects."""

import itertools
import re
from collections import Counter
from io import StringIO
from types import SimpleNamespace

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.core.management.base import CommandError

from django_mqlite import Reject
from django_mqlite.admin.messages import bulk_actions
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations import bulk
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, batch, cancel, resume
from django_mqlite.workflows.recovery import reopening
from tests.integration.admin.conftest import VIEW, make_staff  # noqa: F401 - a fixture
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    action_of,
    hidden_in,
    page_of,
    selection,
    text_of,
    words_of,
)
from tests.integration.mqlite_command.calls import Terminal, answer, mqlite
from tests.support.runs import (
    any_task,
    any_workflow,
    broken,
    child,
    children_of,
    default_queue,  # noqa: F401
    done,
    fail,
    message_of,
    nested,
    note,
    start,
    value_of,
)

# ruff: noqa: F811 - the fixture above

KINDS = ["step", "gather", "nested"]


def provider(name):
    """Fail until end_outage(), and reject the names that are broken."""
    if name not in broken and "up" not in done:
        raise ConnectionError
    return note(name)


def reject():
    raise Reject("NoAddress")


def end_outage():
    broken.clear()
    done.clear()
    note("up")


def effects():
    drain()
    return Counter(done) - Counter(["up"])


def order(kind="step", name="ship"):
    """Return a workflow that charges, uses the provider, and apologizes if that fails."""

    def ship(flow):
        if kind == "step":
            return flow.step(name, provider, name)
        if kind == "nested":
            return flow.call(name, nested(order("gather", name)))
        parts = [lambda _: note("label"), lambda _: provider(name), lambda _: provider("track")]
        return flow.gather(name, [child(part, max_attempts=1) for part in parts])[1]

    def flow_of(flow):
        flow.step("charge", note, "charge")
        try:
            return ship(flow)
        except StepFailed:
            flow.step("apologize", note, "apologize")
            raise

    return flow_of


def failed(*workflows, **options):
    """Return the runs of the workflows, after each has failed."""
    runs = [start(code, max_attempts=1, **options) for code in workflows]
    drain()
    assert {message_of(run).state for run in runs} == {"dead_lettered"}
    return runs


def ids_of(*runs):
    return tuple(message_of(run).pk for run in runs)


@pytest.mark.sample
@pytest.mark.parametrize("kind", KINDS)
def test_reopen_repeats_only_the_failed_work(kind):
    runs = failed(order(kind), order(kind))
    end_outage()

    count = DeadLetter.objects.all().reopen()

    assert (count, count.skipped) == (4 if kind == "nested" else 2, {})
    assert DeadLetter.objects.all().reopen() == 0
    assert effects() == {"ship": 2} | ({} if kind == "step" else {"track": 2})
    assert list(map(value_of, runs)) == ["ship", "ship"]


def test_run_that_fails_again_repeats_no_step_and_can_be_reopened_again():
    (run,) = failed(order())

    assert any_workflow.calls.reopen() == 1
    assert effects() == {"charge": 1, "apologize": 1}

    end_outage()
    assert any_workflow.calls.reopen() == 1
    assert (effects(), value_of(run)) == ({"ship": 1}, "ship")


def test_step_and_slice_limit_the_runs():
    first, other, beyond = failed(order(), order(name="pack"), order())
    end_outage()

    count = any_workflow.calls.order_by("pk")[:2].reopen(step="ship")

    assert (count, count.skipped) == (1, {"no_failed_step": ids_of(other)})
    assert (effects(), value_of(first)) == ({"ship": 1}, "ship")
    assert message_of(beyond).state == "dead_lettered"


@pytest.mark.parametrize("kind", KINDS)
def test_rejected_step_is_reopened_only_by_force(kind):
    broken.add("ship")  # in a gather, another child fails by the outage
    failed(order(kind))
    end_outage()

    count = DeadLetter.objects.all().reopen()

    assert (count, {*count.rejected}) == (0, {*any_workflow.calls.values_list("pk", flat=True)})
    assert effects() == {}
    assert DeadLetter.objects.all().reopen(force=True) == len(count.rejected)
    assert effects()["ship"] == 1


def test_rejection_that_the_run_has_handled_does_not_keep_it_closed():
    def with_fallback(flow):
        try:
            return flow.step("card", note, "card")
        except StepFailed:
            return order()(flow)

    broken.add("card")
    failed(with_fallback)
    end_outage()

    assert (DeadLetter.objects.all().reopen(), effects()) == (1, {"ship": 1})


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.sample
def test_result_names_the_runs_that_cannot_be_reopened(force):
    def cancelling(flow):
        try:
            flow.call("ship", child(lambda _: provider("ship")))
        except StepFailed:
            flow.step("cancel", cancel, flow.id)
            raise

    runs = failed(lambda _: fail(Reject("Fraud")), lambda _: 1 / 0, order("gather"), cancelling)
    rejected, crashed, purged, cancelled = runs
    (repeated,) = failed(order(), unique="order-7")
    start(lambda flow: flow.wait("never"), unique="order-7")
    DeadLetter.objects.purge(children_of(purged)[1:2])
    end_outage()

    count = DeadLetter.objects.all().reopen(force=force)

    assert (count, effects()) == (0, {})
    assert count.skipped == {
        "rejected": ids_of(rejected),
        "no_failed_step": ids_of(crashed),
        "child_deleted": ids_of(purged),
        "cancelled": ids_of(cancelled),
        "duplicates": ids_of(repeated),
    }
    assert "cannot be resumed" in mqlite("show", repeated.id)  # its step is not the last one


def refunding(flow):
    try:
        flow.gather("parcels", [nested(order("step", "first")), nested(order("step", "second"))])
    except StepFailed:
        flow.step("refund", note, "refund")
        raise


def test_child_stays_failed_if_its_parent_lacks_another_child():
    failed(refunding)
    parent, first, _second = DeadLetter.objects.order_by("pk").values_list("pk", flat=True)
    end_outage()

    count = DeadLetter.objects.filter(pk__in=[parent, first]).reopen()

    assert (count, effects()) == (0, {})
    assert count.skipped == {"child_ended": (parent,), "moved_on": (first,)}


@pytest.mark.parametrize("newer", [refunding, lambda flow: flow.wait("x")], ids=["failed", "waits"])
def test_children_stay_failed_if_the_key_of_their_parent_is_taken(newer):
    (run,) = failed(refunding, unique="order")
    start(newer, max_attempts=1, unique="order")
    drain()
    end_outage()

    count = DeadLetter.objects.all().reopen()

    assert count.duplicates == ids_of(run)
    assert effects() == ({"first": 1, "second": 1} if newer is refunding else {})


def test_discarded_child_runs_only_by_force():
    late = child(lambda _: note("late"), run_after=60)
    run = start(lambda flow: flow.call("late", late), compensates=False)
    drain()
    any_task.calls.discard()
    drain()

    assert DeadLetter.objects.all().reopen().skipped == {"cancelled": ids_of(run)}
    assert DeadLetter.objects.all().reopen(force=True) == 1


def test_parent_and_child_workflow_are_reopened_only_together():
    (run,) = failed(order("nested"))
    parent, inner = (*ids_of(run), *children_of(run))
    end_outage()

    assert Message.objects.filter(pk=parent).reopen().skipped == {"child_ended": (parent,)}
    assert Message.objects.filter(pk=inner).reopen().skipped == {"moved_on": (inner,)}
    assert effects() == {}


def test_worker_between_two_transactions_finishes_each_step_once(monkeypatch):
    monkeypatch.setattr(reopening, "BATCH", 1)
    (run,) = failed(order("nested"))
    end_outage()
    pending = bulk.select(any_workflow.calls, reopening.reopening("default"))

    assert pending.apply(lambda count: drain()) == 2
    assert (effects(), value_of(run)) == ({"ship": 1, "track": 1}, "ship")


def test_member_of_a_batch_is_reopened_by_itself():
    result = batch([nested(order())])
    drain()
    end_outage()

    assert (DeadLetter.objects.all().reopen(), effects()) == (1, {"ship": 1})
    result.refresh()
    assert result.batch.succeeded == 1


@pytest.mark.django_db(transaction=True)
def test_error_keeps_the_earlier_transactions(monkeypatch):
    oldest, *_ = failed(order(), order(), order())
    monkeypatch.setattr(reopening, "BATCH", 2)
    monkeypatch.setattr(
        reopening, "resume_when_committed", lambda run: run.pk in ids_of(oldest) and fail()
    )

    with pytest.raises(OSError, match="down"):
        DeadLetter.objects.all().reopen()

    assert tuple(DeadLetter.objects.values_list("pk", flat=True)) == ids_of(oldest)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_rejected", [False, True])
def test_only_a_run_without_a_rejection_is_advised_to_be_reopened(kind, is_rejected, make_staff):
    broken.update(["ship"] * is_rejected)
    (run,) = failed(order(kind))
    staff, notes = make_staff(*VIEW, "redrive_message"), StringIO()
    letters = DeadLetter.objects.all()

    with pytest.raises(CommandError, match="cannot be resumed") as refusal:
        mqlite("retry", "--id", run.id)
    texts = [
        str(refusal.value),
        mqlite("show", run.id),
        words_of(staff.get(page_of(message_of(run)))),
        words_of(staff.post(DEAD_LETTERS, selection("redrive", *letters), follow=True)),
        mqlite("retry", "default", "--yes", stderr=notes) + notes.getvalue(),
    ]

    assert [" reopen --step" in text for text in texts] == [not is_rejected] * 5
    assert ["rejected on purpose" in text for text in texts] == [is_rejected] * 5
    assert resume(run, "reopen", step="ship")


# The command


@pytest.fixture
def outage():
    """Three runs that the outage has failed, and the id of a rejected one."""
    broken.add("pack")
    rejected, *_ = failed(order(name="pack"), *[order("gather")] * 3)
    end_outage()
    return message_of(rejected).pk


@pytest.mark.sample
def test_command_counts_in_a_dry_run_and_then_reopens(outage):
    kept = f"Kept because they were rejected on purpose: #{outage}\n"
    assert mqlite("reopen", "--since", "1h", "--dry-run") == f"3 runs would be reopened.\n{kept}"
    assert effects() == {}

    first = any_workflow.calls.exclude(pk=outage).earliest("pk")
    assert mqlite("reopen", "default", "--id", first.pk, "--yes").startswith(
        "1 run of queue default"
    )
    document = answer("reopen", "--task", "any_workflow", "--yes")

    assert (document["reopened"], document["skipped"]) == (2, {"rejected": [outage]})
    assert effects() == {"ship": 3, "track": 3}
    assert mqlite("reopen", "--id", outage, "--force", "--yes") == "1 run reopened.\n"


def test_command_asks_about_the_runs_that_it_would_reopen(outage, monkeypatch):
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))

    with pytest.raises(CommandError, match="Nothing was done"):
        mqlite("reopen", "--step", "ship", stderr=(notes := StringIO()))

    assert "Reopen 3 runs? The steps that followed the failure, such as" in notes.getvalue()
    assert effects() == {}


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--yes", "Nothing is selected"),
        ("default", "--yes"),
        ("--id {child} --yes", "Not among the failed runs: #"),
        ("--id {run} --since 1h --yes", "cannot be combined"),
        ("default --step :state --yes", "name"),
    ],
)
def test_command_refuses_an_unclear_selection(outage, arguments, error):
    ids = {"run": outage + 1, "child": any_task.calls.filter(state="dead_lettered").first().pk}

    with pytest.raises(CommandError, match=error):
        mqlite("reopen", *arguments.format(**ids).split())

    assert effects() == {}


# The admin


@pytest.mark.parametrize("across", [False, True])
@pytest.mark.sample
def test_admin_reopens_after_a_confirmation_and_only_once(outage, make_staff, across):
    staff = make_staff(*VIEW, "redrive_message")
    fields = selection("reopen", *DeadLetter.objects.all()) | {"select_across": int(across)}

    question = staff.post(DEAD_LETTERS, fields)
    assert "Reopen 3 runs?" in words_of(question)
    assert f"Kept because they were rejected on purpose: #{outage}" in words_of(question)
    assert effects() == {}
    result = words_of(staff.post(DEAD_LETTERS, hidden_in(text_of(question)), follow=True))
    staff.post(DEAD_LETTERS, hidden_in(text_of(question)))

    assert "3 runs reopened." in result
    assert "6 calls skipped: they are not stopped by a failed workflow step." in result
    assert "in the meantime" not in result
    assert LogEntry.objects.get().object_repr.startswith("Reopened: 3 ")
    assert effects() == {"ship": 3, "track": 3}


def test_admin_reopens_a_child_workflow_in_an_earlier_request(make_staff, monkeypatch):
    staff, (run,) = make_staff(*VIEW, "redrive_message"), failed(order("nested"))
    end_outage()
    monkeypatch.setattr(reopening, "BATCH", 1)
    monkeypatch.setattr(bulk_actions, "MAX_SECONDS", 1.5)
    monkeypatch.setattr(bulk_actions, "time", SimpleNamespace(monotonic=itertools.count().__next__))

    page = staff.post(DEAD_LETTERS, selection("reopen", *any_workflow.calls))
    page = staff.post(DEAD_LETTERS, hidden_in(text_of(page)))
    assert "1 run reopened. 1 left." in words_of(page)
    page = staff.post(DEAD_LETTERS, hidden_in(text_of(page)), follow=True)

    assert "2 runs reopened." in words_of(page)
    assert (effects(), value_of(run)) == ({"ship": 1, "track": 1}, "ship")


def test_page_of_a_run_reopens_it_unless_it_was_rejected(make_staff):
    runs = failed(order(), lambda flow: flow.step("ship", reject))
    (run, rejected), staff = map(message_of, runs), make_staff(*VIEW, "redrive_message")
    end_outage()
    assert action_of(run, "reopen") in staff.get(page_of(run)).text
    assert action_of(rejected, "reopen") not in staff.get(page_of(rejected)).text
    assert make_staff(*VIEW).post(action_of(run, "reopen"), {"confirmed": "yes"}).status_code == 403

    for letter in (run, rejected):
        staff.post(action_of(letter, "reopen"), {"confirmed": "yes"})

    assert effects() == {"ship": 1}
    assert message_of(runs[1]).finished_at == rejected.finished_at


def test_group_of_runs_that_a_retry_would_skip_offers_to_reopen(make_staff):
    failed(order(), order())
    any_task.enqueue(*child(lambda _: fail()).args)
    drain()

    page = make_staff(*VIEW, "redrive_message").get(DEAD_LETTERS).text

    buttons = re.findall(r'value="(\w+)" aria-describedby="mqlite-group-\d+">([^<]*)', page)
    assert buttons == [("reopen", "Reopen…"), ("redrive", "Retry 1 task…")]


def test_admin_offers_to_reopen_only_failed_runs_and_with_the_permission(make_staff):
    staff = make_staff(*VIEW, "redrive_message")
    any_task.enqueue(*child(lambda _: fail()).args)
    drain()
    assert "Reopen" not in words_of(staff.get(DEAD_LETTERS))

    failed(lambda flow: flow.step("ship", reject))
    assert "Reopen" not in words_of(staff.get(DEAD_LETTERS))

    (run,) = failed(order())
    assert "Reopen all matching runs" in words_of(staff.get(DEAD_LETTERS))
    question = staff.post(DEAD_LETTERS, selection("reopen", message_of(run)))

    User.objects.get().user_permissions.remove(Permission.objects.get(codename="redrive_message"))
    assert "Reopen" not in words_of(staff.get(DEAD_LETTERS))
    staff.post(DEAD_LETTERS, hidden_in(text_of(question)))
    assert message_of(run).state == "dead_lettered"
