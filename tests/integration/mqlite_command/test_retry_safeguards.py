"""`mqlite retry` never runs discarded tasks unasked, or moves work to a queue that rejects it."""

import io

import pytest
from django.core.management import CommandError
from django.db import connections

from django_mqlite.message.mail import MAIL, MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message
from tests.support.operations import claim_one

from .calls import Command, Terminal, mqlite, start

SELECTIONS = ["--task bill", "--error OSError", "default --yes", "default --limit 2"]


@pytest.fixture(autouse=True)
def _calls(make_queue, clock):
    """#1 has failed, and #2 was discarded after the same error."""
    make_queue("default")
    start("default", "bill", unique_key="a").reject("Down", error=OSError())
    start("default", "bill").abandon(error=OSError(), delay=60)
    mqlite("discard", 2, "--yes")
    clock.advance(60)


@pytest.fixture(autouse=True)
def _keep_connections(monkeypatch):
    """A command that runs from a shell closes the connections, and with them the test's data."""
    monkeypatch.setattr(connections, "close_all", lambda: None)


def retry(arguments, stdout=Terminal, stderr=Terminal):
    """Return the ids that a worker gets after the retry in a shell, and stderr."""
    command = Command(stdout=stdout(), stderr=(notes := stderr()))
    command.run_from_argv(["manage.py", "mqlite", "retry", *arguments.split(), "--traceback"])
    return claimed(), notes.getvalue()


def claimed():
    return [call.pk for call in Message.objects.claim("default", limit=9)]


@pytest.mark.rule("7.2")
@pytest.mark.parametrize("stream", [Terminal, io.StringIO])
@pytest.mark.parametrize("selection", [*SELECTIONS, "--task bill --json", "default --yes --force"])
def test_discarded_task_is_left_alone_without_a_question(reply, selection, stream):
    reply("n\n")

    ids, stderr = retry(selection, stream, stream)

    assert ids == [1]
    assert "1 discarded" in stderr
    assert "left alone. To run discarded work, pass --id or --reason Discarded." in stderr


def test_answer_for_a_whole_queue_covers_no_discarded_task(reply):
    reply("y\n")

    ids, stderr = retry("default")

    assert ids == [1]
    assert "the only" in stderr


@pytest.mark.rule("7.2")
@pytest.mark.parametrize("selection", [{}, {"subject": "shop.bill"}, {"error_class": "OSError"}])
def test_retry_of_a_query_set_leaves_a_discarded_task_alone(selection):
    assert DeadLetter.objects.filter(**selection).retry() == 1
    assert claimed() == [1]

    assert DeadLetter.objects.filter(**selection).retry(discarded=True) == 1
    assert claimed() == [2]


def test_whole_queue_is_confirmed_even_with_json(reply):
    reply("n\n")

    with pytest.raises(CommandError, match="Nothing was done"):
        retry("default --json")

    assert DeadLetter.objects.count() == 2


@pytest.mark.parametrize("at_terminal", [True, False])
@pytest.mark.parametrize(
    ("selection", "id"),
    [
        ("--task bill --reason Down", 1),
        ("--task bill --reason Discarded", 2),
        ("--id 2", 2),
        ("default --reason Discarded", 2),
    ],
)
def test_clear_selection_needs_no_question_or_note(reply, at_terminal, selection, id):
    if at_terminal:
        reply("n\n")

    ids, stderr = retry(selection)

    assert ids == [id]
    assert "discarded" not in stderr


def test_discarded_task_does_not_replace_a_kept_one(reply):
    start("default", "bill", unique_key="a")
    reply("n\n")

    assert retry("default --limit 1")[0] == []


@pytest.mark.parametrize("arguments", ["--id 1 3 --into default", "--error OSError --into default"])
def test_mail_moves_only_to_a_mail_queue(make_queue, arguments):
    make_queue(MAIL_QUEUE)
    make_queue(f"{MAIL_QUEUE}-bulk")
    Message.objects.enqueue(MAIL_QUEUE, b"{}", content_type=MAIL)
    claim_one(MAIL_QUEUE).reject("Down", error=OSError())

    with pytest.raises(CommandError, match="cannot run #"):
        retry(arguments)
    assert DeadLetter.objects.count() == 3

    retry(f"--id 3 --into {MAIL_QUEUE}-bulk")
    assert claim_one(f"{MAIL_QUEUE}-bulk").content_type == MAIL
