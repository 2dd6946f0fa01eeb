"""A run acts on stored fields, never on the wording of an error or the spelling of JSON."""

import json
from uuid import UUID

import pytest
from django.db import connection

from django_mqlite import Reject
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, cancel, resume, send, workflow
from django_mqlite.workflows.exceptions import StepOutcome
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.sweep import sweep
from tests.support.operations import overwrite
from tests.support.runs import (
    broken,
    child,
    children_of,
    default_queue,  # noqa: F401
    deliver,
    done,
    fail,
    message_of,
    nested,
    note,
    saga,
    start,
    value_of,
)

OLD_TIMEOUT = "the attempt ran longer than its timeout, 10 s"

IN_DOUBT, REFUNDED = ["charge", "ship"], ["charge", "ship", "refund"]


def as_in_0_8_0(messages):
    """Leave only the keys that 0.8.0 stored with an error."""
    keys = ("class", "message", "traceback", "worker", "delivery", "started_at", "failed_at")
    for message in messages.filter(errors__isnull=False):
        errors = [
            {key: e[key] for key in (*keys, "is_retried") if key in e} for e in message.errors
        ]
        overwrite(messages.filter(pk=message.pk), errors=errors)


def reword_errors():
    """Replace the texts wherever they are stored, as if a later release had written them."""
    for message in Message.objects.filter(errors__0__isnull=False):
        errors = [error | {"message": "reworded"} for error in message.errors]
        description = message.dead_letter_description and "reworded"
        stored = Message.objects.filter(pk=message.pk)
        overwrite(stored, errors=errors, dead_letter_description=description)
    for row in Step.objects.filter(kind="child", state="failed"):
        value = json.loads(row.value) | {"message": "reworded"}
        Step.objects.filter(pk=row.pk).update(value=json.dumps(value))


def keep_texts():
    pass


def downgrade():
    as_in_0_8_0(Message.objects.all())


CHANGES = pytest.mark.parametrize("change", [keep_texts, reword_errors, downgrade])


@pytest.fixture
def hang(clock):
    return lambda context=None: [note("ship"), clock.advance(11), 1 / 0]


def imitate_timeout(context=None):
    note("ship")
    raise TimeoutError(OLD_TIMEOUT)


# Timeouts


@CHANGES
def test_child_that_timed_out_is_in_doubt(hang, change):
    run = start(saga(lambda flow: flow.call("ship", child(hang, timeout=10, max_attempts=1))))
    deliver()
    deliver()

    change()
    drain()

    assert (message_of(run).explain().code, done) == ("in_doubt", IN_DOUBT)


def test_deleted_child_that_timed_out_is_in_doubt(hang):
    """Only the text is left then, so rewording it needs a trigger that copies the field."""
    run = start(saga(lambda flow: flow.call("ship", child(hang, timeout=10, max_attempts=1))))
    deliver()
    deliver()

    Message.objects.filter(pk__in=children_of(run)).delete()
    drain()

    assert (message_of(run).explain().code, done) == ("in_doubt", IN_DOUBT)


def test_child_that_is_discarded_after_a_timeout_is_in_doubt(hang):
    run = start(saga(lambda flow: flow.call("ship", child(hang, timeout=10))))
    deliver()
    deliver()

    Message.objects.filter(pk__in=children_of(run)).discard()
    drain()

    assert (message_of(run).explain().code, done) == ("in_doubt", IN_DOUBT)


@pytest.mark.parametrize("attempts", [1, 2])
def test_child_that_imitates_a_timeout_is_refunded(attempts):
    start(saga(lambda flow: flow.call("ship", child(imitate_timeout, max_attempts=attempts))))

    drain()

    assert done == ["charge", *["ship"] * attempts, "refund"]


@workflow(compensates=False, timeout=10, retry_on=ConnectionError)
def picky(flow):
    return saga(lambda flow: flow.step("ship", picky_steps[0]))(flow)


picky_steps = []


@CHANGES
def test_step_whose_timeout_is_not_retried_runs_once(hang, change):
    picky_steps[:] = [hang]
    picky.enqueue()
    deliver()

    change()
    drain()

    assert done == REFUNDED


answers = []


@workflow(compensates=False, backoff=lambda error, result: answers.pop())
def patient(flow):
    return flow.step("ship", imitate_timeout)


def test_step_that_imitates_a_timeout_gets_the_retry_that_was_granted():
    answers[:] = [None, 0]
    patient.enqueue()

    drain()

    assert done == ["ship", "ship"]


# The step that has ended a run


@CHANGES
def test_failed_step_can_be_reopened(change):
    broken.add("ship")
    run = start(saga(lambda flow: flow.step("ship", note, "ship")))
    drain()
    broken.clear()

    change()

    assert not resume(run, "reopen", step="charge")
    assert resume(run, "reopen", step="ship")
    drain()
    assert value_of(run) == "ship"


