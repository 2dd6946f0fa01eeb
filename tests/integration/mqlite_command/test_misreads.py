"""Arguments as people type them, and settings and errors that could be taken for others."""

import json

import pytest
from django.core.management import CommandError

from django_mqlite.models import DeadLetter, Message
from django_mqlite.transactions import TransactionConflict
from tests.support.operations import dead_letter, enqueue_and_claim

from .calls import answer, mqlite

# Ids


@pytest.mark.parametrize("command", ["why", "show"])
def test_id_is_accepted_as_it_is_printed(queue, command):
    Message.objects.enqueue("jobs", None)

    assert mqlite(command, "#1") == mqlite(command, "1")


def test_printed_id_of_a_deleted_message_is_explained(queue):
    assert answer("why", "#7")["code"] == "never_enqueued"


def test_actions_accept_printed_ids(queue):
    for _ in range(2):
        Message.objects.enqueue("jobs", None)

    assert answer("discard", "#1", "#2", "--yes")["discarded"] == [1, 2]
    assert answer("redrive", "jobs", "--id", "#1")["redriven"] == 1
    assert answer("purge", "jobs", "--id", "#2", "--yes")["purged"] == 1


def test_message_id_with_a_number_sign_is_preferred(queue):
    Message.objects.enqueue("jobs", None)
    order = Message.objects.enqueue("jobs", None, message_id="#1")

    assert answer("why", "#1")["id"] == order.pk


def test_repeated_id_option_selects_all_its_ids(queue):
    for _ in range(3):
        dead_letter("jobs")

    mqlite("redrive", "jobs", "--id", "1", "--id", "2")

    assert [letter.pk for letter in DeadLetter.objects.all()] == [3]


# Durations and rates


@pytest.mark.parametrize(
    ("text", "seconds"), [("1h30m", 5_400), ("500ms", 0.5), ("2 days", 172_800)]
)
def test_duration_is_accepted_as_people_write_it(queue, clock, text, seconds):
    mqlite("enqueue", "jobs", "1", "--delay", text)

    assert (Message.objects.get().visible_at - clock.now).total_seconds() == seconds


@pytest.mark.parametrize(
    "redrive",
    [
        lambda: mqlite("redrive", "jobs", "--yes", "--rate", "30/min"),
        lambda: DeadLetter.objects.filter(queue="jobs").retry(rate="0.5/s"),
    ],
    ids=["command", "operation"],
)
def test_rate_of_a_redrive_is_accepted_with_a_unit(queue, clock, redrive):
    for _ in range(2):
        dead_letter("jobs")

    redrive()

    assert (Message.objects.get(pk=2).visible_at - clock.now).total_seconds() == 2


# Retries


class Iterators(json.JSONEncoder):
    def default(self, value):
        return list(value)


@pytest.mark.django_db(transaction=True)
def test_redrive_with_an_iterator_keeps_its_items_after_a_conflict(queue, settings, monkeypatch):
    settings.MQLITE = {"ENCODER": f"{__name__}.Iterators"}
    letter = dead_letter("jobs")
    conflicts = [TransactionConflict("deadlock")]

    def conflict_once(*arguments):
        if conflicts:
            raise conflicts.pop()

    monkeypatch.setattr("django_mqlite.operations.edits.require_unreferenced", conflict_once)

    assert DeadLetter.objects.redrive_with(letter.pk, {"ids": iter([1, 2])}).data == {"ids": [1, 2]}
    assert conflicts == []


# Classes of errors


def test_own_error_named_interrupted_is_a_failure(queue):
    class Interrupted(Exception):
        pass

    enqueue_and_claim("jobs").abandon(error=Interrupted("by the customer"))

    assert "attempt 1 failed" in mqlite("show", "1")


@pytest.mark.parametrize(
    "command", ["list", "redrive jobs", "purge jobs --yes", "discard --queue jobs --yes"]
)
def test_error_class_with_its_module_is_refused(queue, command):
    """`show` prints the whole path, which would match nothing."""
    with pytest.raises(CommandError, match="without its module: 'KeyError'"):
        mqlite(*command.split(), "--error-class", "builtins.KeyError")


@pytest.mark.parametrize("command", ["list", "retry", "purge", "discard", "activate"])
def test_commands_refuse_an_error_class_with_its_module(queue, command):
    options = [] if command == "list" else ["--yes"]

    with pytest.raises(CommandError, match="without its module: 'KeyError'"):
        mqlite(command, "--queue", "jobs", "--error-class", "builtins.KeyError", *options)


# Settings


@pytest.mark.parametrize("command", ["stats", "list", "pause jobs", "health", "backup copy"])
def test_unknown_database_in_the_settings_is_refused(queue, settings, command):
    settings.MQLITE = {"DATABASE": "queeu", "MAX_BODY_BYTES": -1}

    with pytest.raises(CommandError, match=r"^MQLITE\['DATABASE'\] is 'queeu', which is not an"):
        mqlite(*command.split())


def test_other_invalid_settings_do_not_prevent_inspection(queue, settings):
    settings.MQLITE = {"MAX_BODY_BYTES": -1}

    assert "jobs" in mqlite("queues")


def test_database_option_overrides_an_unknown_database(queue, settings):
    settings.MQLITE = {"DATABASE": "queeu"}

    assert "jobs" in mqlite("queues", "--database", "default")
