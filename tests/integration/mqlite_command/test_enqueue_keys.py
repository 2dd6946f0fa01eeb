"""The options --limit-key, --debounce and --debounce-max of enqueue and publish."""

from datetime import timedelta

import pytest
from django.core.management import CommandError

from django_mqlite.models import Message, Queue, Subscription

from .calls import answer, mqlite

BURST = ("--unique-key", "u", "--debounce", "5s", "--debounce-max", "6s", "--limit-key", "k")


@pytest.mark.parametrize("command", [("enqueue", "jobs"), ("publish", "events")])
def test_repeat_is_reported_as_a_replacement(clock, make_queue, command):
    Subscription.objects.subscribe("events", "jobs")
    Queue.objects.create_or_configure("jobs", kind="subscription", fair=True)
    mqlite(*command, "1", *BURST)
    clock.advance(4)

    output = mqlite(*command, "2", *BURST)

    message = Message.objects.get()
    assert output == "#1 replaced in queue jobs.\n"
    assert (message.data, message.limit_key) == (2, "k")
    assert message.visible_at == clock.now + timedelta(seconds=2)


def test_json_of_a_replacement_has_the_new_time(clock, make_queue):
    make_queue("jobs", fair=True)
    first = answer("enqueue", "jobs", "1", *BURST)
    clock.advance(1)

    second = answer("enqueue", "jobs", "2", *BURST)

    assert (second["id"], second["duplicate"]) == (first["id"], True)
    assert second["visible_at"] > first["visible_at"]


def test_message_without_debounce_does_not_replace_a_debounced_one(queue):
    Message.objects.enqueue("jobs", 1, unique_key="u", debounce=5)

    assert mqlite("enqueue", "jobs", "2", "--unique-key", "u").startswith("Not enqueued")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (("--limit-key", "k"), "does not accept a limit_key"),
        (("--limit-key", "k", "--lines"), "does not accept a limit_key"),
        (("--limit-key", "k", "--group", "g"), "either group_id or limit_key"),
        (("--debounce", "5s"), "needs a unique_key"),
    ],
)
def test_contradiction_is_a_command_error(queue, options, error):
    with pytest.raises(CommandError, match=error):
        mqlite("enqueue", "jobs", "1", *options)

    assert not Message.objects.exists()
