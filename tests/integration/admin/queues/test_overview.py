"""The overview of queues and workers."""

import gzip
import random
import re

import pytest
from django.contrib.admin.models import CHANGE, LogEntry
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from django_mqlite import timing
from django_mqlite.models import Message, Queue, Schedule, Subscription
from django_mqlite.monitoring.health import project as project_rules
from django_mqlite.monitoring.health.project import LARGE_WAL, LOW_DISK
from django_mqlite.monitoring.inspection import delays
from django_mqlite.monitoring.statistics.deaths import record_deaths
from django_mqlite.monitoring.statistics.delivery_stats import DeliveryCounter
from django_mqlite.queue.workers import register, unregister
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.types import Death, LostRun
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    MESSAGES,
    QUEUES,
    listed,
    notices,
    text_after,
    text_of,
)
from tests.support.backlogs import Traffic, arrive
from tests.support.operations import (
    claim_as_worker,
    claim_one,
    counters,
    dead_letter,
    enqueue_and_claim,
    record,
    register_counted,
)
from tests.support.task_runs import enqueue_call

PART = reverse("admin:django_mqlite_queue_overview")
JOBS = reverse("admin:django_mqlite_queue_change", args=["jobs"])
EVIL = "<script>alert(1)</script>"
STATUS, READY, OLDEST, LOCKED, RETRYING, DEAD = range(6)
FINE = ["fine Nothing is wrong"]


def texts(html: str) -> str:
    return " ".join(re.sub(r"<[^>]*>", " ", html).split())


def row(page: str, name: str) -> str:
    """Return the row of a queue or a worker."""
    rows = re.findall(r"<tr>.*?</tr>", page, flags=re.DOTALL)
    (found,) = (row for row in rows if re.search(rf'scope="row">(<a [^>]*>)?{name}<', row))
    return found


def cells(page: str, name: str) -> list[str]:
    """Return the texts of the cells in the row with the name."""
    return list(map(texts, re.findall(r"<td[^>]*>(.*?)</td>", row(page, name), flags=re.DOTALL)))


def status(page: str, name: str) -> tuple[str, str]:
    """Return the CSS class and the text of a queue's status."""
    return re.search(r"is-(\w+)", row(page, name))[1], cells(page, name)[STATUS].lower()


@pytest.mark.sample
@pytest.mark.parametrize("url", [QUEUES, PART])
def test_queue_is_shown_with_counts_by_state(viewer, queue, url):
    Message.objects.enqueue_many("jobs", [b"x"] * 1_234, delay=60)
    dead_letter("jobs")
    enqueue_and_claim("jobs", 1)

    page = text_of(viewer.get(url))

    assert cells(page, "jobs") == ["No worker", "0", "–", "1", "0", "1"]
    assert '/message/?queue=jobs&amp;state=locked">1</a>' in page
    assert '/message/?queue=jobs&amp;state=not_due">1,234</a>' in text_of(viewer.get(JOBS))


# What is wrong


def test_missing_worker_is_no_warning_while_no_message_is_due(viewer, queue):
    Message.objects.enqueue("jobs", 1, delay=60)

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["quiet No worker is running"]
    assert status(page, "jobs") == ("quiet", "no worker")


@pytest.mark.parametrize("delay", [0, 1])
def test_due_call_without_a_worker_is_a_warning_at_once(viewer, queue, clock, delay):
    register("default", record("broker", queues=()))
    Message.objects.enqueue("jobs", 1, delay=delay)
    clock.advance(2 * delay)

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["warn No worker serves queue jobs"]
    assert "0 workers No worker is running." in texts(page)
    assert "Start manage.py runworker" in texts(page)
    assert cells(page, "broker")[1:3] == ["none, runs only the reaper", "–"]


def test_queue_that_another_program_consumes_needs_no_worker(viewer, queue):
    enqueue_and_claim("jobs").complete()
    Message.objects.enqueue("jobs", 1)

    assert notices(text_of(viewer.get(QUEUES))) == FINE


def test_due_queue_without_a_worker_is_an_alarm(viewer, queue, make_queue, clock):
    make_queue("idle")
    Message.objects.enqueue("jobs", 1)
    assert status(text_of(viewer.get(QUEUES)), "jobs") == ("warn", "no worker")
    clock.advance(125)

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["alarm No worker serves queue jobs"]
    assert status(page, "jobs") == ("alarm", "no worker")
    assert cells(page, "jobs")[OLDEST] == "2 min"
    assert status(page, "idle") == ("quiet", "no worker")


