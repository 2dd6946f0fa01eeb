"""The admin offers no action that a waiting run or an ended batch would ignore."""

import pytest

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, batch
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    MESSAGES,
    action_of,
    hidden_in,
    page_of,
    selection,
    text_of,
)
from tests.support.operations import dead_letter, deferred, row_of, state_of

from .shown import broken, child, order, started


@pytest.fixture(autouse=True)
def _queues(default_queue, queue):
    yield
    broken.clear()


def failed_member(**options):
    broken.add("a")
    batch([Call(child, "a")], **options)
    drain("default", raise_errors=False)
    return DeadLetter.objects.get()


@pytest.mark.parametrize(("action", "timeout"), [("activate", None), ("run_now", 60)])
def test_waiting_run_is_not_woken(admin_client, action, timeout):
    run = started(order.enqueue(timeout=timeout))
    before = row_of(run)

    for url in (MESSAGES, f"{MESSAGES}?state=waiting"):
        assert f'value="{action}"' not in text_of(admin_client.get(url))
    assert action_of(run, action) not in text_of(admin_client.get(page_of(run)))
    single = admin_client.post(action_of(run, action), follow=True)
    bulk = admin_client.post(MESSAGES, selection(action, run), follow=True)

    for response in (single, bulk):
        assert "1 workflow run skipped: it would only wait again." in response.text
        assert "not waiting" not in response.text
    assert row_of(run) == before


def test_mixed_selection_activates_only_what_is_not_a_waiting_run(admin_client):
    run, message = started(order.enqueue(timeout=None)), deferred("jobs")

    assert '<option value="activate">' in text_of(admin_client.get(MESSAGES))
    page = text_of(admin_client.post(MESSAGES, selection("activate", run, message)))
    result = text_of(admin_client.post(MESSAGES, hidden_in(page), follow=True))

    assert "Activate 1 waiting" in page
    assert "1 workflow run skipped" in page
    assert result.count("skipped") == result.count("1 workflow run skipped") == 1
    assert (state_of(run), state_of(message)) == ("deferred", "active")


def test_members_of_an_ended_batch_are_retried_only_from_their_pages(admin_client):
    member = failed_member(then=Call(child, "callback"))

    page = text_of(admin_client.get(DEAD_LETTERS))

    assert 'value="redrive"' not in page
    assert "cannot be retried from the list" in page
    assert action_of(member, "redrive") in text_of(admin_client.get(page_of(Message(pk=member.pk))))


def test_retry_that_would_skip_every_call_is_not_confirmed(admin_client):
    member = failed_member(then=Call(child, "callback"))
    dead_letter("jobs")

    assert '<option value="redrive">' in text_of(admin_client.get(DEAD_LETTERS))
    page = text_of(admin_client.post(DEAD_LETTERS, selection("redrive", member), follow=True))

    assert "mqlite-confirm" not in page
    assert f"whose workflow or batch has moved on: #{member.pk}" in page


def test_members_of_a_batch_without_a_callback_are_retried_from_the_list(admin_client):
    failed_member()

    assert '<option value="redrive">' in text_of(admin_client.get(DEAD_LETTERS))
