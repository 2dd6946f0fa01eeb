"""A command changes only messages that matched when it asked for confirmation."""

import pytest
from django.core.management import CommandError

from django_mqlite.models import DeadLetter, Message, Subscription
from tests.support.operations import claim_one, dead_letter, deferred, enqueue_and_claim, state_of
from tests.support.sessions import Caller

from .calls import mqlite


@pytest.mark.parametrize(
    ("command", "state"),
    [(("discard", "--queue", "jobs"), "dead_lettered"), (("empty", "jobs"), "gone")],
)
def test_new_message_does_not_replace_a_confirmed_one(queue, reply, command, state):
    confirmed = Message.objects.enqueue("jobs", 1, delay=60)
    reply("y\n", meanwhile=lambda: Message.objects.enqueue("jobs", 2))

    mqlite(*command)

    assert state_of(confirmed) == state
    assert claim_one("jobs").data == 2


@pytest.mark.parametrize("command", [("discard", "--state=deferred"), ("activate",)])
@pytest.mark.usefixtures("message_words")
def test_messages_that_change_state_during_the_question_are_spared(queue, reply, command):
    late, confirmed = enqueue_and_claim("jobs"), deferred("jobs")
    reply("y\n", meanwhile=lambda: (late.defer(), Message.objects.activate(confirmed.pk)))

    assert mqlite(*command, "--queue", "jobs").startswith("0 messages")
    assert (state_of(confirmed), state_of(late)) == ("active", "deferred")


def test_message_that_fails_during_the_question_is_not_discarded(queue, reply):
    late, confirmed = enqueue_and_claim("jobs"), enqueue_and_claim("jobs")
    confirmed.abandon(delay=60, error=KeyError())
    reply("y\n", meanwhile=lambda: late.abandon(delay=60, error=KeyError()))

    mqlite("discard", "--queue", "jobs", "--error-class", "KeyError")

    assert (state_of(confirmed), state_of(late)) == ("dead_lettered", "scheduled")


@pytest.mark.parametrize("command", [("purge", "jobs", "--all"), ("redrive", "jobs")])
def test_new_dead_letter_does_not_replace_a_confirmed_one(queue, clock, reply, command):
    confirmed, late = dead_letter("jobs"), enqueue_and_claim("jobs")
    clock.advance(1)
    reply("y\n", meanwhile=lambda: (late.reject("New"), DeadLetter.objects.purge([confirmed.pk])))

    mqlite(*command)

    assert state_of(late) == "dead_lettered"


@pytest.mark.parametrize("selection", ["--all", "--older-than=1m"])
def test_prune_spares_results_that_match_only_later(make_queue, clock, reply, selection):
    late, confirmed = (enqueue_and_claim(make_queue(n, retain_completed=3_600)) for n in "ab")
    late.renew(600)
    confirmed.complete()
    clock.advance(60)
    reply("y\n", meanwhile=lambda: (clock.advance(1), late.complete(), clock.advance(60)))

    mqlite("prune", selection)

    assert (state_of(confirmed), state_of(late)) == ("gone", "completed")


@pytest.mark.parametrize("command", [("queues", "jobs", "--delete"), ("unsubscribe", "stock")])
def test_queue_that_receives_a_message_during_the_question_is_kept(queue, reply, command):
    def send():
        Message.objects.enqueue("jobs", 1)
        Message.objects.publish("prices", 1)

    Subscription.objects.subscribe("prices", "stock")
    reply("y\n", meanwhile=send)

    with pytest.raises(CommandError, match="has received new work"):
        mqlite(*command)

    assert Message.objects.count() == 2


def test_purge_with_a_limit_does_not_move_on_to_the_next_dead_letter(queue, reply):
    counted, other = dead_letter("jobs"), dead_letter("jobs")
    reply("y\n", meanwhile=lambda: DeadLetter.objects.purge([counted.pk]))

    mqlite("purge", "jobs", "--limit", "1")

    assert state_of(other) == "dead_lettered"


def test_prune_with_a_limit_does_not_move_on_to_the_next_result(make_queue, reply):
    make_queue("jobs", retain_completed=3_600)
    counted, other = enqueue_and_claim("jobs"), enqueue_and_claim("jobs")
    Message.objects.complete_many([counted, other])
    reply("y\n", meanwhile=lambda: Message.objects.filter(pk=counted.pk).delete())

    mqlite("prune", "--limit", "1")

    assert state_of(other) == "completed"


@pytest.mark.parametrize("command", [("purge", "jobs", "--all"), ("redrive", "jobs")])
def test_dead_letter_of_the_same_millisecond_is_kept(queue, clock, reply, command):
    late, counted = enqueue_and_claim("jobs"), dead_letter("jobs")
    reply("y\n", meanwhile=lambda: late.reject("New"))

    mqlite(*command)

    assert state_of(late) == "dead_lettered" != state_of(counted)


@pytest.mark.parametrize("command", [("purge", "jobs", "--all"), ("redrive", "jobs")])
def test_dead_letter_that_fails_again_during_the_question_is_kept(queue, clock, reply, command):
    def fail_again():
        DeadLetter.objects.redrive([letter.pk])
        clock.advance(1)
        claim_one("jobs").reject("New")

    letter = dead_letter("jobs")
    reply("y\n", meanwhile=fail_again)

    mqlite(*command)

    assert state_of(letter) == "dead_lettered"


@pytest.mark.postgresql_only("commits ids out of order")
@pytest.mark.django_db(transaction=True)
def test_queue_is_kept_if_an_older_message_commits_during_the_question(queue, reply):
    sender = Caller()
    sender.inside(lambda: Message.objects.enqueue("jobs", 1))
    Message.objects.enqueue("jobs", 2)
    reply("y\n", meanwhile=sender.commit)

    with pytest.raises(CommandError, match="has received new work"):
        mqlite("queues", "jobs", "--delete")

    assert Message.objects.count() == 2
