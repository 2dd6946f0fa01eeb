"""The database of every release opens whole after `migrate`."""

import json
import re

import pytest
from django.db import connections

from django_mqlite import DuplicateConflict, LockLost, enqueue, publish
from django_mqlite.models import DeadLetter, Message, Queue, Subscription
from django_mqlite.task_backend import ReturnValueRefused, UnknownTask
from django_mqlite.utils.error_text import stored_failures
from django_mqlite.workflows import send
from tests.releases.project import tasks
from tests.releases.releases import (
    FORMAT_1,
    FORMAT_2,
    contents,
    manage,
    optional_apps,
    releases_since,
)
from tests.support.operations import claim_one
from tests.support.schema import golden, schema_of
from tests.support.workers import ALIAS

pytestmark = pytest.mark.rule("11.4")

WITHOUT_HANDLERS = (
    "default", "flows", "celery", "later", "parcels", "reports", "pages", "mqlite-mail",
    "mqlite-mail-news", "mqlite-mail-kept", "accounts", "mqlite-mail-inline",
)  # fmt: skip
"""The queues of tasks, runs and mail."""


def named(name):
    return Message.objects.get(correlation_id=name)


def in_format_2(tables):
    """Return the rows of format 1 with the three changes of the upgrade."""
    for row in tables["mqlite_dedup"]:
        row["data_sha256"] = f"body:{row.pop('body_sha256')}"
    for row in tables["mqlite_messages"]:
        row["errors"] = row["errors"] and row["errors"].replace(
            '"class":"django_mqlite.task_backend.errors.',
            '"class":"django_mqlite.task_backend.compat.',
        )
    (counts,) = [row for row in tables["mqlite_meta"] if row["key"] == "settled"]
    minute = 29_453_760
    series = {"default": [[minute, 0, 1], [minute, 1, 3]], "once": [[minute, 0, 2], [minute, 1, 0]]}
    counts["value"] = json.dumps({"minutes": series})
    return tables


def test_migrate_alone_keeps_every_row(subprocesses, release, stored):
    expected = in_format_2(contents()) if release == FORMAT_1 else contents()

    assert manage(stored, "migrate").ended_well()

    after = contents()
    if release not in releases_since(5):
        (fingerprint,) = [
            row for row in after["mqlite_meta"] if row["key"] == "home"
        ]  # the only new row
        after["mqlite_meta"].remove(fingerprint)
    assert len(expected) == 8 + len(optional_apps(release))
    assert after.keys() == expected.keys()
    for table, rows in expected.items():
        columns = rows[0] if rows else ()
        assert [{column: row[column] for column in columns} for row in after[table]] == rows
    assert len({row["state"] for row in after["mqlite_messages"]}) == 6
    assert stored.is_sound()


def test_real_worker_drains_the_migrated_database(subprocesses, release, stored):
    assert manage(stored, "migrate").ended_well()
    Queue.objects.named("paused").resume()
    assert Message.objects.activate(named("deferred").pk)
    if optional_apps(release):
        assert send("waiting", "packed")
    if release in releases_since(4):
        assert all(send("restarted", "paid", month, append=True) for month in (2, 3))
    expired = named("expiring").pk
    waiting = Message.objects.exclude(state__in=["completed", "dead_lettered"]).order_by("pk")
    plain = list(waiting.exclude(queue__in=WITHOUT_HANDLERS).exclude(pk=expired))

    worker = manage(stored, "runworker")
    stored.wait_empty()
    worker.stop()

    handled = [int(id) for id in re.findall(r"handled #(\d+)", worker.output)]
    assert sorted(handled) == [message.pk for message in plain]
    for line in {(message.queue, message.line) for message in plain if message.line is not None}:
        ids = [message.pk for message in plain if (message.queue, message.line) == line]
        assert [id for id in handled if id in ids] == ids
    assert tasks.add.get_result("ready").return_value == {"sum": 7}
    assert DeadLetter.objects.get(pk=expired).dead_letter_reason == "TTLExpired"


