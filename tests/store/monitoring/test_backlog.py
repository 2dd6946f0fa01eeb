"""A growing and a draining backlog look different, and nothing is claimed that is not known."""

import json

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.message import TASK
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.inspection.explain import states
from django_mqlite.monitoring.inspection.explain.message import explain as why
from django_mqlite.monitoring.statistics import backlog
from django_mqlite.monitoring.statistics.backlog import majority_of, trend_of
from django_mqlite.monitoring.statistics.delivery_stats import client_counters, keep_counters
from django_mqlite.monitoring.store import calls, explain
from django_mqlite.queue.workers import register
from django_mqlite.transactions import write_transaction
from tests.support.backlogs import Traffic, arrive, mqlite_output
from tests.support.operations import claim_as_worker, record
from tests.support.task_runs import json_call

pytestmark = pytest.mark.usefixtures("db", "queue")


@pytest.fixture
def traffic(clock):
    return Traffic(clock)


def trend():
    return trend_of("default", "jobs")


def sizes(minutes):
    """Return the backlog at the end of the last full minutes."""
    return [minute.size for minute in trend().minutes[-minutes - 1 : -1]]


@pytest.mark.parametrize("workers", [1, 3])
def test_growing_backlog_has_its_rates_and_history(clock, workers):
    arrive(100)

    Traffic(clock, workers=workers).run(minutes=5, arrivals=40, completions=12)

    assert trend().forecast == "growing by 28/min"
    assert trend().rates == (40, 12, 0)
    assert sizes(5) == [128, 156, 184, 212, 240]


def test_draining_backlog_has_a_time_to_drain(traffic):
    arrive(300)

    traffic.run(minutes=5, arrivals=4, completions=24)

    assert (trend().size, trend().forecast) == (200, "drains in about 10 min")
    assert sizes(3) == [240, 220, 200]


def test_burst_is_never_reported_as_growth(traffic):
    arrive(200)

    forecasts = []
    for _ in range(12):
        traffic.run(minutes=0.25, completions=20)
        forecasts.append(trend().forecast)

    assert forecasts[:4] == [""] * 4
    assert all(forecast.startswith("drains in") for forecast in forecasts[4:])


@pytest.mark.parametrize("size", [0, 20, 40, 120])
def test_steady_backlog_has_no_forecast(traffic, size):
    arrive(size)

    for _ in range(5):
        traffic.run(minutes=1, arrivals=40, completions=40)
        assert trend().forecast == ""


def test_unwritten_counts_do_not_make_a_backlog_drain(traffic):
    arrive(150)
    traffic.run(minutes=1.5, arrivals=200, completions=200)

    traffic.run(minutes=0.25, arrivals=200, completions=200, heartbeat=False)

    assert trend().forecast == ""


def test_time_without_a_worker_is_in_the_history(traffic):
    traffic.run(minutes=1, arrivals=8, completions=8)
    traffic.stop()

    traffic.run(minutes=5, arrivals=8, heartbeat=False)
    assert trend().forecast == "growing by 8/min"
    traffic.run(minutes=1, completions=40)

    assert sizes(7) == [0, 8, 16, 24, 32, 40, 0]


def test_delayed_messages_arrive_when_they_are_due(traffic):
    arrive(7, delay=150)

    traffic.run(minutes=4)

    assert sizes(4) == [0, 0, 7, 7]


def test_running_messages_belong_to_the_backlog(traffic):
    arrive(3)
    claim_as_worker("jobs", 3)

    traffic.run(minutes=0.25)

    assert trend().minutes[-1][1:] == (3, 0, 3)


def test_backlog_that_fails_is_not_reported_as_draining(traffic):
    arrive(100)

    traffic.run(minutes=5, failures=12)

    assert (trend().forecast, trend().rates) == ("", (0, 0, 12))


def test_retry_arrives_again(traffic):
    arrive(4)

    traffic.run(minutes=1, failures=4, retry_after=60)
    traffic.run(minutes=2)

    assert [(m.arrived, m.size) for m in trend().minutes[-4:-1]] == [(4, 0), (4, 4), (0, 4)]


def test_discard_is_not_reported_as_progress(traffic):
    arrive(20)
    traffic.run(minutes=5)

    for message in Message.objects.all()[:10]:
        Message.objects.discard(message.pk)
    traffic.run(minutes=1)

    assert (trend().forecast, sizes(6)) == ("", [10] * 6)


def test_backlog_that_expires_is_not_reported_as_growing(traffic):
    traffic.run(minutes=8, arrivals=8, ttl=360)

    assert (trend().size < 50, trend().forecast) == (True, "")


@pytest.mark.parametrize("stop", ["pause", "worker"])
def test_stopped_queue_has_no_time_to_drain(traffic, queue, stop):
    arrive(100)
    traffic.run(minutes=2, completions=20)
    assert trend().drain_ms

    Queue.objects.get(name=queue).pause() if stop == "pause" else traffic.stop()

    assert trend().forecast == ""


