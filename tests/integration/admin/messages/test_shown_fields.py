"""One list decides which fields of a message the admin and the commands show."""

import re

from django_mqlite.message import shown_fields
from django_mqlite.message.shown_fields import SHOWN_FIELDS, ShownField
from django_mqlite.models import Message
from tests.integration.admin.pages import page_of, text_of
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support.operations import enqueue_and_claim


def test_each_column_is_listed_or_deliberately_left_out():
    columns = {field.name for field in Message._meta.get_fields() if field.concrete}
    left_out = {"id", "line", "lock_token", "locked_at", "max_delivery_count", "turn", "log"}

    assert sorted(field.name for field in SHOWN_FIELDS) == sorted(columns - left_out)


def test_one_entry_shows_a_column_on_the_page_in_the_text_and_in_json(
    viewer, queue, clock, monkeypatch
):
    message = enqueue_and_claim("jobs")
    clock.advance(10)
    entry = ShownField("locked_at")
    monkeypatch.setattr(shown_fields, "SHOWN_FIELDS", (*SHOWN_FIELDS, entry))

    page = text_of(viewer.get(page_of(message)))

    assert re.search(r"Locked at</dt>.*?>18:00:00 \(10 s ago\)</time>", page, re.DOTALL)
    assert re.search(r"^  locked at: .* 18:00:00$", mqlite("show", message.pk), re.MULTILINE)
    assert answer("show", message.pk)["locked_at"] == message.locked_at.isoformat()


def test_json_of_show_keeps_the_order_of_its_keys(queue):
    message = Message.objects.enqueue("jobs", 1)

    assert list(answer("show", message.pk)) == [
        "id", "queue", "state", "priority", "blocked", "delivery_count", "interruptions",
        "uncounted_retries", "enqueued_at", "visible_at", "expires_at", "finished_at", "message_id",
        "unique_key", "correlation_id", "reply_to", "group_id", "subject", "content_type",
        "properties", "data", "body_base64", "errors", "limit_key", "dead_letter_reason",
        "dead_letter_description", "error_class", "max_delivery_count",
        "cost", "debounce_until", "locked_by", "locked_until", "progress", "result", "why", "logs",
    ]  # fmt: skip
