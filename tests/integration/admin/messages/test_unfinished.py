"""Discarding and activating selected messages, and all that match."""

import pytest
from django.contrib.admin.models import LogEntry
from django.urls import reverse

from django_mqlite.models import Message
from tests.integration.admin.conftest import VIEW
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    MAKERS,
    MESSAGES,
    act,
    confirmation,
    hidden_in,
    listed,
    read_only,
    selection,
    text_after,
    text_of,
)
from tests.support.operations import (
    claim_one,
    dead_letter,
    deferred,
    enqueue_and_claim,
    row_of,
    state_of,
)

STATES = {"activate": "active", "discard": "dead_lettered"}
BULK_OFFERS = {
    "": ["redrive", "purge", "run_now", "cancel", "release", "activate", "discard", "prune"],
    "active": ["discard"],
    "locked": ["release", "discard"],
    "scheduled": ["run_now", "cancel", "discard"],
    "deferred": ["activate", "discard"],
    "retrying": ["run_now", "discard"],
    "blocked": ["discard"],
    "completed": ["prune"],
    "dead_lettered": ["redrive", "purge"],
}
"""The actions that the list offers, by the state that it is filtered by."""


@pytest.fixture
def manager(make_staff):
    return make_staff(*VIEW, "discard_message", "change_message")


def confirmed(client, url, action, *messages):
    """Run the action and confirm it."""
    return client.post(url, hidden_in(text_of(act(client, url, action, *messages))))


@pytest.mark.parametrize(("state", "offered"), BULK_OFFERS.items())
def test_list_offers_actions_that_its_state_allows(operator, make_queue, state, offered):
    make_queue("jobs", retain_completed=60)
    enqueue_and_claim("jobs", 1).complete()
    dead_letter("jobs")
    deferred("jobs")
    enqueue_and_claim("jobs", 1)
    Message.objects.enqueue("jobs", 1)
    Message.objects.enqueue("jobs", 1, delay=60)
    make_queue("lines", ordering_mode="group_fifo")
    enqueue_and_claim("lines", 1, group_id="g").abandon(delay=60)
    Message.objects.enqueue("lines", 1, group_id="g")

    page = text_of(operator.get(MESSAGES, {"state": state, "since": "1h"}))

    for action in BULK_OFFERS[""]:
        assert (f'<option value="{action}">' in page) == (action in offered)
        assert (f'name="action" value="{action}"' in page) == (action in offered)


@pytest.mark.parametrize(
    ("action", "permission"), [("activate", "change_message"), ("discard", "discard_message")]
)
def test_action_needs_its_own_permission(make_staff, queue, action, permission):
    others = {"change_message", "discard_message", "redrive_message"} - {permission}
    client = make_staff(*VIEW, *others)
    message = deferred("jobs")

    assert f'value="{action}"' not in text_of(client.get(MESSAGES))
    client.post(MESSAGES, selection(action, message) | confirmation())

    assert state_of(message) == "deferred"


@pytest.mark.parametrize(("action", "log"), [("activate", "Activated."), ("discard", "Discarded.")])
def test_selected_messages_are_counted_confirmed_and_logged(manager, queue, action, log):
    dead, left = dead_letter("jobs"), deferred("jobs")
    chosen = [deferred("jobs"), deferred("jobs")]
    before = row_of(dead)

    page = text_of(act(manager, MESSAGES, action, *chosen, dead))
    assert "jobs: 2" in page
    assert [state_of(message) for message in chosen] == ["deferred"] * 2
    confirmed(manager, MESSAGES, action, *chosen, dead)

    assert [state_of(message) for message in chosen] == [STATES[action]] * 2
    assert (state_of(left), row_of(dead)) == ("deferred", before)
    (entry,) = LogEntry.objects.all()
    assert (entry.object_id, entry.object_repr) == (
        None,
        f"{entry.change_message.split('.')[0]}: 2 selected messages",
    )
    assert entry.get_change_message() == f"{log} #{chosen[0].pk}, #{chosen[1].pk}."
    assert f"2 messages {log.lower()}" in text_after(manager)


def test_selection_without_unfinished_messages_is_reported(manager, queue):
    dead = dead_letter("jobs")

    act(manager, MESSAGES, "discard", dead)

    assert "the work has already ended." in text_after(manager)


