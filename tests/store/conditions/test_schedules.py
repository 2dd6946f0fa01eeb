"""The rows that the writes of a schedule change."""

import pytest
from django.db import connection

from django_mqlite.schedules.store import schedules_store
from tests.store.conditions.rows import (
    NOW,
    changes_only,
    insert,
)


@pytest.fixture
def schedules():
    return schedules_store(connection)


@pytest.mark.parametrize("outdated", [None, "1"])
def test_position_does_not_go_back_after_an_outdated_read(schedules, outdated):
    schedules.replace_record("a", before=None, record="1", now=NOW)
    schedules.replace_record("a", before="1", record="3", now=NOW)

    assert not schedules.replace_record("a", before=outdated, record="2", now=NOW)

    assert (schedules.record("a"), schedules.copy("a")) == ("3", "3")


def test_schedule_moves_without_another_at_the_same_position(schedules):
    for name in "ab":
        schedules.replace_record(name, before=None, record="1", now=NOW)

    with changes_only("schedule:a", "schedule-copy:a", table="meta"):
        schedules.replace_record("a", before="1", record="2", now=NOW)


def test_only_due_schedules_are_taken(schedules):
    insert("meta", key="another", value="", updated_at=0)
    schedules.mark_due("a", NOW, now=NOW)
    schedules.mark_due("b", NOW + 1, now=NOW)

    assert schedules.take_due(until=NOW, limit=9) == [("a", NOW, False)]
