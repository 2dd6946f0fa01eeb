"""The option --task, and the search for a task's name."""

import io

import pytest
from django.core.management import CommandError

from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.support import task_names
from tests.integration.tasks.test_search import MAIL, OTHER_MAIL, store_lookalikes, stored

from .calls import answer, mqlite

COMMANDS = {
    "discarded": ("discard", "--queue", "default"),
    "redriven": ("redrive", "default", "--reason", "Discarded"),
    "purged": ("purge", "default"),
}


@pytest.fixture
def mails(make_queue):
    make_queue("default")
    store_lookalikes()
    return [stored(MAIL), stored(MAIL)]


def listed(*arguments):
    return [message["id"] for message in answer("list", *arguments)["messages"]]


def test_list_finds_a_task_newest_first(mails):
    assert listed("--task", "send_mail") == listed("default", "--task", MAIL) == mails[::-1]
    assert listed("--search", "send_mail") == mails[::-1]


def test_list_reports_a_search_that_was_cut_short(mails, monkeypatch):
    monkeypatch.setattr(task_names, "MAX_SUBJECTS", 2)
    stderr = io.StringIO()

    mqlite("list", "--search", "send_mail", stderr=stderr)

    assert "may be missing. Use --task" in stderr.getvalue()


@pytest.mark.parametrize("done", COMMANDS)
def test_command_selects_by_task(mails, done):
    if done != "discarded":
        Message.objects.filter(queue="default").discard()
    others = list(Message.objects.exclude(pk__in=mails).order_by("pk").values())

    assert answer(*COMMANDS[done], "--task", "send_mail", "--yes")[done] == 2

    assert list(Message.objects.exclude(pk__in=mails).order_by("pk").values()) == others


def test_export_selects_by_task(mails):
    Message.objects.filter(queue="default").discard()

    assert len(mqlite("export", "default", "--task", "send_mail").splitlines()) == 2


@pytest.mark.parametrize("done", ["discarded", "purged"])
@pytest.mark.usefixtures("message_words")
def test_confirmed_task_is_named_and_changed(mails, reply, done):
    if done == "purged":
        Message.objects.filter(queue="default").discard()
    reply("yes\n", meanwhile=lambda: stored(OTHER_MAIL))
    stderr = io.StringIO()

    text = mqlite(*COMMANDS[done], "--task", "send_mail", stderr=stderr)

    assert f" of task {MAIL} of queue default?" in stderr.getvalue() + text
    assert text.endswith(f"{done}.\n")
    assert Message.objects.get(subject=OTHER_MAIL).state == "active"


def test_discard_spares_calls_that_arrive_during_the_question(mails, reply):
    scheduled = stored(MAIL, delay=60)
    reply("yes\n", meanwhile=lambda: stored(MAIL))

    mqlite(*COMMANDS["discarded"], "--task", MAIL)

    assert sorted(DeadLetter.objects.values_list("pk", flat=True)) == [*mails, scheduled]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        *((command, "Several tasks are named 'send_mail'") for command in COMMANDS.values()),
        (("purge", "default", "--all"), "do not combine"),
        (("redrive", "default", "--id", "1"), "--id and --task cannot be combined"),
        (("discard", "1"), "either ids or --task"),
    ],
)
def test_unclear_selection_is_refused(mails, arguments, text):
    stored(OTHER_MAIL)

    with pytest.raises(CommandError, match=text):
        mqlite(*arguments, "--task", "send_mail", "--yes")

    assert not DeadLetter.objects.exists()


@pytest.mark.parametrize("done", COMMANDS)
def test_empty_task_does_not_select_everything(mails, done):
    with pytest.raises(CommandError, match="--task"):
        mqlite(*COMMANDS[done], "--task", "", "--yes")