def test_retries_and_recent_dead_letters_are_no_alarm(viewer, queue, clock):
    register("default", record())
    dead_letter("jobs")
    for _ in range(2):
        enqueue_and_claim("jobs").abandon(delay=60)

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["warn 1 message failed in the last hour"]
    assert status(page, "jobs") == ("quiet", "retrying")
    assert cells(page, "jobs")[RETRYING:] == ["2", "1"]
    assert "is-alarm" in row(page, "jobs")
    clock.advance(3_601)
    assert "in the last hour" not in row(text_of(viewer.get(QUEUES)), "jobs")


def test_fifo_queue_stuck_behind_its_head_is_an_alarm(viewer, strict_queue, clock):
    register("default", record(queues=("strict",)))
    head, *_others = (Message.objects.enqueue("strict", n) for n in range(70))
    claim_one("strict").abandon(delay=3_600)
    clock.advance(61)
    register("default", record(queues=("strict",)))

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["alarm Queue strict is stuck behind a call"]
    assert status(page, "strict") == (
        "alarm", f"stuck · 69 behind #{head.pk} (retrying, in 58 min 59 s)",
    )  # fmt: skip
    assert f'/message/{head.pk}/change/">#{head.pk}</a>' in page


def test_queue_that_is_handled_in_order_is_no_alarm(viewer, strict_queue, clock):
    register("default", record(queues=("strict",)))
    head, *_others = (Message.objects.enqueue("strict", n) for n in range(3))
    claim_one("strict", worker="w1")

    page = text_of(viewer.get(QUEUES))

    assert status(page, "strict") == ("quiet", f"working · 2 behind #{head.pk} (running)")
    assert cells(page, "strict")[LOCKED] == "1"


def test_queue_without_a_free_slot_is_shown(viewer, queue, clock):
    register("default", record(slots=2))
    for _ in range(3):
        Message.objects.enqueue("jobs", 1)
    Message.objects.claim("jobs", limit=2, worker="w1", lock_duration=3_600)

    page = text_of(viewer.get(QUEUES))
    assert notices(page) == FINE
    assert status(page, "jobs") == ("quiet", "all slots busy")
    assert "2 of 2 slots busy" in text_of(viewer.get(JOBS))

    clock.advance(61)
    register("default", record(slots=2))
    assert notices(text_of(viewer.get(QUEUES))) == ["warn Queue jobs has a backlog"]

    clock.advance(840)
    register("default", record(slots=2))
    page = text_of(viewer.get(QUEUES))
    assert notices(page) == ["alarm Queue jobs has a backlog"]
    assert "the slots of its workers (2) are all busy" in page
    assert status(page, "jobs") == ("alarm", "all slots busy")


def test_queue_at_its_limits_is_shown(viewer, make_queue, clock):
    make_queue("jobs", max_in_flight=1, rate="100/min")
    register("default", record())
    for _ in range(2):
        Message.objects.enqueue("jobs", 1)
    claim_one("jobs", worker="w1")

    page = text_of(viewer.get(QUEUES))

    assert status(page, "jobs") == ("quiet", "at its limit")
    assert "1 of 1 in flight rate 100/min: 99 left" in texts(text_of(viewer.get(JOBS)))


def test_late_queue_is_an_alarm(viewer, queue, clock):
    Message.objects.enqueue("jobs", 1)
    clock.advance(61)
    register("default", record())

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == ["alarm Queue jobs is late"]
    assert status(page, "jobs") == ("alarm", "late")


@pytest.mark.parametrize(
    ("until", "notice"),
    [("2h", "Queue jobs is paused"), (None, "Work in queue jobs is still paused")],
)
def test_paused_queue_is_shown_and_no_alarm(viewer, queue, clock, until, notice):
    Message.objects.enqueue("jobs", 1)
    queue.pause(until=until)
    clock.advance(3_600)

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == [f"warn {notice}"]
    shape, label = status(page, "jobs")
    assert (shape, label.partition(" · ")[0]) == ("warn", "paused")


def test_large_write_ahead_log_is_an_alarm(viewer, queue, monkeypatch):
    monkeypatch.setattr(project_rules, "wal_bytes", lambda using: LARGE_WAL + 1)

    assert notices(text_of(viewer.get(QUEUES))) == ["alarm The write-ahead log is too large"]