def test_all_matching_messages_are_discarded_in_batches(
    manager, queue, make_queue, one_batch_per_request
):
    make_queue("others")
    other = Message.objects.enqueue("others", 1)
    for _ in range(4):
        Message.objects.enqueue("jobs", 1)
    held = claim_one("jobs")
    url = f"{MESSAGES}?queue=jobs"

    fields = {"action": "discard", "select_across": "1", "_selected_action": "0"}
    page = text_of(manager.post(url, fields))
    assert "Discard 4 messages?" in page
    later = Message.objects.enqueue("jobs", 1)
    fields = hidden_in(page)
    while "progress_ids" in fields:
        response = manager.post(url, fields)
        fields = hidden_in(text_of(response)) if response.status_code == 200 else {}

    assert state_of(held) == "dead_lettered"
    assert Message.objects.filter(dead_letter_reason="Discarded").count() == 4
    assert (state_of(other), state_of(later)) == ("active", "active")
    assert "4 messages discarded." in text_after(manager)
    (entry,) = LogEntry.objects.all()
    assert entry.object_repr == "Discarded: 4 messages with queue=jobs"


def test_read_only_database_discards_nothing(manager, queue):
    message = Message.objects.enqueue("jobs", 1)
    fields = hidden_in(text_of(act(manager, MESSAGES, "discard", message)))

    with read_only():
        manager.post(MESSAGES, fields)

    assert state_of(message) == "active"
    assert not LogEntry.objects.exists()


def test_stopped_action_reports_what_was_done(manager, queue, one_batch_per_request):
    for _ in range(5):
        Message.objects.enqueue("jobs", 1)
    url = f"{MESSAGES}?queue=jobs"
    fields = {"action": "discard", "select_across": "1", "_selected_action": "0"}
    page = text_of(manager.post(url, hidden_in(text_of(manager.post(url, fields)))))

    manager.post(url, hidden_in(page) | {"stop": "yes"})

    assert Message.objects.filter(state="active").count() == 3
    assert "Stopped: 2 messages discarded. 3 were left." in text_after(manager)
    assert LogEntry.objects.get().object_repr == "Discarded: 2 messages with queue=jobs"


def test_failed_batch_is_not_reported_as_done(manager, queue, one_batch_per_request):
    for _ in range(4):
        Message.objects.enqueue("jobs", 1)
    url = f"{MESSAGES}?queue=jobs"
    fields = {"action": "discard", "select_across": "1", "_selected_action": "0"}
    page = text_of(manager.post(url, hidden_in(text_of(manager.post(url, fields)))))

    with read_only():
        manager.post(url, hidden_in(page))

    text = text_after(manager)
    assert "Stopped by an error: 2 messages discarded. 2 were left." in text
    assert Message.objects.filter(state="active").count() == 2


def test_due_and_cancelled_messages_are_those_that_can_be(operator, queue):
    """A message that waits for a retry can be made due, but not be cancelled."""
    retrying = enqueue_and_claim("jobs", 1)
    retrying.abandon(delay=60)
    scheduled = Message.objects.enqueue("jobs", 1, delay=60)

    page = text_of(act(operator, MESSAGES, "cancel", retrying, scheduled))
    assert "Cancel 1 scheduled message?" in page
    confirmed(operator, MESSAGES, "cancel", retrying, scheduled)
    confirmed(operator, MESSAGES, "run_now", retrying)

    assert (state_of(scheduled), state_of(retrying)) == ("gone", "active")


def test_leases_are_released_unless_they_began_after_the_question(operator, queue, clock):
    asked = [enqueue_and_claim("jobs", 1), enqueue_and_claim("jobs", 2)]
    page = text_of(act(operator, MESSAGES, "release", *asked))
    clock.advance(1)
    asked[1].abandon(delay=0)
    later = claim_one("jobs")
    assert later.pk == asked[1].pk

    operator.post(MESSAGES, hidden_in(page))

    assert (state_of(asked[0]), state_of(later)) == ("active", "locked")


