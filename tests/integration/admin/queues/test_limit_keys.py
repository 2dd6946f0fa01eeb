"""Limit keys, the options about them, and debouncing in the admin."""

import re

import pytest

from django_mqlite import enqueue, enqueue_many
from django_mqlite.admin import MessageAdmin
from django_mqlite.models import Message, Queue
from django_mqlite.queue.workers import register
from tests.integration.admin.conftest import VIEW
from tests.integration.admin.pages import MESSAGES, QUEUES, notices, page_of, text_of
from tests.support.operations import activate, claim_ids, record

from .test_forms import JOBS, OPTIONS, error_of
from .test_overview import texts

KEY, ESCAPED = "<i>tenant", "&lt;i&gt;tenant"


@pytest.fixture
def held(make_queue, clock):
    """Three messages of a key, of which the first is in flight, and a group of two."""
    make_queue("jobs", max_in_flight_per_key=1, rate_per_key="9/s", fair=True, lock_duration=600)
    messages = enqueue_many("jobs", range(3), limit_key=KEY)
    enqueue_many("jobs", range(2), group_id="<b>")
    claim_ids("jobs")
    return messages


def busiest(page: str) -> str:
    return re.search(r"Busiest keys.*?<tbody>(.*?)</tbody>", page, re.DOTALL)[1]


def test_queue_page_lists_the_busiest_keys(viewer, held):
    table = busiest(text_of(viewer.get(JOBS)))

    assert texts(table) == f"{ESCAPED} 2 1 of 1 group &lt;b&gt; 1 1 of 1"
    assert f'href="{MESSAGES}?queue=jobs&amp;group=%3Cb%3E"' in table


def test_queue_shows_its_options_and_raises_no_alarm(viewer, held, clock):
    clock.advance(100)
    register("default", record())

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["warn Work in queue jobs waits behind a call"]
    limits = "up to 1 in flight per key 9/s per key fair 2 held back by keys"
    assert limits in texts(text_of(viewer.get(JOBS)))


def test_message_page_names_the_key_and_links_to_its_holder(viewer, held):
    page = text_of(viewer.get(page_of(held[1])))

    assert f"Limit key {ESCAPED}" in texts(page)
    assert f'“{ESCAPED}”: 1 of 1 in flight (<a href="{page_of(held[0])}">' in page


@pytest.mark.parametrize(
    ("permissions", "masked"), [(("view_queue", "view_message"), []), (VIEW, ["password"])]
)
def test_key_is_hidden_like_the_arguments(make_staff, held, settings, permissions, masked):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": masked}
    client = make_staff(*permissions)

    queue_page, message_page = text_of(client.get(JOBS)), text_of(client.get(page_of(held[1])))

    assert texts(busiest(queue_page)).startswith("hidden 2 1 of 1")
    assert "tenant" not in queue_page + message_page


def test_page_shows_debouncing_until_the_message_is_due(viewer, queue, clock):
    message = enqueue("jobs", 1, unique_key="a", debounce=5)
    assert "Debounced at most until unlimited" in texts(text_of(viewer.get(page_of(message))))

    clock.advance(5)
    activate()
    assert "Debounced" not in text_of(viewer.get(page_of(message)))


def test_form_sets_the_options_and_refuses_contradictions(make_staff, queue):
    editor = make_staff(*VIEW, "change_queue")
    options = {**OPTIONS, "max_in_flight_per_key": "2", "rate_per_key": "5/s", "fair": "on"}

    page = text_of(editor.post(JOBS, {**options, "ordering_mode": "strict_fifo"}))
    assert "fair cannot be combined" in error_of(page, "ordering_mode")
    assert Queue.objects.limits("jobs").keys is None

    editor.post(JOBS, {**options, "ordering_mode": "standard"})
    queue.refresh_from_db()
    assert (queue.max_in_flight_per_key, str(queue.rate_per_key), queue.fair) == (2, "5/s", True)
    assert 'name="rate_per_key" value="5/s"' in text_of(editor.get(JOBS))


def test_keys_are_hidden_from_a_user_who_sees_only_some_messages(viewer, held, monkeypatch):
    monkeypatch.setattr(MessageAdmin, "get_queryset", lambda *_: Message.objects.filter(pk=0))

    assert texts(busiest(text_of(viewer.get(JOBS)))) == "hidden 2 1 of 1 group hidden 1 1 of 1"
