"""Bidirectional controls in users' text are escaped on every page."""

import re

import pytest
from django.urls import reverse

from django_mqlite.message import TASK
from django_mqlite.message.mail import MAIL
from django_mqlite.models import Message, Schedule, Subscription
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.workers import register
from django_mqlite.types import Completion, State
from django_mqlite.utils.formatting import escape_bidi
from tests.support.operations import claim_one, record
from tests.support.task_runs import deliver, enqueue_call, json_call, new_entry

from .pages import DEAD_LETTERS, MESSAGES, QUEUES, action_of, page_of, text_of

TEXT = "a\u202eb"
HEBREW, PERSIAN = "\u200fשלום 12!", "می\u200cخواهم"  # noqa: RUF001 - real words


@pytest.mark.parametrize(
    "control", "\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069", ids=ascii
)
def test_control_is_escaped(control):
    assert escape_bidi(f"a{control}b") == f"a\\u{ord(control):04x}b"


def test_right_to_left_text_keeps_everything_but_overrides():
    assert escape_bidi(f"{HEBREW} {PERSIAN}\u202e") == f"{HEBREW} {PERSIAN}\\u202e"


def claimed(key="group_id"):
    """Return a running message with the control in each of its texts."""
    names = ("subject", key, "correlation_id", "reply_to", "message_id")
    Message.objects.enqueue("jobs", TEXT, properties={TEXT: TEXT}, **dict.fromkeys(names, TEXT))
    return Message.objects.claim("jobs", worker=TEXT)[0]


@pytest.fixture
def addresses(make_queue, clock):
    """The addresses of pages that show the control."""
    make_queue("jobs", max_in_flight_per_key=5)
    claimed().reject(TEXT, TEXT)
    settle_message("default", claimed(), Completion(result=f'"{TEXT}"', retain_ms=10**9))
    claimed("limit_key").abandon(delay=3_600, error=type(TEXT, (Exception,), {})(TEXT))
    entry = new_entry()
    enqueue_call(f"shop.{TEXT}", TEXT)
    deliver(entry, clock, error=ValueError(TEXT))
    entry.remove()
    Message.objects.enqueue("jobs", json_call(TEXT), content_type=TASK, subject=TEXT)
    claim_one("jobs").set_progress(0.5, TEXT)
    envelope = (
        f'{{"recipients": ["{TEXT}@example.com"], "from": "{TEXT}", "message_id": "1"}}\n{{}}'
    )
    Message.objects.enqueue("jobs", envelope.encode(), content_type=MAIL, group_id=TEXT)
    register("default", record(TEXT))
    Schedule.objects.create_schedule("nightly", every=60, queue="jobs", data=TEXT)
    Subscription.objects.subscribe("orders", "paid", filter=f"subject == '{TEXT}'")
    return [
        QUEUES,
        DEAD_LETTERS,
        f"{MESSAGES}?q={TEXT}&group={TEXT}",
        *(f"{MESSAGES}?state={state}" for state in State if state != State.DEFERRED),
        *map(page_of, Message.objects.all()),
        reverse("admin:django_mqlite_task_change", args=[f"shop.{TEXT}"]),
        *(
            reverse(f"admin:django_mqlite_{name}_changelist")
            for name in ("message", "task", "schedule", "subscription")
        ),
    ]


def test_no_page_shows_a_raw_control(admin_client, addresses):
    pages = {address: admin_client.get(address) for address in addresses}
    pages["confirmation"] = admin_client.post(action_of(Message.objects.earliest("pk"), "purge"))

    for address, response in pages.items():
        page = re.sub(r"<input [^>]*>", "", text_of(response))  # a field must keep its value
        assert re.findall(".{0,60}\u202e", page) == [], address
        assert "a\\u202eb" in page, address