def test_schedules_that_are_overdue_failing_or_paused_are_shown(
    viewer, queue, settings, monkeypatch, clock
):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    every = {"every": 60, "queue": "jobs"}
    settings.MQLITE = {"SCHEDULES": {"a": every, "b": every, "c": {**every, "queue": "missing"}}}
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()
    Schedule.objects.pause("b")
    clock.advance(60)
    dispatcher.poll()
    Message.objects.all().delete()
    clock.advance(121)

    assert notices(text_of(viewer.get(QUEUES))) == [
        "alarm Schedule a is overdue",
        "alarm Schedule c cannot enqueue its work",
        "warn 1 schedule is paused",
    ]


# Figures of a queue


def test_one_chart_shows_the_attempts_of_the_last_hour(viewer, queue, clock):
    counter = DeliveryCounter()
    for _ in range(3):
        counter.add("jobs", "completed", waited_ms=100, ran_ms=5_000, now=clock.ms)
    counter.add("jobs", "active", waited_ms=100, ran_ms=5_000, now=clock.ms - 60_000)
    register_counted("default", record(), counter.recent(now=clock.ms))

    page = text_of(viewer.get(QUEUES))

    assert page.count('role="img"') == 1
    assert "<title>Attempts per minute: 3 completed, 1 failed attempt</title>" in page


def test_page_of_a_queue_has_its_figures_chart_and_times(viewer, queue, clock, settings):
    settings.TIME_ZONE = "UTC"
    minute = clock.ms // 60_000
    counts = counters("jobs", (minute, 12, 3), (minute - 1, 4, 0))
    counter = DeliveryCounter()
    counter.add("jobs", "completed", waited_ms=100, ran_ms=5_000, now=clock.ms - 7_200_000)
    for waited_ms in [10] * 18 + [60_000] * 2:
        counter.add("jobs", "completed", waited_ms=waited_ms, ran_ms=5_000, now=clock.ms)
    register_counted("default", record("w2"), {**counter.recent(now=clock.ms), **counts})
    dead_letter("jobs")

    page = text_of(viewer.get(JOBS))
    day = text_of(viewer.get(JOBS, {"chart": "day"}))

    assert "Attempts per minute: 16 completed, 3 failed" in page
    assert "<title>00:00: 12 completed, 3 failed attempts</title>" in page
    assert ">20</text>" in page
    assert ">23:30</text>" in page
    assert "Attempts per half-hour: 21 completed, 0 failed" in day
    assert "<title>22:00: 1 completed, 0 failed attempts</title>" in day
    assert ">20:00</text>" in day
    assert [texts(row(page, name)) for name in ("Wait time", "Run time")] == [
        "Wait time ~10 ms ~1 min",
        "Run time ~5 s ~5 s",
    ]
    assert "1 in the last hour" in page


def test_page_of_a_queue_without_deliveries_is_shown(viewer, queue):
    page = text_of(viewer.get(JOBS))

    assert "Attempts per minute: 0 completed, 0 failed" in page
    assert "95th percentile" not in page


def test_counts_link_to_messages_only_with_permission(make_staff, strict_queue, clock):
    dead_letter("strict")
    for n in range(2):
        Message.objects.enqueue("strict", n)

    page = text_of(make_staff("view_queue").get(QUEUES))

    assert cells(page, "strict")[DEAD] == "1"
    assert "behind #" in page
    assert "/message/" not in page


def test_overdue_scheduled_message_is_called_due_and_not_ready(viewer, queue, clock):
    Message.objects.enqueue("jobs", None, delay=60)
    clock.advance(300)

    page = text_of(viewer.get(QUEUES))

    assert cells(page, "jobs")[READY : OLDEST + 1] == ["0", "4 min"]
    assert "Ready Oldest due" in texts(page)


# Workers


def test_workers_are_shown_and_those_that_are_gone_marked(viewer, queue, clock):
    register("default", record("host-b:1"))
    clock.advance(61)
    queues = ("jobs", "a", "b", "c", "d", "e")
    register("default", record("host-a:4711", queues=queues, slots=4, in_flight=2))
    clock.advance(5)

    page = text_of(viewer.get(QUEUES))

    assert cells(page, "host-a:4711") == ["host", "jobs, a, b, c, 2 more", "4", "2", "–", "5 s ago"]
    assert "gone: died or stopped responding" in row(page, "host-b:1")
    assert cells(page, "host-b:1")[3] == "–"
    assert "gone" not in row(page, "host-a:4711")
    assert "warn 1 worker is gone" in notices(page)


