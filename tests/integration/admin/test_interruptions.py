"""An action is interrupted by the end of the session, or by a locked database."""

import pytest
from django.contrib.auth.models import User
from django.urls import reverse

from django_mqlite.admin.messages.actions import MESSAGE_ACTIONS
from django_mqlite.models import Message
from tests.support.operations import dead_letter, row_of

from .pages import (
    ACROSS,
    MAKERS,
    MESSAGES,
    STATE_OF_ACTION,
    action_of,
    hidden_in,
    locked,
    page_of,
    text_of,
)

REPEAT = "Nothing was changed. If you had to sign in again, repeat the action."


@pytest.mark.parametrize("action", MESSAGE_ACTIONS)
def test_signing_in_during_an_action_leads_to_the_call(client, queue, action):
    message = MAKERS[STATE_OF_ACTION.get(action, "dead_lettered")]()
    before, fields = row_of(message), {"confirmed": "yes", "csrfmiddlewaretoken": "of the page"}

    login = client.post(action_of(message, action), fields, follow=True)
    client.force_login(User.objects.create_superuser("boss"))
    response = client.get(login.context["next"], follow=True)

    assert response.redirect_chain == [(page_of(Message(pk=message.pk)), 302)]
    assert text_of(response).count(REPEAT) == 1
    assert row_of(message) == before


def test_signing_in_during_a_resume_leads_to_the_queue(admin_client, queue):
    response = admin_client.get(
        reverse("admin:django_mqlite_queue_resume", args=["jobs"]), follow=True
    )

    assert response.redirect_chain == [(page_of(queue), 302)]
    assert REPEAT in text_of(response)


def test_signing_in_during_a_bulk_action_leads_to_the_list(client, queue):
    fields = {"action": "discard", "csrfmiddlewaretoken": "of the page", **ACROSS}
    User.objects.create_superuser("boss", password="secret")

    login = client.post(MESSAGES, fields, follow=True)
    account = {"username": "boss", "password": "secret", "next": login.context["next"]}
    response = client.post(login.request["PATH_INFO"], account, follow=True)

    assert response.redirect_chain == [(MESSAGES, 302)]
    assert text_of(response).count(REPEAT) == 1
    assert REPEAT not in text_of(client.get(MESSAGES))


@pytest.mark.parametrize("is_single", [False, True])
def test_reschedule_form_keeps_its_values_after_a_lock(operator, queue, is_single):
    message = Message.objects.enqueue("jobs", None)
    url = action_of(message, "reschedule") if is_single else f"{MESSAGES}?queue=jobs"
    form = text_of(operator.post(url, {"action": "reschedule", **ACROSS}))

    with locked():
        page = text_of(operator.post(url, hidden_in(form) | {"run_after": "2h", "priority": "7"}))
    operator.post(url, hidden_in(page) | {"priority": "7"})

    assert "Nothing was changed: database is locked" in page
    assert 'name="run_after" value="2h"' in page
    assert 'name="priority" value="7"' in page
    assert row_of(message)["priority"] == 7


@pytest.mark.usefixtures("one_batch_per_request")
def test_long_action_continues_with_its_values_after_a_lock(operator, queue, make_queue):
    make_queue("slow")
    for _ in range(3):
        dead_letter("jobs")
    url = f"{MESSAGES}?queue=jobs"
    form = text_of(operator.post(url, {"action": "redrive", **ACROSS}))
    progress = text_of(operator.post(url, hidden_in(form) | {"into": "slow"}))

    with locked():
        page = text_of(operator.post(url, hidden_in(progress)))
    operator.post(url, hidden_in(page))

    assert "1 were left. database is locked" in page
    assert Message.objects.filter(queue="slow").count() == 3
