"""The functions of one round trip store, return and signal the same as the general statements."""

import json
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many, signals, timing
from django_mqlite.exceptions import QueueNotFound
from django_mqlite.migrations import _0005_postgresql as functions
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery import claim
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.store.base import postgresql_locks as locks
from django_mqlite.store.base.rules import RECEIPT_LIFE_MS, UNFINISHED
from django_mqlite.testing import FakeClock
from django_mqlite.types import Abandonment, Completion, NewMessage
from django_mqlite.utils.validation import MAX_INTEGER
from tests.support.engines import execute

pytestmark = pytest.mark.postgresql_only("SQLite has only the general statements")

AWKWARD = "a 'b' \"c\" \\ \\\\ {d,e} NULL %s %(f)s $$ $1 é 😀"
TABLES = ("mqlite_messages", "mqlite_settlement_receipts", "mqlite_queues")


def rows_of(table: str) -> list[tuple]:
    """Return the rows as text, without the receipts that serve as locks."""
    sql = f"SELECT t::text FROM {table} AS t WHERE t::text NOT LIKE '(0,%' ORDER BY 1"
    return execute(connection, sql)


def attributes_of(message: Message) -> dict[str, Any]:
    parts = {n: getattr(part, "__dict__", part) for n, part in vars(message.delivery).items()}
    return vars(message) | {"_state": None, "delivery": parts | {"guard": None}}


def start_again() -> None:
    for table in TABLES:
        execute(connection, f"DELETE FROM {table}")
    execute(connection, "SELECT setval('mqlite_messages_id_seq', 1, false)")


# Enqueue

ENQUEUES = [
    ({}, {}),
    ({}, {"delay": 5, "ttl": 7, "max_attempts": 3}),
    ({}, {"visible_at": datetime(2020, 1, 1, tzinfo=UTC), "ttl": 7}),
    ({"default_ttl": 9}, {"visible_at": datetime(2030, 1, 1, tzinfo=UTC)}),
    ({"default_ttl": 9}, {"ttl": 7}),
    ({"default_ttl": 5}, {"ttl": 7}),
    ({}, {"priority": MAX_INTEGER, "max_attempts": MAX_INTEGER}),
    ({}, {"priority": -MAX_INTEGER}),
    ({}, {"group_id": AWKWARD, "subject": "subject", "reply_to": "reply", "message_id": "id"}),
    ({}, {"unique_key": AWKWARD, "correlation_id": "NULL", "content_type": "text/x"}),
    ({}, {"properties": {"z": AWKWARD, "a": "1"}}),
    ({"ordering_mode": "strict_fifo"}, {"group_id": "g"}),
    ({"ordering_mode": "group_fifo"}, {"group_id": "g", "delay": 5}),
]


def test_enqueue_stores_and_returns_the_same_as_a_batch(db, clock):
    def outcome(store, queue_options, options):
        start_again()
        Queue.objects.create_queue("jobs", **queue_options)
        messages = [store(bytes(range(256)), **options) for _ in range(2)]
        return [attributes_of(message) for message in messages], rows_of("mqlite_messages")

    for case in ENQUEUES:
        single = outcome(lambda data, **options: enqueue("jobs", data, **options), *case)
        batch = outcome(lambda data, **options: enqueue_many("jobs", [data], **options)[0], *case)

        assert single == batch, case


def test_enqueue_function_has_a_parameter_for_each_field(db):
    sql = "SELECT proargnames FROM pg_proc WHERE proname = 'mqlite_enqueue'"
    only_in_python = ("debounce_max_ms", "equal_keys", "scope", "tenant", "former_scope")
    fields = [
        name for name in NewMessage._fields if name not in (*only_in_python, "cost", "is_bulk")
    ]

    ((parameters,),) = execute(connection, sql)

    assert parameters == [*fields, "now", "deduplicated", "cost"]


def test_constants_of_the_functions_are_those_of_the_store():
    def numbers(sql):
        return [int(number) for number in re.findall(r"\b\d{7,10}\b", sql)]

    (queue_lock,) = numbers(locks.QUEUE_LOCK)

    assert numbers(functions.ENQUEUE) == [
        locks.UNIQUE_KEYS,
        queue_lock,
        locks.GROUPS,
        locks.LISTENERS,
    ]
    assert numbers(functions.COMPLETE) == [locks.GROUPS, RECEIPT_LIFE_MS]
    assert UNFINISHED in functions.HAS_KEY