def test_worker_that_died_is_shown_for_an_hour(viewer, queue, clock):
    register("default", record("host-a:1", in_flight=4))
    unregister("default", "host-a:1", died=True)
    clock.advance(5)

    page = text_of(viewer.get(QUEUES))
    clock.advance(3_600)

    assert "gone: died or stopped responding" in row(page, "host-a:1")
    assert cells(page, "host-a:1") == ["host", "jobs", "4", "–", "–", "5 s ago"]
    assert "warn 1 worker is gone" in notices(page)
    assert "No worker is running" in page
    assert "host-a:1" not in text_of(viewer.get(QUEUES))


def test_dead_processes_show_their_runs_memory_and_signal(viewer, make_staff, queue, clock):
    register("default", record("w1", memory=900 * 2**20))
    call = enqueue_call("shop.resize", "secret")
    claim_as_worker("jobs")
    runs = (LostRun("jobs", 77, EVIL),)
    child = Death(worker="w1", at=clock.ms, runs=runs, child_pid=9, memory=2**30, exit_code=-11)
    record_deaths("default", [child])
    clock.advance(61)

    page = text_of(viewer.get(QUEUES))
    without_messages = text_of(make_staff("view_queue").get(QUEUES))

    assert "900 MB" in cells(page, "w1")
    assert f"was running #{call.pk} shop.resize" in texts(page)
    assert "process 9 died 1 min 1 s ago · SIGSEGV · 1024 MB · was running #77" in texts(page)
    assert EVIL not in page
    assert "secret" not in page.partition("mqlite-workers-box")[2]
    assert "SIGSEGV" in without_messages
    assert "shop.resize" not in without_messages


@pytest.mark.parametrize(
    ("arrivals", "forecast"), [(20, "growing by 8/min"), (4, "drains in about 10 min")]
)
def test_backlog_is_shown_with_its_trend(viewer, queue, clock, arrivals, forecast):
    traffic = Traffic(clock)
    arrive(104)
    traffic.run(minutes=3, arrivals=arrivals, completions=12)

    page = text_of(viewer.get(JOBS))

    assert forecast in cells(text_of(viewer.get(QUEUES)), "jobs")[STATUS]
    assert forecast in page
    assert f"{arrivals}/min arrive, 12/min complete" in page
    assert f"{arrivals} arrived, 12 completed" in page
    assert "Ready and running" in page


def test_figures_lead_to_the_messages_that_they_count(viewer, make_queue):
    make_queue("jobs", ordering_mode="group_fifo")
    enqueue_and_claim("jobs", group_id="g").abandon(delay=60)
    dead_letter("jobs", group_id="h")
    blocked = Message.objects.enqueue("jobs", 1, group_id="g")

    page = text_of(viewer.get(QUEUES))

    for state, text in (("retrying", ">1"), ("blocked", ">1 behind")):
        assert f'<a href="{MESSAGES}?queue=jobs&amp;state={state}"{text}</a>' in page
    assert f'<a href="{DEAD_LETTERS}?queue=jobs">' in page
    assert listed(viewer.get(f"{MESSAGES}?queue=jobs&state=blocked")) == [blocked.pk]


def test_subscription_that_receives_nothing_is_named(viewer, clock):
    for name, condition in (("all", ""), ("german", "properties.country == 'DE'")):
        Subscription.objects.subscribe("orders", name, filter=condition)
    Subscription.objects.subscribe("other", "unused")
    assert not any("Subscription" in fact for fact in notices(text_of(viewer.get(QUEUES))))
    Message.objects.publish("orders", 1, properties={"country": "de"})

    page = text_of(viewer.get(QUEUES))

    assert "warn Subscription german seems to receive nothing" in notices(page)
    assert "/subscription/german/change/" in row(page, "german")
    assert "receives nothing" not in row(page, "unused")


def test_subscription_that_is_left_out_for_an_hour_is_named(viewer, clock):
    for name in ("all", "new"):
        Subscription.objects.subscribe("orders", name)
    Message.objects.enqueue("all", 1)
    assert "receives nothing" not in text_of(viewer.get(QUEUES))
    clock.advance(3_600)

    assert "receives nothing" in row(text_of(viewer.get(QUEUES)), "new")