def test_dead_letters_are_redriven_from_the_list_of_messages(operator, queue):
    letters = [dead_letter("jobs"), dead_letter("jobs")]
    url = f"{MESSAGES}?state=dead_lettered"
    fields = {"action": "redrive", "select_across": "1", "_selected_action": "0"}

    operator.post(url, hidden_in(text_of(operator.post(url, fields))))

    assert [state_of(letter) for letter in letters] == ["active", "active"]


# Empty a queue, and prune completed messages


@pytest.mark.parametrize(
    ("action", "query", "label"),
    [("empty", "queue=jobs", "Empty queue"), ("prune", "queue=jobs&state=completed", "Prune all")],
)
def test_page_of_a_queue_deletes_messages_with_a_permission(
    make_staff, queue, make_queue, action, query, label
):
    make_queue("others")
    for name in ("jobs", "others"):
        rows = [make(name) for make in MAKERS.values()]
    address = reverse("admin:django_mqlite_queue_change", args=["jobs"])
    own = {"empty": "empty_queue", "prune": "prune_message"}
    client = make_staff(*VIEW, own[action])
    form = f'<form method="post" action="{MESSAGES}?{query.replace("&", "&amp;")}">'

    assert label in text_of(client.get(address)).partition(form)[2].partition("</form>")[0]
    assert form not in text_of(make_staff(*VIEW, *{*own.values()} - {own[action]}).get(address))
    fields = {"action": action, "select_across": "1", "_selected_action": "0"}
    page = text_of(client.post(f"{MESSAGES}?{query}", fields))
    count = {"empty": 4, "prune": 1}[action]
    assert f">jobs: {count}</td>" in page
    client.post(f"{MESSAGES}?{query}", hidden_in(page))

    left = set(Message.objects.filter(queue="jobs").values_list("state", flat=True))
    assert left == {"empty": {"locked", "completed"}, "prune": set(MAKERS) - {"completed"}}[action]
    assert Message.objects.filter(queue="others").count() == len(rows)
    (entry,) = LogEntry.objects.all()
    done = {"empty": "deleted: 4 messages", "prune": "pruned: 1 message"}[action]
    assert entry.object_repr.lower() == f"{done} with {query.replace('&', ', ')}"


def test_empty_is_offered_in_a_list_of_a_whole_queue_only(operator, queue):
    dead_letter("jobs")
    button = 'name="action" value="empty"'

    assert button in text_of(operator.get(MESSAGES, {"queue": "jobs"}))
    for query in ({}, {"queue": "jobs", "state": "dead_lettered"}, {"queue": "jobs", "q": "1"}):
        assert button not in text_of(operator.get(MESSAGES, query))
    assert 'value="empty"' not in text_of(operator.get(DEAD_LETTERS, {"queue": "jobs"}))


def test_messages_of_an_error_class_are_discarded(manager, queue):
    failed = [enqueue_and_claim("jobs", 1) for _ in range(2)]
    for message, error in zip(failed, (KeyError("a"), ValueError("b")), strict=True):
        message.abandon(delay=60, error=error)
    url = f"{MESSAGES}?state=retrying&error_class=KeyError"

    page = text_of(manager.get(url))
    assert 'value="cancel"' not in page
    fields = {"action": "discard", "select_across": "1", "_selected_action": "0"}
    manager.post(url, hidden_in(text_of(manager.post(url, fields))))

    assert [state_of(message) for message in failed] == ["dead_lettered", "scheduled"]


@pytest.mark.parametrize("extra", [{}, {"queue": "jobs"}, {"group": "g"}, {"q": "mail"}])
def test_lists_of_retrying_and_blocked_messages(viewer, make_queue, extra):
    make_queue("jobs", ordering_mode="group_fifo")
    retrying = enqueue_and_claim("jobs", 1, group_id="g", subject="mail")
    retrying.abandon(delay=60)
    blocked = Message.objects.enqueue("jobs", 1, group_id="g", subject="mail")
    Message.objects.enqueue("jobs", 1, group_id="h", subject="mail")
    Message.objects.enqueue("jobs", 1, group_id="i", subject="mail", delay=60)

    for state, message in (("retrying", retrying), ("blocked", blocked)):
        assert listed(viewer.get(MESSAGES, {"state": state, **extra})) == [message.pk]