# Complete and claim


@dataclass
class Call:
    """The arguments of settle_and_claim(); `is_plain` if one round trip must serve it."""

    settlements: list[Settlement] = field(default_factory=list)
    queues: tuple[str, ...] = ("jobs",)
    options: dict[str, Any] = field(default_factory=dict)
    is_plain: bool = True


def delivered(*outcomes, queue="jobs", **options) -> list[Settlement]:
    """Deliver a message for each outcome, and leave two more in the queue."""
    enqueue_many(queue, range(len(outcomes) + 2), **options)
    messages = Message.objects.claim(queue, limit=len(outcomes), worker="earlier")
    return list(map(Settlement, messages, outcomes, strict=True))


DONE = Completion()
KEPT = Completion(result="1", retain_ms=5)
DROPPED = Completion(result="2", retain_ms=0)


def mixed_retention(clock):
    Queue.objects.create_queue("kept", retain_completed=60)
    return Call(delivered(DONE, KEPT, DROPPED) + delivered(DROPPED, KEPT, DONE, queue="kept"))


def awkward_results(clock):
    values = [AWKWARD, "\0", "\\u0000", "\ud800", None, {"b": 1, "a": 2}, "x" * 1_000_000]
    texts = [*map(json.dumps, values), json.dumps(AWKWARD, ensure_ascii=False), "1.10", "1e400"]
    outcomes = [Completion(result=text, retain_ms=5) for text in (*texts, None)]
    return Call(delivered(*outcomes), options={"worker": AWKWARD})


def awkward_queue_names(clock):
    names = (AWKWARD, "NULL", "1")
    for name in names:  # as another program may name them
        Queue.objects.create_queue("new")
        execute(connection, "UPDATE mqlite_queues SET name = %s WHERE name = 'new'", [name])
        enqueue(name, None)
    return Call(queues=names)


def extreme_integers(clock):
    execute(connection, f"SELECT setval('mqlite_messages_id_seq', {MAX_INTEGER - 9})")
    settlements = delivered(DONE, KEPT)
    for priority in (-MAX_INTEGER - 1, MAX_INTEGER):
        sql = "UPDATE mqlite_messages SET priority = %s, delivery_count = %s WHERE id = %s"
        execute(connection, sql, [priority, MAX_INTEGER, enqueue("jobs", None).pk])
    return Call(settlements, options={"limit": MAX_INTEGER})


def groups(clock):
    Queue.objects.create_queue("strict", ordering_mode="strict_fifo")
    heads = delivered(DONE, group_id="a") + delivered(KEPT, group_id=AWKWARD)
    return Call(heads + delivered(DONE, queue="strict"), ("strict", "jobs"))


def more_groups_than_advisory_locks(clock):
    for number in range(80):
        enqueue("jobs", None, group_id=str(number % 40))
    heads = Message.objects.claim("jobs", limit=40)
    return Call([Settlement(head, DONE) for head in heads], options={"limit": 50})


def several_queues(**options):
    def arrange(clock):
        for seconds, name in enumerate("abc", start=10):
            Queue.objects.create_queue(name, lock_duration=seconds)
            for priority in (0, seconds, -1, 0):
                enqueue(name, None, priority=priority)
        return Call(queues=("b", "jobs", "c", "a"), options={"limit": 10, **options})

    return arrange


def unclaimable_messages(clock):
    enqueue("jobs", "expired", ttl=1)
    enqueue("jobs", "scheduled", delay=60)
    enqueue("jobs", "expiring", ttl=1.001)
    clock.advance(1)
    return Call()


def unreadable_message(clock):
    settlements = delivered(DONE)
    execute(connection, "UPDATE mqlite_messages SET properties = '[]' WHERE id = 2")
    return Call(settlements)


def paused_queue(clock):
    settlements = delivered(DONE)
    Queue.objects.get().pause()
    return Call(settlements)


def limited_queue(**limits):
    def arrange(clock):
        Queue.objects.configure("jobs", **limits)
        return Call(delivered(DONE), is_plain=False)

    return arrange


def deleted_queue(clock):
    return Call(delivered(DONE), ("jobs", "deleted"), is_plain=False)


