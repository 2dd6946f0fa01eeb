"""The messages of errors name fields of the request, and nothing of Python or of other queues."""

import re

import pytest

from django_mqlite.http.authentication import Keyring
from django_mqlite.http.errors import refusal_of
from tests.http.serving import Client, b64, lease_of
from tests.http.test_additions import OwnClient

pytestmark = pytest.mark.rule("19.8")

PYTHON = re.compile(r"\w\(|MQLITE|\.objects|datetime|timedelta|\w=|\['|None|True\b")
HUGE, LONG = 2**62, "x" * 1025


@pytest.fixture
def names(client):
    """Names of queues of each kind, with a queue whose name is similar to a missing one."""
    names = {
        "plain": client.queue(),
        "groups": client.queue(ordering_mode="group_fifo"),
        "strict": client.queue(ordering_mode="strict_fifo"),
        "window": client.queue(dedup_window_ms=60_000),
        "topic": client.new_name("t"),
        "new": client.new_name("new"),
    }
    names["subscription"] = client.subscription(names["topic"])
    names["missing"] = names["plain"] + "x"
    client.send(names["plain"], b"x")
    client.send(names["window"], b"x", message_id="m")
    return names


def message(queue="plain", **fields):
    return {"queue": queue, "messages": [fields]}


MQLITE = [
    ("Send", message("missing"), 404, "missing"),
    ("Send", message("groups"), 400, "group_id"),
    ("Send", message("window", message_id="m", body=b64(b"y")), 409, "message_id"),
    ("Send", message(body=b64(b"x" * (2**20 + 1))), 413, "1,048,576"),
    ("Send", message(properties={"a": "x" * 70_000}), 400, "properties"),
    *(
        ("Send", message(**{name: LONG}), 400, name)
        for name in ("message_id", "correlation_id", "reply_to", "group_id", "subject")
    ),
    ("Send", {**message(), "ttl_ms": HUGE}, 400, "ttl_ms"),
    *(
        ("Send", {**message(), "scheduled_enqueue_time_ms": at}, 400, "scheduled_enqueue_time_ms")
        for at in (HUGE, 1, -1)
    ),
    ("Receive", {"queue": "missing"}, 404, "missing"),
    ("Receive", {"queue": "plain", "receive_attempt_id": LONG}, 400, "receive_attempt_id"),
    ("ReceiveDeferred", {"queue": "missing", "seq_numbers": [1]}, 404, "missing"),
    ("Abandon", {"queue": "plain", "delay_ms": HUGE}, 400, "delay_ms"),
    ("Complete", {"queue": "plain", "seq_number": 1}, 409, "lease"),
    ("Renew", {"queue": "missing"}, 404, "missing"),
    ("Cancel", {"queue": "plain", "seq_number": 1}, 404, "plain"),
    ("Stats", {"queue": "missing"}, 404, "missing"),
    ("CreateQueue", {"name": "a b"}, 400, "name"),
    ("CreateQueue", {"name": ""}, 400, "name is empty"),
    ("CreateQueue", {"name": "topic"}, 409, "topic"),
    ("CreateQueue", {"name": "subscription"}, 409, "subscription"),
    ("CreateQueue", {"name": "new", "config": {"kind": "x"}}, 400, "kind"),
    ("CreateQueue", {"name": "new", "config": {"ordering_mode": "x"}}, 400, "ordering_mode"),
    ("CreateQueue", {"name": "plain", "config": {"ordering_mode": "strict_fifo"}}, 400, "plain"),
    *(
        ("CreateQueue", {"name": "new", "config": {name: HUGE}}, 400, name)
        for name in ("lock_duration_ms", "default_ttl_ms", "dedup_window_ms", "dlq_max_age_ms")
    ),
    ("Subscribe", {"topic": "topic", "name": "plain"}, 409, "a queue"),
    ("Subscribe", {"topic": "plain", "name": "new"}, 409, "plain"),
    ("Subscribe", {"topic": "topic", "name": ""}, 400, "name is empty"),
    ("Subscribe", {"topic": "", "name": "new"}, 400, "topic is empty"),
    ("Subscribe", {"topic": "topic", "name": "new", "filter": {"expr": "no"}}, 400, "'no'"),
    ("Redrive", {"queue": "missing"}, 404, "missing"),
    ("Redrive", {"queue": "plain", "target": "missing"}, 404, "missing"),
    ("Redrive", {"queue": "plain", "older_than_ms": HUGE}, 400, "older_than_ms"),
    ("Redrive", {"queue": "plain", "rate_per_sec": -1}, 400, "rate_per_sec"),
    ("Purge", {"queue": "missing"}, 404, "missing"),
    ("Purge", {"queue": "plain", "max": -1}, 400, "max"),
]

