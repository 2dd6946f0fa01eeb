"""The admin filters calls by their keys and arguments, and reschedules them."""

import json
from base64 import b64decode

import pytest
from django.contrib.admin.models import LogEntry
from django.db import connection

from django_mqlite.models import Message, MetaEntry
from tests.integration.admin.pages import (
    ACROSS,
    DEAD_LETTERS,
    MESSAGES,
    action_of,
    hidden_in,
    listed,
    text_after,
    text_of,
)
from tests.integration.tasks.calls import one_or_two
from tests.support.erasure import tables_with
from tests.support.operations import enqueue_and_claim, row_of

pytestmark = pytest.mark.django_db


def reschedule(client, query, **fields):
    url = f"{MESSAGES}?{query}"
    page = text_of(client.post(url, {"action": "reschedule", **ACROSS}))
    return client.post(url, hidden_in(page) | fields)


@pytest.mark.parametrize(
    ("query", "ids"),
    [
        ("limit_key=k", [1]),
        ("correlation_id=c", [2]),
        (f"task={one_or_two.module_path}&argument=first%3D42", [3]),
        (f"task={one_or_two.module_path}&argument=frist%3D42", []),
        ("argument=42", []),
    ],
)
def test_filter_selects_the_listed_and_the_changed_calls(operator, make_queue, query, ids):
    make_queue("default")
    one_or_two.using(limit_key="k").enqueue(1)
    one_or_two.using(correlation_id="c").enqueue(420)
    one_or_two.enqueue(42)

    assert listed(operator.get(f"{MESSAGES}?{query}")) == ids
    if ids:
        reschedule(operator, query, priority="5")
        assert [message.pk for message in Message.objects.filter(priority=5)] == ids
        assert LogEntry.objects.get().object_repr.endswith("=…")
    Message.objects.all().discard()
    assert listed(operator.get(f"{DEAD_LETTERS}?{query}")) == ids


@pytest.mark.usefixtures("one_batch_per_request")
def test_groups_move_whole_across_requests(operator, queue, make_queue):
    make_queue("slow")
    enqueue_and_claim("jobs", group_id="busy")
    for group in ("a", "busy", "a", "a", None):
        Message.objects.enqueue("jobs", None, group_id=group)

    page = text_of(reschedule(operator, "queue=jobs", into="slow", run_after="1h"))
    response = operator.post(f"{MESSAGES}?queue=jobs", hidden_in(page), follow=True)

    assert "3 messages rescheduled. 2 left." in page
    assert "is running or stays behind: #3" in text_of(response)
    assert "4 messages rescheduled." in text_of(response)
    moved = Message.objects.filter(queue="slow", state="scheduled").order_by("pk")
    assert [message.pk for message in moved] == [2, 4, 5, 6]
    assert LogEntry.objects.get().change_message == "Rescheduled to run after 1h into slow."


@pytest.mark.parametrize("is_single", [False, True])
@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({}, "Fill in at least one field."),
        ({"earlier": "on"}, "Fill in at least one field."),
        ({"run_after": "2001-01-31 09:00", "earlier": "on"}, "This time is in the past."),
        ({"run_after": "soon"}, 'errorlist" id="id_run_after_error'),
        ({"priority": "5"}, "priority cannot be combined with a group_id"),
    ],
)
def test_refusal_is_shown_in_the_form(operator, queue, fields, error, is_single):
    message = Message.objects.enqueue("jobs", None, group_id="a")
    before = row_of(message)

    if is_single:
        response = operator.post(action_of(message, "reschedule"), {"confirmed": "yes", **fields})
    else:
        response = reschedule(operator, "queue=jobs", **fields)

    assert error in text_of(response)
    assert row_of(message) == before


def test_one_call_is_rescheduled_from_its_page(operator, queue):
    message = Message.objects.enqueue("jobs", None)
    url = action_of(message, "reschedule")

    page = text_of(operator.post(url))
    operator.post(url, hidden_in(page) | {"run_after": "2999-01-31 09:00"})

    assert row_of(message)["visible_at"].year == 2999
    assert "#1 of jobs was rescheduled." in text_after(operator)


@pytest.mark.parametrize(("text", "hint"), [("frist%3D1", "&#x27;first&#x27;?"), ("1", "as name=")])
def test_invalid_argument_is_explained_once(operator, text, hint):
    page = text_of(operator.get(f"{MESSAGES}?task={one_or_two.module_path}&argument={text}"))

    assert page.count(hint) == 1


@pytest.mark.parametrize("earlier", [False, True])
def test_call_is_brought_forward_only_on_request(operator, queue, earlier):
    enqueue_and_claim("jobs").defer()
    for delay in (0, 7 * 86_400):
        Message.objects.enqueue("jobs", None, delay=delay)

    reschedule(operator, "queue=jobs", run_after="1h", **{"earlier": "on"} if earlier else {})

    text = text_after(operator)
    at = Message.objects.get(pk=2).visible_at
    assert Message.objects.filter(visible_at=at, state="scheduled").count() == (3 if earlier else 1)
    assert (
        ("“Bring forward”: #3" in text) is ("pause their queue instead: #1" in text) is not earlier
    )


@pytest.mark.rule("30.9")
def test_form_guard_does_not_store_the_text_of_a_search(operator, queue):
    Message.objects.enqueue("jobs", None, correlation_id="ann-smith")
    url = f"{MESSAGES}?correlation_id=ann-smith"
    fields = hidden_in(text_of(operator.post(url, {"action": "discard", **ACROSS})))
    fields["csrfmiddlewaretoken"] = "of this page"

    first, repeated = operator.post(url, fields), operator.post(url, fields)

    assert first.url == repeated.url == url
    assert "It took effect once" in text_after(operator)
    assert tables_with("ann-smith") == {"mqlite_messages"}
    record = json.loads(MetaEntry.objects.get(key__startswith="form:").value.rpartition(":")[0])
    assert b"ann-smith" not in b64decode(record["answer"])


@pytest.mark.rule("30.10")
@pytest.mark.sqlite_only("only SQLite has one write lock")
@pytest.mark.django_db(transaction=True)
def test_filter_of_the_list_is_not_tested_under_the_write_lock(operator, queue):
    Message.objects.enqueue("jobs", None, correlation_id="order-17")
    locked = []

    def note(execute, sql, params, *arguments):
        if sql.startswith("SELECT") and "order-17" in (params or ()):
            locked.append(connection.in_atomic_block)
        return execute(sql, params, *arguments)

    with connection.execute_wrapper(note):
        reschedule(operator, "correlation_id=order-17", priority="5")

    assert (Message.objects.get().priority, set(locked)) == (5, {False})