def test_subscription_shows_matched_and_unmatched_publishes(viewer):
    Subscription.objects.subscribe("orders", "paid", filter="subject == 'paid'")
    for subject in ("paid", "placed", "placed"):
        Message.objects.publish("orders", 1, subject=subject)
    url = "/admin/django_mqlite/subscription/"

    rows, page = (text_of(viewer.get(address)) for address in (url, f"{url}paid/change/"))

    assert '<td class="field-matched">1</td><td class="field-unmatched">2</td>' in rows
    assert re.findall(r'atched publishes:</label>\s*<div class="readonly">(\d+)', page) == [
        "1",
        "2",
    ]


def test_disk_that_is_nearly_full_is_an_alarm(viewer, queue, monkeypatch):
    monkeypatch.setattr(project_rules, "disk_free", lambda using: LOW_DISK - 1)

    page = text_of(viewer.get(QUEUES))

    assert notices(page)[0] == "alarm The disk is nearly full"


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("manage.py runworker", "manage.py runworker"),
        ("celery worker -Q {}", "celery worker -Q a,b"),
    ],
)
def test_queues_without_a_worker_have_one_row_for_each_cause(
    viewer, make_queue, project_handlers, clock, monkeypatch, command, shown
):
    monkeypatch.setattr(delays, "commands_for", lambda name: {"command": command.format(name)})
    project_handlers.update(a=project_handlers["other"], b=project_handlers["other"])
    for name in ("a", "b", "renamed"):
        Message.objects.enqueue(make_queue(name).name, 1)
    clock.advance(3_600)

    page = text_of(viewer.get(QUEUES))

    assert notices(page) == [
        "alarm No worker serves queues a, b",
        "alarm No worker serves queue renamed",
    ]
    assert page.count(f"<code>{shown}</code>") == 1
    assert [text for text in ("`", "no live worker") if text in page] == []


def test_schedules_without_a_worker_share_a_row(viewer, queue, settings):
    schedules = {name: {"queue": "jobs", "every": 60} for name in "ab"}
    settings.MQLITE = {"QUEUES": {"jobs": {}}, "SCHEDULES": schedules}

    assert notices(text_of(viewer.get(QUEUES))) == ["alarm No worker runs the schedules a, b"]


@pytest.mark.parametrize("has_work", [False, True])
def test_stopped_schedules_have_details_and_one_advice(
    operator, make_queue, project_handlers, settings, clock, has_work
):
    schedules = {name: {"queue": "other", "every": 60} for name in "abcdefg"}
    make_queue("other")
    settings.MQLITE = {"QUEUES": {"other": {}}, "SCHEDULES": schedules}
    if has_work:
        Message.objects.enqueue("other", 1)
    clock.advance(3_600)

    page = text_of(operator.get(QUEUES))

    assert page.count("manage.py runworker") == 1
    assert "a, b, c, d, e, f, g" in page
    assert "Schedule g is not dispatched" in page


def test_empty_overview_explains_what_to_do(viewer, db):
    page = text_of(viewer.get(QUEUES))

    assert "declare one in" in page
    assert "start one with <code>manage.py runworker</code>" in page


def test_worker_texts_are_escaped(viewer, queue):
    register("default", record(EVIL, queues=(EVIL, "jobs"), host=EVIL))

    page = text_of(viewer.get(QUEUES))

    assert EVIL not in page
    assert "&lt;script&gt;" in page


# Filters, permissions and cost


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("", ["mail-out", "jobs", "emails", "mail-in"]),
        ("?q=MAIL", ["mail-out", "emails", "mail-in"]),
        ("?problems=1", ["mail-out", "jobs"]),
        ("?q=mail&problems=1", ["mail-out"]),
        ("?q=nothing", []),
    ],
)
@pytest.mark.parametrize("url", [QUEUES, PART])
def test_queues_are_filtered_by_name_and_problems(viewer, make_queue, clock, url, query, names):
    for name in ("emails", "jobs", "mail-in", "mail-out"):
        make_queue(name)
    dead_letter("jobs")
    Queue.objects.get(name="mail-out").pause()

    page = text_of(viewer.get(url + query))

    assert re.findall(r'<th scope="row"><a [^>]*>([^<]*)</a>', page) == names
    assert ("No queue matches the filter." in page) == (not names)
    assert notices(page) == ["warn Queue mail-out is paused"]


@pytest.mark.parametrize("count", [10, 11])
def test_filter_is_offered_above_ten_queues(viewer, make_queue, count):
    for number in range(count):
        make_queue(f"queue-{number}")

    assert ("Queue name contains" in text_of(viewer.get(QUEUES))) == (count > 10)