def lease_after(seconds, *, is_plain):
    def arrange(clock):
        settlements = delivered(DONE)
        clock.advance(seconds)
        return Call(settlements + delivered(KEPT), is_plain=is_plain)

    return arrange


def second_message(change):
    def arrange(clock):
        settlements = delivered(DONE, KEPT)
        change(settlements[1].message)
        return Call(settlements, is_plain=False)

    return arrange


def deliver_again(message):
    Message.objects.release(message.pk, seen=message.lease_fingerprint)
    return Message.objects.claim("jobs")


def stale_and_live_lease(clock):
    (stale,) = delivered(DONE)
    (live,) = deliver_again(stale.message)
    return Call([stale, Settlement(live, KEPT)], is_plain=False)


CALLS = {
    "all deleted": lambda clock: Call(delivered(DONE, DROPPED)),
    "all kept": lambda clock: Call(delivered(KEPT, KEPT)),
    "mixed retention": mixed_retention,
    "no claim": lambda clock: Call(delivered(DONE), (), {"limit": 0}),
    "awkward results": awkward_results,
    "awkward queue names": awkward_queue_names,
    "extreme integers": extreme_integers,
    "groups": groups,
    "more groups than advisory locks": more_groups_than_advisory_locks,
    "several queues": several_queues(),
    "shares": several_queues(shares={"c": 1, None: 6, "jobs": 3}),
    "exhausted shares": several_queues(shares={None: 9, "b": 0, "c": -1}),
    "unclaimable messages": unclaimable_messages,
    "unreadable message": unreadable_message,
    "paused queue": paused_queue,
    "max_in_flight": limited_queue(max_in_flight=1),
    "rate": limited_queue(rate="2/min"),
    "deleted queue": deleted_queue,
    "last millisecond of a lease": lease_after(29.999, is_plain=True),
    "expired lease": lease_after(30, is_plain=False),
    "stale lease": second_message(deliver_again),
    "stale and live lease": stale_and_live_lease,
    "discarded message": second_message(lambda message: Message.objects.discard(message.pk)),
    "repeated completion": second_message(Message.complete),
    "lease of another queue": second_message(lambda message: setattr(message, "queue", "other")),
    "unwritten progress": second_message(lambda m: m.delivery.progress.record(1.0, "done")),
    "same lease twice": lambda clock: Call(delivered(DONE) * 2, is_plain=False),
    "failed delivery": lambda clock: Call(delivered(DONE, Abandonment(delay_ms=9)), is_plain=False),
}


def outcome_of(arrange, *, is_general: bool) -> dict[str, Any]:
    """Return everything that a call stores, returns and signals."""
    complete_and_claim, tokens, served, sent = claim.complete_and_claim, iter(range(99)), [], []

    def attempt(*arguments):
        served.append(None if is_general else complete_and_claim(*arguments))
        return served[-1]

    def receive(**facts):
        sent.append((facts, connection.in_atomic_block))

    start_again()
    with timing.use_clock(FakeClock()) as clock, pytest.MonkeyPatch.context() as patch:
        patch.setattr(claim.secrets, "token_hex", lambda size: f"{next(tokens):032x}")
        Queue.objects.create_queue("jobs")
        call = arrange(clock)
        patch.setattr(claim.secrets, "token_hex", lambda size: "f" * 32)
        patch.setattr(claim, "complete_and_claim", attempt)
        if is_general:
            patch.setattr(claim, "claim_from_positions", lambda *arguments: None)
        signals.message_completed.connect(receive)
        try:
            options = {"limit": 8, "worker": "worker", **call.options}
            held, claimed = settle_and_claim("default", call.settlements, call.queues, **options)
        except QueueNotFound as error:
            held, claimed = str(error), []
        finally:
            signals.message_completed.disconnect(receive)
    assert is_general or (served[0] is not None) == call.is_plain
    return {
        "held": held,
        "claimed": [attributes_of(message) for message in claimed],
        "settled": [attributes_of(settlement.message) for settlement in call.settlements],
        "signals": sent,
        **{table: rows_of(table) for table in TABLES},
    }


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("call", CALLS)
def test_round_trip_has_the_outcome_of_the_general_statements(unobserved, call):
    assert outcome_of(CALLS[call], is_general=False) == outcome_of(CALLS[call], is_general=True)
