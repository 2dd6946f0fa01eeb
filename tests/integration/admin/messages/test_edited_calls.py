"""Edit and retry a task: the checks of the form, and the pages of the old and the new call."""

import json

import pytest

from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.models import Message
from tests.integration.admin import runnable
from tests.integration.admin.pages import action_of, page_of, text_of
from tests.support.operations import state_of


@pytest.fixture
def letter(settings, make_queue):
    settings.MQLITE = {"TASK_MODULES": [runnable.__name__]}
    make_queue("default")
    runnable.grouped.enqueue("17")  # code may ignore its own hint
    Message.objects.all().discard()
    return Message.objects.get()


@pytest.fixture
def _one_account(monkeypatch):
    def get_queryset(self, request):
        return Message.objects.filter(group_id="account-17")

    monkeypatch.setattr(MessageAdmin, "get_queryset", get_queryset)


def edit(client, letter, *args, **kwargs):
    body = json.dumps({"args": args, "kwargs": kwargs})
    return client.post(action_of(letter, "edit"), {"body": body})


def html_of(client, url):
    return client.get(url).text


@pytest.mark.parametrize(
    ("kwargs", "error"),
    [({"itmes": [1]}, "does not take these arguments"), ({"items": "123"}, "list[int]")],
)
def test_mistake_in_the_arguments_is_shown_in_the_form(admin_client, letter, kwargs, error):
    assert error in text_of(edit(admin_client, letter, "17", **kwargs))

    assert state_of(letter) == "dead_lettered"


def test_text_that_is_not_a_time_is_refused(admin_client, letter):
    texts = {"day": "2027-01-05", "at": "2027-01-05T09:00:00+01:00", "hour": "09:00:00"}
    texts |= {"span": "P1DT00H00M00S", "price": "1.50", "key": "0" * 32, "color": "red"}
    runnable.typed.enqueue(**dict.fromkeys(texts, "old"))
    Message.objects.all().discard()
    letter = Message.objects.latest("pk")

    refusal = edit(admin_client, letter, **texts | {"at": "x"})

    assert "at must be of the type datetime.datetime" in text_of(refusal)
    assert edit(admin_client, letter, **texts).status_code == 302


def test_old_and_new_call_lead_to_each_other_and_name_the_user(admin_client, letter):
    edit(admin_client, letter, 18)

    copy = Message.objects.get(group_id="account-18")
    old_pages = (
        page_of(letter),
        action_of(letter, "history"),
        action_of(letter, "change", "deadletter"),
    )
    for url in old_pages:
        page = admin_client.get(url, follow=True).text
        assert f'edited and enqueued again as <a href="{page_of(copy)}">#{copy.pk}</a>' in page
        assert "<strong>admin</strong>" in page.partition('id="mqlite-history"')[2]
    assert f'Edited copy of <a href="{page_of(letter)}">' in html_of(admin_client, page_of(copy))
    assert f"edited copy of #{letter.pk}" in html_of(admin_client, action_of(copy, "history"))


def test_stale_edit_names_the_new_call(admin_client, letter):
    admin_client.get(edit(admin_client, letter, 18).url)

    page = html_of(admin_client, edit(admin_client, letter, 19).url)

    copy = Message.objects.get()
    assert f"Nothing was changed. #{letter.pk}: was edited and enqueued again as #{copy.pk}" in page


@pytest.mark.usefixtures("_one_account")
def test_edit_cannot_make_a_call_that_is_hidden_from_the_user(admin_client, letter):
    assert "You may not enqueue this work" in text_of(edit(admin_client, letter, 18))
    assert state_of(letter) == "dead_lettered"

    edit(admin_client, letter, "17", items=[1])

    assert page_of(Message.objects.get()) in html_of(admin_client, page_of(letter))


def test_old_page_does_not_name_a_hidden_copy(admin_client, letter, request):
    admin_client.get(edit(admin_client, letter, 18).url)
    request.getfixturevalue("_one_account")

    page = html_of(admin_client, page_of(letter))

    assert "is not among the rows that you may view" in page
    assert "edited" not in page