def test_workers_are_folded_unless_one_is_gone_or_none_runs(viewer, queue, clock):
    pages = [text_of(viewer.get(PART))]
    for name in ("w1", "w2"):
        register("default", record(name))
        pages.append(text_of(viewer.get(PART)))
        clock.advance(61)

    assert ['id="mqlite-workers-box" open' in page for page in pages] == [True, False, True]
    assert all("1 worker 1 of 4 slots busy" in texts(page) for page in pages[1:])


def test_refreshed_part_keeps_the_filter(viewer, queue):
    page = text_of(viewer.get(QUEUES, {"q": "a&b", "problems": "1"}))

    assert f'data-mqlite-refresh="{PART}?q=a%26b&amp;problems=1"' in page
    assert 'name="q" value="a&amp;b"' in page
    assert 'value="1" checked' in page


def test_overview_tables_require_the_view_permission(make_staff, queue, client, caplog):
    assert make_staff("pause_queue", "change_queue").get(PART).status_code == 403
    assert client.get(PART).status_code == 302


def test_overview_needs_as_many_queries_for_any_number_of_queues(operator, queue, make_queue):
    Message.objects.enqueue("jobs", 1)
    counts = []
    for turn in range(2):
        with CaptureQueriesContext(connection) as captured:
            operator.get(QUEUES)
        counts.append(len(captured))
        for number in range(20):
            make_queue(f"queue-{turn}-{number}", ordering_mode="strict_fifo")
            Message.objects.enqueue(f"queue-{turn}-{number}", 1)

    on_server = 6 * (connection.vendor == "postgresql")  # its state, and a transaction
    assert counts[0] == counts[1] <= 25 + on_server


def test_refresh_of_two_hundred_busy_queues_takes_less_than_50_kib(operator, make_queue, clock):
    chance, counter = random.Random(0), DeliveryCounter()
    words = (["orders", "emails", "billing", "search"], ["incoming", "retry", "high", "low"])
    names = ["-".join((*map(chance.choice, words), str(n))) for n in range(200)]
    for name in names:
        make_queue(name)
        Message.objects.enqueue_many(name, [b"x"] * chance.randrange(1, 6))
        claim_one(name).abandon(delay=60)
        for ago in range(60):
            for _ in range(chance.randrange(4)):
                state = chance.choice(["completed", "completed", "active"])
                counter.add(
                    name,
                    state,
                    waited_ms=chance.randrange(100_000),
                    ran_ms=chance.randrange(3_000),
                    now=clock.ms - ago * 60_000,
                )
    register_counted("default", record(queues=tuple(names)), counter.recent(now=clock.ms))

    response = operator.get(PART, headers={"accept-encoding": "gzip"})

    assert len(response.content) < 50 * 1024
    page = gzip.decompress(response.content).decode()
    assert page.count('form="mqlite-pause"') == 200


@pytest.mark.parametrize("action", ["pause", "resume"])
def test_pause_and_resume_are_logged_once(operator, queue, make_queue, action):
    make_queue("others")
    if action == "resume":
        queue.pause()

    operator.post(QUEUES, {action: "jobs"})
    assert f"Queue jobs {action}d." in text_after(operator)
    operator.post(QUEUES, {action: "jobs"})
    assert "Queue jobs was" in text_after(operator)

    assert Queue.objects.get(name="jobs").paused == (action == "pause")
    assert not Queue.objects.get(name="others").paused
    (entry,) = LogEntry.objects.all()
    assert (entry.object_id, entry.action_flag) == ("jobs", CHANGE)


def test_pausing_a_queue_that_was_deleted_says_so(operator, db):
    operator.post(QUEUES, {"pause": "jobs"})

    assert "Queue jobs no longer exists." in text_after(operator)


@pytest.mark.parametrize("url", [QUEUES, JOBS])
def test_page_has_no_inline_script_or_style(operator, queue, clock, url):
    register_counted("default", record(), counters("jobs", (timing.now_ms() // 60_000, 1, 1)))

    page = text_of(operator.get(url))

    assert re.findall(r"<script(?![^>]* (?:src|id)=)|<style| style=| on\w+=", page) == []


@pytest.mark.sample
def test_breadcrumbs_are_those_of_this_django(viewer, queue):
    own, django = (text_of(viewer.get(url)) for url in (QUEUES, f"{QUEUES}jobs/history/"))

    (tag,) = re.findall(r'<(\w+) class="breadcrumbs"', django)
    assert f'<{tag} class="breadcrumbs"' in own
