"""After a retry into another queue, the old and the new number lead to each other."""

import pytest
from django.core.management import CommandError

from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.models import DeadLetter, Message
from tests.integration.admin.pages import action_of, confirm, page_of, text_of
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import dead_letter

RETRIES = {
    "admin": lambda client, letters: confirm(client, "redrive", *letters, into="slow"),
    "ids": lambda client, letters: DeadLetter.objects.redrive([m.pk for m in letters], into="slow"),
    "query set": lambda client, letters: DeadLetter.objects.all().retry(into="slow"),
}


@pytest.fixture
def letters(queue, make_queue):
    make_queue("slow")
    return [dead_letter("jobs", subject=subject) for subject in "ab"]


@pytest.mark.parametrize("retry", RETRIES.values(), ids=RETRIES)
def test_old_and_new_page_link_to_each_other(operator, letters, retry):
    retry(operator, letters)

    for letter in letters:
        copy, old = Message.objects.get(subject=letter.subject), page_of(Message(pk=letter.pk))
        why = Message.objects.explain(letter.pk)
        assert (why.code, why.facts["copy"]) == ("moved", copy.pk)
        link = f'enqueued again as <a href="{page_of(copy)}">#{copy.pk}</a>'
        assert link in operator.get(old).text
        assert f'Retry of <a href="{old}">' in text_of(operator.get(page_of(copy)))


def test_command_names_the_new_call(letters):
    mqlite("retry", "--id", letters[0].pk, "--into", "slow")

    assert "was retried and enqueued again as #3" in mqlite("why", letters[0].pk)
    with pytest.raises(CommandError, match="enqueued again as #3"):
        mqlite("show", letters[0].pk)


def test_stale_button_names_the_new_call(operator, letters):
    DeadLetter.objects.redrive([letters[0].pk], into="slow")

    response = operator.post(action_of(letters[0], "redrive"), follow=True)

    assert "Nothing was changed. #1: was retried and enqueued again as #3." in response.text


def test_old_page_does_not_name_a_hidden_copy(operator, letters, monkeypatch):
    DeadLetter.objects.all().retry(into="slow")
    monkeypatch.setattr(
        MessageAdmin, "get_queryset", lambda *_: Message.objects.filter(queue="jobs")
    )

    page = operator.get(page_of(Message(pk=letters[0].pk))).text

    assert "is not among the rows that you may view" in page