OWN = [
    ("Send", message(priority=1, group_id="g"), 400, "group_id"),
    ("Send", message("strict", priority=1), 400, "strict_fifo"),
    ("Send", message(delay_ms=1, scheduled_enqueue_time_ms=HUGE), 400, "delay_ms"),
    *(
        ("Send", message(**{name: HUGE}), 400, name)
        for name in ("ttl_ms", "delay_ms", "scheduled_enqueue_time_ms")
    ),
    ("Send", message(priority=-(2**63)), 400, "priority"),
    ("Send", message(unique_key=LONG), 400, "unique_key"),
    ("Send", message(max_delivery_count=-1), 400, "max_delivery_count"),
    ("AbandonBatch", message(delay_ms=HUGE), 400, "delay_ms"),
    ("AbandonBatch", message(delay_ms=1, backoff=True), 400, "backoff"),
    ("Extend", {"queue": "plain", "lock_duration_ms": HUGE}, 400, "lock_duration_ms"),
    ("Extend", {"queue": "missing"}, 404, "missing"),
    ("GetMessage", {"queue": "missing", "seq_number": 1}, 404, "missing"),
    ("Why", {"queue": "missing", "seq_number": 1}, 404, "missing"),
    ("Discard", {"queue": "plain", "seq_number": -1}, 404, "plain"),
    ("Activate", {"queue": "plain", "seq_number": -1}, 404, "plain"),
    ("Pause", {"queue": "missing"}, 404, "missing"),
    ("Unsubscribe", {"name": "missing"}, 404, "missing"),
    ("DeleteQueue", {"name": "missing"}, 404, "missing"),
    ("DeleteQueue", {"name": "plain"}, 409, "everything"),
    ("DeleteQueue", {"name": "subscription"}, 409, "subscription"),
]


def check(client: Client, names, cases):
    for method, request, status, expected in cases:
        named = {
            key: names.get(value, value) if key in ("queue", "name", "topic", "target") else value
            for key, value in request.items()
        }
        response = client.post(method, named)
        text = response.json()["message"]

        assert response.status_code == status, (method, request, text)
        assert names.get(expected, expected) in text, (method, request, text)
        assert not PYTHON.search(text), (method, request, text)
        for name in set(names.values()) - set(map(str, named.values())):
            assert repr(name) not in text, (method, request, text)


def test_messages_of_mqlite_s_procedures_name_fields(client, names):
    check(client, names, MQLITE)


def test_messages_of_own_procedures_name_fields(client, names):
    check(OwnClient(url=client.url, http=client.http), names, OWN)


def test_redrive_without_groups_names_the_dead_letter(client, names):
    received = client.receive_one(names["plain"])
    client.settle("Reject", names["plain"], received)

    response = client.post("Redrive", {"queue": names["plain"], "target": names["groups"]})

    assert response.json()["code"] == "group_required"
    assert f"#{lease_of('', received)['seq_number']}" in response.json()["message"]
    assert not PYTHON.search(response.json()["message"])


def test_log_of_an_internal_error_has_a_traceback_but_no_variables(caplog):
    with pytest.raises(KeyError) as raised:
        raise KeyError("broken")

    refusal_of(raised.value)

    (record,) = caplog.records
    assert "Traceback" in record.getMessage()
    assert record.exc_info is None


def test_representation_of_a_keyring_has_no_token():
    assert "secret" not in repr(Keyring(using="default", tokens=(b"secret",)))