def test_ended_pause_has_a_time_to_drain(traffic, queue, clock):
    arrive(100)
    traffic.run(minutes=2, completions=20)

    queue.pause(until=1)
    clock.advance(1)

    assert trend().drain_ms


@pytest.mark.parametrize("option", ["rate", "cost_rate"])
@pytest.mark.parametrize(("rate", "hours"), [("50/h", 2), ("100/d", 23.96), ("50/min", 0.09)])
def test_time_to_drain_includes_the_wait_for_later_periods(traffic, option, rate, hours):
    Queue.objects.configure("jobs", **{option: rate})
    arrive(150)

    traffic.run(minutes=2, completions=20)

    assert trend().drain_ms / 3_600_000 == pytest.approx(hours, abs=0.04)


def test_backlog_with_a_paused_key_has_no_time_to_drain(traffic, queue):
    arrive(100)
    arrive(5, limit_key="a")
    traffic.run(minutes=2, completions=20)
    queue.pause(key="b")
    assert trend().drain_ms

    queue.pause(key="a")

    assert trend().forecast == ""


def test_queue_of_other_consumers_has_no_trend(clock):
    arrive(5)
    assert trend() is None

    register("default", record())
    assert trend() is not None

    with write_transaction("default") as (writer, now):
        keep_counters(writer, client_counters({"jobs": 1}), now=now)
    assert trend() is None


def test_trend_of_one_queue_reads_a_limited_backlog(traffic, monkeypatch):
    arrive(5)
    monkeypatch.setattr(backlog, "MAX_COUNTED", 5)

    assert trend() is None
    assert backlog.trends("default", ["jobs"])["jobs"].size == 5


def test_heartbeat_reads_no_messages(traffic):
    arrive(5)
    traffic.run(minutes=0.25, completions=4, heartbeat=False)

    with CaptureQueriesContext(connection) as captured:
        traffic.heartbeat()

    assert captured
    assert not [query for query in captured if "mqlite_messages" in query["sql"]]


@pytest.mark.any_database
def test_stats_shows_the_trend(traffic):
    arrive(100)
    traffic.run(minutes=6, arrivals=12, completions=4)

    document = json.loads(mqlite_output("stats", "--json"))
    (shown,) = [queue["backlog"] for queue in document["queues"] if queue["queue"] == "jobs"]

    assert "jobs 148 116 12 4 growing by 8/min" in " ".join(mqlite_output("stats").split())
    assert shown["per_minute"] == {"arrived": 12, "completed": 4, "failed": 0}
    assert (shown["size"], shown["growth_per_minute"], shown["drains_in"]) == (148, 8, None)
    assert [minute["size"] for minute in shown["minutes"][-3:]] == [140, 148, 148]


def enqueue_calls(task, count, **options):
    for _ in range(count):
        last = Message.objects.enqueue(
            "jobs", json_call(), content_type=TASK, subject=task, **options
        )
    return last


def test_why_states_what_most_earlier_calls_have_in_common():
    enqueue_calls("shop.mail", 3)
    enqueue_calls("shop.resize", 9, limit_key="acme")
    message = enqueue_calls("shop.mail", 1)
    enqueue_calls("shop.mail", 30)

    shown = why(connection, message.pk)

    assert shown.text.endswith(
        "; 12 others come first; of the earlier ones, most are calls of shop.resize, "
        "and most have the same key"
    )
    assert (shown.facts["ahead_task"], shown.facts["ahead_same_key"]) == ("shop.resize", True)
    assert "acme" not in repr(shown)
    assert majority_of("default", "jobs") == ("shop.mail", None)


def test_majority_of_a_queue_does_not_quote_its_key(make_queue):
    make_queue("jobs", fair=True)
    arrive(20, limit_key="acme")

    assert majority_of("default", "jobs").text() == "most have the same key"


def test_mixed_backlog_has_no_majority():
    arrive(1_000)
    with connection.cursor() as cursor:
        cursor.execute(
            "UPDATE mqlite_messages SET content_type = %s, subject = 'task' || (id %% 2)", [TASK]
        )

    assert majority_of("default", "jobs") == (None, None)


def test_subject_of_plain_messages_is_not_named():
    arrive(20, subject="private")

    assert majority_of("default", "jobs") == (None, None)


def test_why_counts_a_limited_number_of_messages(monkeypatch):
    for module in (calls, explain, states):
        monkeypatch.setattr(module, "COUNT_AHEAD_TO", 12)
    register("default", record())
    at_limit = enqueue_calls("shop.resize", 13)
    beyond = enqueue_calls("shop.mail", 30)

    assert why(connection, at_limit.pk).text.startswith("can start after 12 other")
    assert why(connection, beyond.pk).text.startswith("can start after more than 12 other")
    assert why(connection, beyond.pk).facts["ahead_task"] == "shop.resize"
