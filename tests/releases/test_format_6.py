"""Migrations 0012 and 0013: forwards without a rewrite, early, and backwards."""

import pytest
from django.core.management import CommandError, call_command
from django.db import connections

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.limits.pauses import end_pauses
from django_mqlite.transactions.schema_check import migrating, start_migrating
from tests.releases.releases import FORMAT_2, FORMAT_3, FORMAT_4, PREVIOUS, contents
from tests.support.schema import golden, schema_of
from tests.support.workers import ALIAS, IS_POSTGRESQL

pytestmark = pytest.mark.rule("11.4")

of_previous_release = pytest.mark.parametrize("release", [PREVIOUS])

FORMATS = (FORMAT_2, FORMAT_3, FORMAT_4, PREVIOUS)

LAST_OF_FORMAT_5 = "0011_permissions"

STORAGE = (
    "SELECT pg_relation_filenode(tableoid), ctid::text, xmin::text FROM mqlite_messages ORDER BY id"
    if IS_POSTGRESQL
    else "SELECT name, rootpage FROM sqlite_master WHERE name IN ('mqlite_messages', 'no_UPDATE')"
)
"""A query whose result changes if the table is copied, or on PostgreSQL, a message is written."""

REFUSE = "CREATE TRIGGER no_{0} BEFORE {0} ON mqlite_messages BEGIN SELECT raise(ABORT, '{0}'); END"


def migrate_to(*target):
    call_command("migrate", "django_mqlite", *target, database=ALIAS, verbosity=0)


def schema():
    """Return the schema, with a constraint in the form that a restored dump gives it."""
    return flattened(schema_of(connections[ALIAS]))


def flattened(text):
    between = "(key_rate_period_ms >= 0) AND (key_rate_period_ms <= '31622400000'::bigint)"
    return text.replace(f"({between})", between)


@pytest.mark.parametrize("release", FORMATS)
def test_migrate_writes_no_message(stored):
    for write in () if IS_POSTGRESQL else ("INSERT", "UPDATE", "DELETE"):
        stored.rows(REFUSE.format(write))
    before = stored.rows(STORAGE)

    migrate_to()

    assert stored.rows(STORAGE) == before
    assert stored.rows("SELECT DISTINCT cost FROM mqlite_messages") == [(1,)]


@pytest.mark.parametrize(
    ("release", "reached"),
    [*((commit, None) for commit in FORMATS), (FORMAT_2, "0007_turns"), (PREVIOUS, "0012_quotas")],
)
def test_migration_of_the_project_can_use_limits_before_the_upgrade(stored, reached):
    """The project's migration runs first, or between two of ours."""
    if reached:
        migrate_to(reached)
    start_migrating(connections[ALIAS])
    try:
        queue = Queue.objects.create_queue("early", cost_rate="10/d")
        queue.pause(key="paused")
        enqueue("early", "held", cost=2, limit_key="paused")
        enqueue("early", "first", cost=7, limit_key="a", group_id="g")
        enqueue_many("early", [Draft("too much", cost=4, limit_key="a")])
    finally:
        migrating.discard(connections[ALIAS])

    migrate_to()

    assert [message.data for message in Message.objects.claim("early", limit=9)] == ["first"]
    assert schema() == flattened(golden(connections[ALIAS]).read_text(encoding="utf-8"))


@of_previous_release
def test_reverse_restores_the_schema_and_the_rows(stored, clock):
    before = schema(), contents()

    migrate_to()
    migrate_to(LAST_OF_FORMAT_5)

    assert (schema(), contents()) == before


RULES = {
    "a paused key": ({"key": "a"}, "paused keys or groups"),
    "a paused group": ({"group": "g"}, "paused keys or groups"),
    "a pause with an end": ({"until": 60}, "pauses with an end"),
    "own limits": (None, "keys with their own limits"),
}


@of_previous_release
@pytest.mark.parametrize(("pause", "reason"), RULES.values(), ids=RULES)
def test_reverse_refuses_to_lose_a_rule_until_it_is_removed(upgraded, pause, reason):
    queue = Queue.objects.get(name="jobs")
    enqueue("jobs", None, cost=7)
    if pause:
        queue.pause(**pause)
    else:
        Queue.objects.configure_key("jobs", "a", rate="1/s")
    before = schema(), contents()

    with pytest.raises(CommandError, match=rf"0.9.0 has no {reason} \(in 'jobs'\)\. End"):
        migrate_to(LAST_OF_FORMAT_5)
    assert (schema(), contents()) == before

    queue.resume(**{name: value for name, value in (pause or {}).items() if name != "until"})
    Queue.objects.configure_key("jobs", "a", rate=None)
    migrate_to(LAST_OF_FORMAT_5)


@of_previous_release
def test_reverse_keeps_a_pause_without_an_end_and_not_one_that_is_over(upgraded, clock):
    Queue.objects.get(name="jobs").pause(reason="outage")
    Queue.objects.get(name="once").pause(until=60)
    clock.advance(60)
    end_pauses(ALIAS, limit=9)

    migrate_to(LAST_OF_FORMAT_5)

    paused = upgraded.rows("SELECT name FROM mqlite_queues WHERE paused ORDER BY name")
    assert paused == [("jobs",), ("paused",)]
    assert not upgraded.rows("SELECT key FROM mqlite_dedup WHERE substr(key, 1, 6) = 'pause:'")


@of_previous_release
def test_uninstalling_is_not_refused(upgraded):
    Queue.objects.get(name="jobs").pause(key="a", until=60)

    migrate_to("zero")

    assert contents() == {}