def test_run_that_imitates_a_failed_step_cannot_be_reopened():
    def flow_of(flow):
        try:
            flow.step("ship", fail, Reject("Broken"))
        except StepFailed:
            raise Reject("GaveUp", "step 'ship' failed, so the order was closed") from None

    run = start(flow_of)
    drain()

    assert not resume(run, "reopen", step="ship")


# Children of a discarded run


@pytest.mark.parametrize("text", ["down", "the lock was taken while it was active"])
def test_error_text_does_not_hide_the_doubt_of_a_discarded_run(hang, text):
    def ship(context):
        return fail(OSError(text)) if done else hang()

    run = start(lambda flow: flow.call("ship", child(ship, timeout=10, max_attempts=2, backoff=0)))
    for _ in range(3):
        deliver()

    run.discard()

    assert message_of(run).explain().code == "in_doubt"


# JSON


def respell(rows):
    for row in rows:
        value = json.dumps(json.loads(row.value), separators=(",", ":"))
        Step.objects.filter(pk=row.pk).update(value=value)


def keep_spelling(rows):
    pass


SPELLINGS = pytest.mark.parametrize("spell", [keep_spelling, respell])


@SPELLINGS
def test_event_wakes_a_receiving_run(spell):
    run = start(lambda flow: flow.receive("next", "paid").value)
    drain()

    spell(Step.objects.filter(kind="state"))
    send(run, "paid", 7, append=True)
    drain()

    assert value_of(run) == 7


@SPELLINGS
def test_cancellation_drops_the_retries_of_a_run_without_compensation(spell):
    run = start(lambda flow: flow.call("ship", child(lambda context: fail())), compensates=False)
    deliver()
    deliver()

    spell(Step.objects.filter(kind="state"))
    cancel(run)
    sweep("default", limit=100)

    assert Message.objects.get(pk=children_of(run)[0]).dead_letter_reason == "Discarded"


@SPELLINGS
def test_marked_child_stays_in_doubt(hang, spell):
    run = start(lambda flow: flow.call("ship", child(hang, timeout=10, max_attempts=1)))
    drain()

    spell(Step.objects.filter(kind="child"))

    assert message_of(run).explain().code == "in_doubt"


@pytest.mark.parametrize(
    "properties",
    [{'x"mqlite.workflow': "run"}, {"MQLITE.WORKFLOW": "RUN"}, {"x": {"mqlite.workflow": "run"}}],
    ids=["quote", "capitals", "nested"],
)
def test_task_with_properties_like_those_of_a_run_loses_its_retries(properties):
    run = start(lambda flow: flow.call("ship", child(lambda context: fail())), compensates=False)
    deliver()
    deliver()
    task = Message.objects.filter(pk=children_of(run)[0])

    overwrite(task, properties=task.get().properties | properties)
    cancel(run)
    sweep("default", limit=100)

    assert task.get().dead_letter_reason == "Discarded"


@pytest.mark.parametrize("text", ["\0", "\ud800", "\\u0000"], ids=ascii)
def test_child_workflow_with_undecodable_properties_is_cancelled(text):
    inner = nested(saga(lambda flow: flow.wait("packed")))
    run = start(lambda flow: flow.call("ship", inner))
    drain()
    stored = Message.objects.get(pk=children_of(run)[0])

    with connection.cursor() as cursor:  # the ORM would pass it as jsonb, which refuses the text
        values = [json.dumps(stored.properties | {"note": text}), stored.pk]
        cursor.execute("UPDATE mqlite_messages SET properties = %s WHERE id = %s", values)
    cancel(run)
    drain()

    assert done == ["charge", "refund"]


@pytest.mark.parametrize(
    "damage", ["{broken", '{"is_receiving": NaN}', '{"a":' + "[" * 200_000], ids=len
)
def test_damaged_state_of_one_run_does_not_stop_the_others(damage):
    damaged, healthy = (start(lambda flow: flow.receive("next", "paid").value) for _ in range(2))
    drain()
    send(damaged, "paid", 1, append=True)
    send(healthy, "paid", 2, append=True)

    Step.objects.filter(kind="state", run=message_of(damaged).pk).update(value=damage)
    sweep("default", limit=100)

    assert message_of(healthy).state == "active"


@pytest.mark.parametrize("name", [UUID(int=1), "a\0b"], ids=["uuid", "nul"])
def test_run_that_raises_step_failed_with_any_name_becomes_a_dead_letter(name):
    def body(flow):
        raise StepFailed(name, [StepOutcome(None, error="refused")])

    run = start(body)
    drain()

    assert message_of(run).dead_letter_reason == "StepFailed"