def test_schema_is_that_of_a_new_database(release, upgraded):
    connection = connections[ALIAS]
    pinned = golden(connection).read_text(encoding="utf-8")
    if release not in (FORMAT_1, FORMAT_2):  # restoring PostgreSQL's dump flattens this constraint
        between = "(key_rate_period_ms >= 0) AND (key_rate_period_ms <= '31622400000'::bigint)"
        pinned = pinned.replace(f"({between})", between)

    assert schema_of(connection) == pinned


def test_id_of_a_deleted_message_is_not_given_out_again(upgraded):
    highest = Message.objects.order_by("pk").last().pk

    assert enqueue("jobs", None).pk > highest + 1


def test_body_and_options_are_read_as_they_were_enqueued(upgraded):
    message = named("every option")

    assert message.data == {"text": "it's “quoted”;\n-- 100%s \\ ✓"}
    assert (message.properties, message.priority) == ({"tenant": "é"}, 5)
    assert named("bytes").data == b"\x00\xff"


@pytest.mark.sample
def test_groups_keep_their_heads(upgraded):
    (head,) = Message.objects.claim("groups", attempt_id="locked head")

    assert [message.data for message in Message.objects.claim("groups", limit=9)] == ["b"]
    head.complete()
    assert claim_one("groups").correlation_id == "redriven"
    assert [message.data for message in Message.objects.claim("strict", limit=9)] == [0]


@pytest.mark.parametrize(
    ("data", "options", "original"),
    [({"order": 1}, {}, 5), ({"order": 2}, {"message_id": "order-2"}, 6), ({"order": 3}, {}, None)],
    ids=["completed", "completed with an id", "waiting"],
)
def test_repeated_message_is_a_duplicate_until_its_window_ends(
    upgraded, clock, data, options, original
):
    repeated = enqueue("once", data, **options)
    clock.advance(3_600)
    later = enqueue("once", data, **options)

    assert (repeated.duplicate, repeated.pk) == (True, original or named("waiting").pk)
    assert not later.duplicate
    assert enqueue("once", data, **options).pk == later.pk


def test_other_data_is_not_a_duplicate(upgraded):
    assert not enqueue("once", {"order": 4}).duplicate
    with pytest.raises(DuplicateConflict):
        enqueue("once", {"order": 4}, message_id="order-2")


def test_repeated_task_returns_the_first_result(upgraded):
    result = tasks.add.using(message_id="successful").enqueue(1, second=2)

    assert result.return_value == {"sum": 3}


def test_failed_tasks_have_their_errors(upgraded):
    backend = tasks.add.get_backend()
    errors = [backend.get_result(id).errors[0] for id in ("failed", "refused", "unknown")]

    classes = [error.exception_class for error in errors]
    assert classes == [ValueError, ReturnValueRefused, UnknownTask]
    assert "Café “closed”" in errors[0].traceback
    dead = DeadLetter.objects.filter(queue="default").order_by("pk")
    assert [letter.error_class for letter in dead] == [error.__name__ for error in classes]
    assert stored_failures(named("abandoned").errors)[0]["message"] == "no route"


def test_receipt_answers_a_repeated_settle(upgraded):
    message = named("rejected")
    message.claimed_token = upgraded.scalar(
        f"SELECT lock_token FROM mqlite_settlement_receipts WHERE message = {message.pk}"
    )

    message.reject("Broken", "on purpose")

    with pytest.raises(LockLost):
        message.reject("Another reason")


def test_repeated_claim_returns_the_same_lease(upgraded, clock):
    (again,) = Message.objects.claim("jobs", attempt_id="locked")

    assert (again.lease.lock_token, again.delivery_count) == (named("locked").lock_token, 1)
    again.renew()
    clock.advance(30)
    with pytest.raises(LockLost):
        again.complete()


def test_subscriptions_keep_their_filters(upgraded):
    every = set(Subscription.objects.values_list("subscription", flat=True))

    matching = publish("orders", 1, subject="order.paid", properties={"paid": "yes"})
    other = publish("orders", 2, subject="order.placed", properties={"paid": "no"})

    assert {copy.queue for copy in matching} == every >= {"everything", "paid"}
    assert [copy.queue for copy in other] == ["everything"]


def test_overview_has_the_deliveries_of_the_last_hour(upgraded):
    overview = {queue.stats.queue: queue for queue in Queue.objects.overview()}

    assert (overview["default"].completed, overview["default"].failed) == (1, 3)
