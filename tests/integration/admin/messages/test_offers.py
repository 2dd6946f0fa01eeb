"""Lists and forms offer only what works, and texts claim only what is known."""

import pytest

from django_mqlite.models import DeadLetter, Message
from tests.integration.admin.pages import (
    ACROSS,
    MESSAGES,
    act,
    action_of,
    text_after,
    text_of,
)
from tests.support.operations import dead_letter


@pytest.mark.parametrize(
    ("queue_name", "group", "is_offered"),
    [("jobs", None, True), ("jobs", "a", False), ("strict", None, False)],
)
def test_priority_is_offered_only_if_every_call_accepts_one(
    operator, queue, make_queue, queue_name, group, is_offered
):
    make_queue("strict", ordering_mode="strict_fifo")
    Message.objects.enqueue("jobs", None)
    message = Message.objects.enqueue(queue_name, None, group_id=group)

    single = operator.post(action_of(message, "reschedule"))
    bulk = operator.post(f"{MESSAGES}?state=active", {"action": "reschedule", **ACROSS})

    for page in map(text_of, (single, bulk)):
        assert ('name="priority"' in page) is is_offered
        assert ("has no priority" in page) is not is_offered


def test_list_of_ready_calls_does_not_offer_to_run_them_now(operator, queue):
    message = Message.objects.enqueue("jobs", None)

    page = text_of(operator.get(MESSAGES, {"queue": "jobs"}))
    act(operator, MESSAGES, "run_now", message)

    assert ('value="run_now"' in page, 'value="discard"' in page) == (False, True)
    assert "no longer" not in text_after(operator)


def test_action_on_all_is_offered_if_a_later_page_may_need_it(operator, queue, monkeypatch):
    monkeypatch.setattr("django_mqlite.admin.base.BaseAdmin.list_per_page", 1)
    Message.objects.enqueue("jobs", None, delay=60)
    Message.objects.enqueue("jobs", None)

    page = text_of(operator.get(MESSAGES, {"since": "1h"}))

    assert '<option value="run_now">' not in page
    assert 'name="action" value="run_now"' in page


def test_rescheduled_call_is_not_said_to_be_requeued(queue):
    letter = dead_letter("jobs")
    DeadLetter.objects.redrive([letter.pk])

    Message.objects.all().postpone("1h")

    assert Message.objects.explain(letter.pk).text.startswith("is not due before")
