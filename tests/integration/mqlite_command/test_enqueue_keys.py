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


@pytest.mark.rule("27.9")
def test_plain_queue_takes_a_limit_key_with_a_group(queue):
    mqlite("enqueue", "jobs", "1", "--limit-key", "k", "--group", "g")

    assert Message.objects.values_list("limit_key", "group_id").get() == ("k", "g")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (("--cost", "-1"), "--cost must be between 0 and"),
        (("--cost", "-1", "--lines"), "--cost must be between 0 and"),
        (("--debounce", "5s"), "needs a unique_key"),
    ],
)
def test_contradiction_is_a_command_error(queue, options, error):
    with pytest.raises(CommandError, match=error):
        mqlite("enqueue", "jobs", "1", *options)

    assert not Message.objects.exists()
