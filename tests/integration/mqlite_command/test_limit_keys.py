"""Limit keys, the options about them, and debouncing in the commands."""

import pytest
from django.core.checks import run_checks

from django_mqlite import enqueue, enqueue_many
from django_mqlite.http.metrics import render
from tests.support.operations import claim_ids

from .calls import answer, mqlite

pytestmark = pytest.mark.django_db

KEY, ESCAPED = "tenant\x1b[2J", "tenant\\x1b[2J"
OPTIONS = {"max_in_flight_per_key": 2, "rate_per_key": "100/s", "fair": True}


@pytest.fixture
def held(make_queue, clock):
    """Five messages of a key, of which two are in flight, and a group of two."""
    make_queue("jobs", **OPTIONS)
    messages = enqueue_many("jobs", range(5), limit_key=KEY)
    enqueue_many("jobs", range(2), group_id="g")
    claim_ids("jobs")
    return messages


def test_stats_lists_the_busiest_keys(held):
    text, (document,) = mqlite("stats"), answer("stats")["queues"]

    assert "up to 2 in flight per key, 100/s per key, fair, 3 held back by keys" in text
    assert [line.split() for line in text.splitlines()[-2:]] == [
        ["jobs", ESCAPED, "-", "3", "2", "2"],
        ["jobs", "-", "g", "1", "1", "1"],
    ]
    assert document["held_by_keys"] == 3
    assert document["busiest_keys"][0] == {
        "key": KEY, "is_group": False, "waiting": 3, "in_flight": 2,
    }  # fmt: skip


def test_queues_shows_the_options(held):
    document, text = answer("queues", "jobs"), mqlite("queues", "jobs")

    assert OPTIONS.items() <= document.items()
    assert OPTIONS.items() <= document["limits"].items()
    assert {"  max in flight per key: 2", "  rate per key: 100/s", "  fair: yes"} <= {
        *text.splitlines()
    }
    assert mqlite("queues").split()[-3:] == ["2", "100/s", "yes"]


def test_commands_show_the_key_as_text(held):
    for command in (("show", held[4].id), ("why", held[4].id), ("list",), ("peek", "jobs")):
        assert ESCAPED in mqlite(*command)
        assert "\x1b" not in mqlite(*command)
    assert answer("show", held[4].id)["limit_key"] == KEY
    assert answer("list")["messages"][-1]["limit_key"] == KEY


def test_commands_show_debouncing(queue, clock):
    bounded = enqueue("jobs", 1, unique_key="a", debounce=5, debounce_max=60)
    endless = enqueue("jobs", 1, unique_key="b", debounce=5)

    assert " 00:01:00\n" in mqlite("show", bounded.id).partition("  debounce until:")[2]
    assert "  debounce until: no limit\n" in mqlite("show", endless.id)
    assert "debounced" in mqlite("list")


def test_metrics_count_held_messages_without_naming_keys(held, clock):
    clock.advance(10)

    text = render("default").decode()

    assert 'django_mqlite_queue_held_by_keys{queue="jobs"} 3.0' in text
    assert 'django_mqlite_queue_due_seconds{queue="jobs"} 0.0' in text
    assert "tenant" not in text


def test_drift_check_names_the_options_as_the_settings_do(queue, settings):
    settings.MQLITE = {"QUEUES": {"jobs": OPTIONS}}

    (text,) = (m.msg for m in run_checks(databases=["default"]) if "differs from" in m.msg)

    assert text.endswith(
        ": max_in_flight_per_key is None instead of 2, fair is False instead of True, "
        "rate_per_key is None instead of 100/s."
    )
