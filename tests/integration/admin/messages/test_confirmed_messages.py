"""A bulk action changes only the messages that its confirmation has counted."""

import random

import pytest
from django.contrib.admin import site
from django.db import connection

from django_mqlite.admin.messages import MessageAdmin, bulk_actions, bulk_progress
from django_mqlite.admin.messages.actions import DISCARD, PURGE
from django_mqlite.admin.messages.bulk_progress import BulkProgress
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations.bulk import select
from tests.integration.admin.pages import MESSAGES, act, hidden_in, text_after, text_of
from tests.support.engines import execute
from tests.support.operations import (
    activate,
    claim_one,
    dead_letter,
    deferred,
    enqueue_and_claim,
    state_of,
)
from tests.support.reads import work_of


def ask(client, action, query):
    """Return the confirmation page of an action on all matching messages."""
    fields = {"action": action, "select_across": "1", "_selected_action": "0"}
    return text_of(client.post(f"{MESSAGES}?{query}", fields))


def answer(client, page, query):
    return client.post(f"{MESSAGES}?{query}", hidden_in(page))


def test_messages_that_become_due_are_not_discarded_instead(operator, queue, clock):
    payouts = [Message.objects.enqueue("jobs", "payout", delay=5) for _ in range(3)]
    spam = [Message.objects.enqueue("jobs", "spam") for _ in range(3)]
    page = ask(operator, "discard", "state=active")
    claim_one("jobs").complete()
    clock.advance(5)
    activate()

    answer(operator, page, "state=active")

    assert "Discard 3 messages?" in page
    assert list(map(state_of, payouts)) == ["active"] * 3
    assert list(map(state_of, spam)) == ["gone", "dead_lettered", "dead_lettered"]
    assert "2 messages discarded." in text_after(operator)


@pytest.mark.parametrize(
    ("action", "query", "settle", "state"),
    [
        ("activate", "", Message.defer, "deferred"),
        ("run_now", "", lambda message: message.abandon(delay=60), "scheduled"),
        ("prune", "", Message.complete, "completed"),
        ("empty", "queue=jobs", lambda message: message.abandon(delay=0), "active"),
        ("purge", "", lambda message: message.reject("Broken"), "dead_lettered"),
        ("redrive", "", lambda message: message.reject("Broken"), "dead_lettered"),
    ],
)
def test_message_that_matches_only_later_is_kept(
    operator, make_queue, clock, action, query, settle, state
):
    make_queue("jobs", retain_completed=60)
    late, counted = enqueue_and_claim("jobs"), enqueue_and_claim("jobs")
    settle(counted)
    page = ask(operator, action, query)
    settle(late)

    answer(operator, page, query)

    assert state_of(late) == state
    assert state_of(counted) != state


def test_selected_message_that_was_not_counted_is_kept(operator, queue):
    late, counted = enqueue_and_claim("jobs"), deferred("jobs")
    page = text_of(act(operator, MESSAGES, "activate", late, counted))
    late.defer()

    answer(operator, page, "")

    assert (state_of(late), state_of(counted)) == ("deferred", "active")


def test_skipped_messages_are_counted_by_reason(operator, queue, one_batch_per_request):
    activated, *waiting = (deferred("jobs") for _ in range(4))
    others = [Message.objects.enqueue("jobs", number) for number in range(3)]
    Message.objects.filter(pk=others[0].pk).delete()
    page = text_of(act(operator, MESSAGES, "activate", activated, *waiting, *others))
    Message.objects.activate(activated.pk)

    answer(operator, text_of(answer(operator, page, "")), "")

    after = text_after(operator)
    assert "2 messages skipped: they are not waiting." in page
    assert "3 messages activated." in after
    assert "2 messages skipped: they are not waiting." in after
    assert "2 messages skipped: they have changed or were deleted in the meantime." in after


def test_action_on_all_matches_does_not_count_a_long_history(operator, make_queue, monkeypatch):
    monkeypatch.setattr("django_mqlite.admin.messages.bulk_actions.MAX_FINISHED", 0)
    enqueue_and_claim(make_queue("jobs", retain_completed=60)).complete()
    deferred("jobs")

    answer(operator, ask(operator, "activate", "queue=jobs"), "queue=jobs")

    assert "skipped" not in text_after(operator)
    assert sorted(Message.objects.values_list("state", flat=True)) == ["active", "completed"]


def test_cancelling_all_matching_reports_the_retrying_message(operator, queue):
    enqueue_and_claim("jobs").abandon(delay=60)
    Message.objects.enqueue("jobs", 1, delay=60)

    answer(operator, ask(operator, "cancel", "state=scheduled"), "state=scheduled")

    after = text_after(operator)
    assert "1 message skipped: it is not scheduled for a first attempt." in after
    assert after.count("skipped") == 1


