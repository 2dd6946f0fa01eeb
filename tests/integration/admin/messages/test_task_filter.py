"""The search for a task's name, and the filter by task with actions on all that match."""

import pytest

from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.support import task_names
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    MESSAGES,
    confirmation,
    listed,
    text_after,
    text_of,
)
from tests.integration.tasks.test_search import MAIL, OTHER_MAIL, store_lookalikes, stored

FOR_ALL = 'form="mqlite-all"'


@pytest.fixture
def mails(make_queue, clock):
    make_queue("default")
    store_lookalikes()
    return [stored(MAIL), stored(MAIL)]


def act_on_all(client, url, action):
    fields = {"action": action, "select_across": 1, "_selected_action": 0}
    client.post(url, fields | confirmation())


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
def test_list_finds_a_task_newest_first(viewer, mails, url):
    Message.objects.filter(queue="default").discard()

    for query in ({"q": "send_mail"}, {"task": MAIL}, {"task": MAIL, "q": "send_mail"}):
        assert listed(viewer.get(url, query)) == mails[::-1]
    for name in ("nothing", "shop.tasks.%", "shop.tasks.nothing"):
        assert listed(viewer.get(url, {"task": name})) == []
    assert listed(viewer.get(url, {"task": f" {MAIL} "})) == mails[::-1]
    for name in ("send_mail", " send_mail "):
        redirect = viewer.get(url, {"task": name, "queue": "default"})
        assert redirect.url == f"{url}?queue=default&task={MAIL}"


@pytest.mark.parametrize("query", [f"task={MAIL}", f"task={MAIL}&q=send_mail"])
def test_action_on_all_matching_changes_only_the_task(operator, mails, query):
    assert FOR_ALL in text_of(operator.get(f"{MESSAGES}?{query}"))

    act_on_all(operator, f"{MESSAGES}?{query}", "discard")
    assert sorted(DeadLetter.objects.values_list("pk", flat=True)) == mails

    others = Message.objects.filter(queue="default").discard()
    act_on_all(operator, f"{DEAD_LETTERS}?{query}", "purge")
    assert Message.objects.exclude(pk__in=mails).count() == Message.objects.count() == others


@pytest.mark.parametrize("parameter", ["task", "q"])
def test_shared_name_offers_a_choice_and_no_action_on_all(operator, mails, parameter):
    other, url = stored(OTHER_MAIL), f"{MESSAGES}?{parameter}=send_mail"

    response = operator.get(url)
    act_on_all(operator, url, "discard")

    assert listed(response) == ([other, *mails[::-1]] if parameter == "q" else [])
    assert f'<a href="?task={OTHER_MAIL}">{OTHER_MAIL}</a>, <a href="?task={MAIL}">' in text_of(
        response
    )
    assert FOR_ALL not in text_of(response)
    assert not DeadLetter.objects.exists()


def test_search_for_a_path_leads_to_the_filter_before_an_action_on_all(operator, mails):
    url = f"{MESSAGES}?q={MAIL}"  # also finds send_mails() and a plain message

    text = text_of(operator.get(url))
    act_on_all(operator, url, "discard")

    assert f'<a href="?task={MAIL}">' in text
    assert FOR_ALL not in text
    assert not DeadLetter.objects.exists()
    assert "Nothing was changed, because a search" in text_after(operator)


def test_action_of_the_project_gets_all_that_the_search_finds(operator, mails, monkeypatch):
    got = []

    def note(model_admin, request, queryset):
        got.extend(queryset.values_list("pk", flat=True))

    monkeypatch.setattr(MessageAdmin, "actions", [note])

    act_on_all(operator, f"{MESSAGES}?q=send_mail", "note")

    assert sorted(got) == mails


def test_task_of_a_hidden_queue_is_not_named(viewer, mails, make_queue, monkeypatch):
    stored(OTHER_MAIL, make_queue("hidden").name)
    visible = Message.objects.filter(queue="default")
    monkeypatch.setattr(MessageAdmin, "get_queryset", lambda self, request: visible.all())

    for parameter in ("task", "q"):
        response = viewer.get(MESSAGES, {parameter: "send_mail"}, follow=True)
        assert listed(response) == mails[::-1]
        assert OTHER_MAIL not in text_of(response)


def test_search_that_was_cut_short_is_reported(viewer, mails, monkeypatch):
    assert "may be missing" not in text_of(viewer.get(MESSAGES, {"q": "send_mail"}))
    monkeypatch.setattr(task_names, "MAX_SUBJECTS", 2)

    assert "may be missing" in text_of(viewer.get(MESSAGES, {"q": "send_mail"}))