def test_page_warns_of_the_limit_of_checks_for_each_row(operator, queue, monkeypatch):
    monkeypatch.setattr(MessageAdmin, "has_view_permission", lambda *arguments, **options: True)
    for module in ("page", "bulk_actions"):
        monkeypatch.setattr(f"django_mqlite.admin.messages.{module}.MAX_VIEWABLE", 2)
    for _ in range(3):
        dead_letter("jobs")

    page = ask(operator, "purge", "")

    assert [text for text in ("Purge 2 dead", "More rows") if text not in page] == []


@pytest.fixture
def hides_first_three(queue, monkeypatch):
    """Return the ids of visible messages, whose permission is checked with a query."""
    ids = [Message.objects.enqueue("jobs", number).pk for number in range(9)]

    def has_view_permission(self, request, obj=None):
        return obj is None or Message.objects.filter(pk__lt=obj.pk).count() >= 3

    monkeypatch.setattr(MessageAdmin, "has_view_permission", has_view_permission)
    monkeypatch.setattr("django_mqlite.admin.messages.page.MAX_VIEWABLE", 2)
    return ids[3:]


def test_checks_for_each_row_continue_after_hidden_rows(hides_first_three):
    viewable = MessageAdmin(Message, site).viewable(None, Message.objects.all())

    assert sorted(message.pk for message in viewable) == hides_first_three[:2]


@pytest.mark.sqlite_only("counts the rows with a SQL function")
@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("hides_first_three")
def test_checks_for_each_row_do_not_read_all_messages(monkeypatch):
    connection.connection.create_function("note", 1, (read := []).append)
    messages = Message.objects.extra(select={"note": "note(id)"})
    iterator = type(messages).iterator
    monkeypatch.setattr(type(messages), "iterator", lambda self: iterator(self, chunk_size=1))

    MessageAdmin(Message, site).viewable(None, messages)

    assert len(read) <= 6


def test_dead_letters_are_retried_in_the_order_of_their_enqueues(operator, queue, clock):
    for message in reversed([enqueue_and_claim("jobs", number) for number in range(3)]):
        message.reject("Broken")
        clock.advance(1)
    fields = hidden_in(ask(operator, "redrive", "")) | {"rate": "1"}

    operator.post(MESSAGES, fields)

    assert [message.data for message in Message.objects.order_by("visible_at")] == [0, 1, 2]


def test_100_000_scattered_ids_fit_into_one_request(db):
    ids = random.Random(1).sample(range(10**12, 10**12 + 10**6), 100_000)

    fields = dict(BulkProgress.start(ids).hidden())

    assert len(fields["progress_ids"]) <= 500_000
    assert BulkProgress.from_post(fields).ids == ids


def test_confirmation_keeps_to_the_projects_upload_limit(db, settings):
    settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 2_000
    ids = random.Random(1).sample(range(10**6), 1_000)

    progress = BulkProgress.start(ids)

    assert len(dict(progress.hidden())["progress_ids"]) <= 1_000
    assert progress.ids == ids[:125]


def test_page_counts_only_the_messages_that_fit(operator, queue, monkeypatch):
    for module in (bulk_actions, bulk_progress):
        monkeypatch.setattr(module, "MAX_SELECTED", 2)
    *_, newest = (dead_letter("jobs") for _ in range(3))
    page = ask(operator, "purge", "")

    answer(operator, page, "")

    assert [text for text in ("Purge 2 dead", "jobs: 2", "More rows") if text not in page] == []
    assert DeadLetter.objects.get() == newest


@pytest.mark.not_on_libsql("counts SQLite's steps")
@pytest.mark.parametrize("is_distinct", [False, True])
@pytest.mark.parametrize("action", [PURGE, DISCARD], ids=["dead letters", "active"])
@pytest.mark.usefixtures("new_tables")
def test_batch_reads_only_the_counted_messages(queue, action, is_distinct):
    def work_after_adding(count):
        ids = [m.pk for m in Message.objects.enqueue_many("jobs", [None] * count)]
        if action is PURGE:
            Message.objects.filter(pk__in=ids).discard()
        selection, batch = select(matching, action.operation({})), set()
        work = work_of(lambda: batch.update(selection.still_matching(ids[:100])))
        assert batch == set(ids[:100])
        return work

    matching = Message.objects.filter(queue="jobs", state="failed" if action is PURGE else "ready")
    matching = matching.distinct() if is_distinct else matching
    if connection.vendor == "postgresql":
        execute(connection, "SET LOCAL enable_seqscan = off")  # the table is small

    few, many = work_after_adding(100), work_after_adding(900)

    assert many < 2 * few
