"""Celery's beat_schedule runs as recurring schedules."""

import random
import re
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from io import StringIO
from itertools import count
from unittest.mock import patch

import pytest
from celery import Celery, signals
from celery.beat import BeatLazyFunc, Scheduler, Service
from celery.schedules import BaseSchedule, crontab, schedule
from celery.signals import beat_init
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import OperationalError, connection
from django.urls import reverse

from django_mqlite import timing
from django_mqlite.celery.beat import read_entries
from django_mqlite.handlers.periodic import all_schedules
from django_mqlite.models import Message, Queue, Schedule
from django_mqlite.schedules.control import stored_definitions
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.testing import drain
from tests.support.transactions import another_connection

pytestmark = pytest.mark.usefixtures("clock")


@pytest.fixture
def declare(app, add):
    def declare(name="sum", **entry):
        app.conf.beat_schedule[name] = {"task": "add", "schedule": 60, "args": (1, 2), **entry}

    return declare


@pytest.fixture
def tick(clock):
    """Start the schedules, and return the deliveries of the next minute."""

    def tick(*queues):
        drain(schedules=True)
        clock.advance(60)
        return drain(*queues, schedules=True)

    return tick


def test_entry_runs_once_per_tick(app, declare, tick):
    declare(args=(1,), kwargs={"b": 2})

    (first,), (second,) = tick(), tick()

    assert app.AsyncResult(first.correlation_id).get() == 3
    assert first.correlation_id != second.correlation_id
    assert (first.subject, first.properties["schedule"]) == ("add", "sum")


@pytest.mark.parametrize("period", [90, 90.0, timedelta(seconds=90), schedule(90)])
def test_interval_is_a_period(declare, period):
    declare(schedule=period)

    assert all_schedules()["sum"].ticks.text == "every 90 s"


def test_options_reach_the_message(app, declare):
    declare(options={"queue": "reports", "priority": 3, "expires": 30, "time_limit": 5})
    Queue.objects.sync()

    message = Schedule.objects.run_now("sum")

    assert (message.queue, message.priority) == ("reports", 3)
    assert message.expires_at is not None
    assert message.properties.keys() == {"schedule", "scheduled_for", "timeout_ms"}


def test_expired_tick_is_revoked_as_expired_without_a_dead_letter(app, declare, clock, caplog):
    declare(options={"expires": 30})
    message = Schedule.objects.run_now("sum")
    clock.advance(31)

    drain()

    result = app.AsyncResult(message.correlation_id)
    assert (result.state, str(result.result)) == ("REVOKED", "expired")
    assert not Message.objects.filter(state="dead_lettered").exists()
    assert [line for line in caplog.records if line.levelname == "ERROR"] == []


def test_task_sees_its_headers_and_lazy_arguments(task, declare, tick):
    seen, numbers = [], count()

    @task(bind=True)
    def look(self, first, second):
        seen.append((first, second, self.request.tenant, self.request.celery_beat_task))

    lazy = BeatLazyFunc(next, numbers)
    declare(task="look", args=[lazy], kwargs={"second": lazy}, options={"headers": {"tenant": 7}})

    tick(), tick()

    assert seen == [(0, 1, 7, True), (2, 3, 7, True)]


def test_task_of_another_project_is_sent_by_name(declare):
    declare(task="billing.close")

    assert Schedule.objects.run_now("sum").subject == "billing.close"


def test_eager_task_does_not_run_in_the_transaction_of_the_tick(app, declare):
    app.conf.task_always_eager = True
    declare()

    with pytest.warns(Warning, match="task_always_eager has no effect"):
        assert Schedule.objects.run_now("sum").state == "active"


def test_task_that_a_receiver_sends_is_not_the_tick(declare, total):
    def announce(**_):
        total.delay([])

    declare()
    signals.before_task_publish.connect(announce, sender="add")
    try:
        message = Schedule.objects.run_now("sum")
    finally:
        signals.before_task_publish.disconnect(announce, sender="add")

    assert message.subject == "add"
    assert not Message.objects.get(subject="total").properties


def test_failed_tick_is_reported_and_the_others_run(declare, tick):
    declare("broken", args=())
    declare()

    assert [message.properties["schedule"] for message in tick()] == ["sum"]
    assert "missing 2 required" in Schedule.objects.status("broken").explanation.text


class AlreadyQueued(Exception):
    pass


@pytest.mark.parametrize("error", [None, AlreadyQueued])
def test_tick_that_the_task_declines_is_skipped(add, declare, clock, error):
    declare(schedule=5)
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()

    with patch.object(add, "apply_async", side_effect=error):
        clock.advance(5)
        dispatcher.poll()
    assert Schedule.objects.status("sum").explanation.facts["skipped_tick"]
    clock.advance(5)
    dispatcher.poll()

    assert len(drain()) == 1


def test_monitor_of_the_scheduler_adds_headers_to_one_tick(declare, tick, monkeypatch):
    apply_entry, numbers = Scheduler.apply_entry, iter([1, 2])

    def check_in(scheduler, entry):
        entry.options["headers"].setdefault("check-in", [entry.name, next(numbers)])
        apply_entry(scheduler, entry)

    monkeypatch.setattr(Scheduler, "apply_entry", check_in)
    declare("sum up")

    check_ins = [message.data["headers"]["check-in"] for message in tick() + tick()]
    assert check_ins == [["sum up", 1], ["sum up", 2]]


def test_celery_beat_sends_only_the_entries_that_workers_do_not(app, declare):
    declare()
    declare("fast", schedule=0.5, args=(3, 4))
    Dispatcher.of_project("default").poll()
    service = Service(app, scheduler_cls=Scheduler)
    beat_init.send(service)

    for entry in service.scheduler.schedule.values():
        service.scheduler.apply_entry(entry)

    assert [message.data["args"] for message in drain()] == [[3, 4]]


class TestBeatWithReceiverOfPublishing:
    @pytest.fixture
    def published(self):
        ids = []

        def receive(headers, **_):
            ids.append(headers["id"])

        signals.after_task_publish.connect(receive)
        yield ids
        signals.after_task_publish.disconnect(receive)

    @pytest.fixture
    def start(self, app, declare):
        """Return the steps of a worker's loop and of beat's, which has made its first."""

        def start(seconds=60):
            declare(schedule=seconds)
            declare("rare", schedule=86_400 * 365, args=(3, 4))
            (worker := Dispatcher.of_project("default")).poll()
            beat_init.send(service := Service(app, scheduler_cls=Scheduler))
            service.scheduler.tick()
            return worker.poll, service.scheduler.tick

        return start

    @pytest.mark.rule("28.8")
    def test_beat_sends_each_tick_even_if_a_worker_is_faster(self, published, start, clock):
        poll, beat = start()

        for number in (1, 2):
            clock.advance(60)
            poll()
            assert len(published) == number - 1
            beat()
            assert len(published) == number
            poll()
        clock.advance(5)
        poll()

        assert [message.correlation_id for message in drain()] == published
        assert len(published) == 2

    def test_beat_wakes_for_the_next_tick(self, published, start, clock):
        poll, beat = start()
        clock.advance(poll() - 0.25)

        assert beat() == pytest.approx(0.25)

    @pytest.mark.parametrize(("period", "head_start"), [(60, 5), (1, 0.5)])
    def test_worker_takes_over_from_a_stopped_beat(
        self, published, start, clock, period, head_start
    ):
        poll, beat = start(period)
        clock.advance(poll())
        assert (poll(), published) == (head_start, [])

        clock.advance(head_start)
        clock.advance(poll())
        poll()
        assert len(published) == 2

        beat()
        assert len(published) == len(drain()) == 2

    def test_paused_schedule_sends_no_signal(self, published, start, clock):
        _, beat = start()
        Schedule.objects.pause("sum")

        clock.advance(60)
        beat()

        assert published == []

    def test_beat_outlasts_a_database_error(self, app, published, start, clock, caplog):
        _, beat = start()
        clock.advance(60)

        def fail(*_, **__):
            raise OperationalError("outage")

        with patch.object(app.tasks["add"], "apply_async", fail):
            assert beat() <= 5
        beat()

        assert "will try again: outage" in caplog.text
        assert len(published) == 1

    def test_worker_does_not_wait_for_a_beat_without_receivers(self, start, clock):
        poll, _ = start()

        clock.advance(poll())
        poll()

        assert len(drain()) == 1


@pytest.mark.parametrize("signal", ["on_after_configure", "on_after_finalize"])
def test_periodic_task_that_a_receiver_adds_is_found(app, signal):
    def setup(sender, **_):
        sender.add_periodic_task(10, sender.signature("add", (1, 2)), name="sum")

    with Celery(broker="mqlite://") as fresh:
        getattr(fresh, signal).connect(setup)

        assert list(all_schedules()) == ["sum"]


def test_entry_is_listed_paused_and_run_like_any_schedule(declare, tick, admin_client):
    declare()
    url, out = reverse("admin:django_mqlite_schedule_changelist"), StringIO()

    call_command("mqlite", "schedules", stdout=out)
    assert re.search(r"sum .* every 1 min +add", out.getvalue())
    assert "every minute" in admin_client.get(url).text

    admin_client.post(url, {"schedule": "sum", "action": "pause"})
    assert tick() == []
    admin_client.post(url, {"schedule": "sum", "action": "run"})
    assert len(drain()) == 1


def test_names_are_valid_distinct_and_stable(app, declare, add):
    for key in ("sum", "sum up", "sum  up", "Сумма", "x" * 200, 7):
        declare(key)
    for _ in range(2):
        app.add_periodic_task(60, add.s("secret", BeatLazyFunc(int)))

    assert list(all_schedules()) == [
        "sum", "sum-up-91a27aaf", "sum-up-2168cafc", "beat-46a0edbb",
        "x" * 100 + "-aa20c23e", "7", "add-eab35d04", "add-20912ceb",
    ]  # fmt: skip


def test_name_ignores_an_address_as_windows_writes_it(declare):
    declare("add(<function at 0x000001D4C8A3F9C0>)")

    assert list(all_schedules()) == [f"add-{sha256(b'add(<function>)').hexdigest()[:8]}"]


def test_name_of_another_schedule_is_refused(declare, settings):
    declare()
    settings.MQLITE = {"SCHEDULES": {"sum": {"queue": "celery", "every": 60}}}

    with pytest.raises(ImproperlyConfigured, match="'sum' is declared twice"):
        all_schedules()


class Custom(crontab):
    pass


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        ({"schedule": BaseSchedule(nowfun=datetime.now)}, "is a BaseSchedule"),
        ({"schedule": Custom()}, "is a Custom"),
        ({"schedule": None}, "is a NoneType"),
        ({"schedule": 0.5}, "shorter than 1 s"),
        ({"relative": True}, "sets relative"),
        ({"schedule": crontab(nowfun=datetime.now)}, "sets nowfun"),
        ({"schedule": crontab(minute=[])}, "is empty"),
        ({"task": None}, "name of a task"),
        ({"arguments": []}, "'arguments'"),
    ],
)
@pytest.mark.rule("28.8")
def test_unsupported_entry_is_refused_alone(app, declare, entry, error):
    declare("odd", **entry)
    declare()

    assert list(all_schedules()) == ["sum"]
    assert error in str(read_entries(app)[1]["odd"])


@pytest.mark.parametrize(("imports", "kept"), [(["no.such.module"], ["sum"]), ([], [])])
def test_records_are_deleted_only_if_every_module_is_imported(app, declare, imports, kept):
    declare()
    Dispatcher.of_project("default").poll()
    app.close()

    with Celery(broker="mqlite://", include=imports):
        Dispatcher.of_project("default").poll()

        assert list(stored_definitions("default")) == kept


@pytest.mark.parametrize(
    ("backend", "names"),
    [("mqlite://", []), (None, []), ("file://{}", ["celery.backend_cleanup"])],
)
def test_backend_without_expiry_gets_the_daily_cleanup(app, tmp_path, backend, names):
    with Celery(broker="mqlite://", backend=backend and backend.format(tmp_path)):
        assert list(all_schedules()) == names


def test_app_with_another_broker_has_no_schedules(app, declare):
    declare()
    app.conf.broker_write_url = "memory://"

    assert all_schedules() == {}


class Once(Scheduler):
    """Sends the first entry and stops."""

    def tick(self):
        self.apply_async(self.schedule["sum"])
        raise KeyboardInterrupt


@pytest.mark.rule("28.8")
def test_scheduler_that_workers_do_not_know_of_is_refused(app, declare):
    declare()

    with pytest.raises(SystemExit, match="already send the tasks of beat_schedule"):
        Service(app, scheduler_cls=Once).start()


@pytest.mark.parametrize("reason", ["setting", "django_celery_beat"])
def test_project_that_keeps_beat_gets_each_tick_from_beat_only(app, declare, monkeypatch, reason):
    declare()
    if reason == "setting":
        app.conf.beat_scheduler = "celery.beat:PersistentScheduler"
    else:
        is_installed = apps.is_installed
        monkeypatch.setattr(apps, "is_installed", lambda name: name == reason or is_installed(name))

    Service(app, scheduler_cls=Once).start()

    assert all_schedules() == {}
    assert len(drain()) == 1


@pytest.mark.parametrize(
    ("when", "text"),
    [
        (crontab(), "cron * * * * * (UTC)"),
        (crontab("*/15", "9-17", "mon-fri"), "cron 0-45/15 9-17 * * 1-5 (UTC)"),
        (crontab(0, 0, "fri", 13), "cron 0 0 13 * * (UTC) if the day of the week is 5"),
    ],
)
def test_crontab_is_shown_as_a_cron_expression(declare, when, text):
    declare(schedule=when)

    assert all_schedules()["sum"].ticks.text == text


def random_field(chance, low, high, names=()):
    def value():
        number = chance.randint(low, high)
        return names[number - low] if names and chance.random() < 0.5 else number

    step, some = chance.randint(1, 7), chance.sample(range(low, high + 1), 3)
    texts = [f"*/{step}", f"{value()}-{value()}", f"{value()}-{value()}/{step}"]
    return chance.choice(["*", "*", *texts, f"{value()},{texts[0]}", value(), some, set(some)])


@pytest.mark.sample
@pytest.mark.sqlite_only("the database plays no part")
@pytest.mark.parametrize("cases", [100, pytest.param(3_000, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize("zone", ["UTC", "Asia/Kolkata", "America/Lima"])
def test_crontab_ticks_when_celery_would(app, declare, zone, cases):
    app.conf.timezone = zone
    vars(app).pop("timezone", None)
    chance, days = random.Random(zone), ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
    for _ in range(cases):
        limits = [(0, 59), (0, 23), (0, 6, days), (1, 28), (1, 12)]
        fields = [random_field(chance, *limit) for limit in limits]
        declare(schedule=crontab(*fields))
        ticks = all_schedules()["sum"].ticks
        at = datetime(2030, 1, 1, tzinfo=app.timezone) + timedelta(seconds=chance.randrange(10**8))
        for _ in range(3):
            own = crontab(*fields, nowfun=lambda at=at: at, app=app)
            expected = at + own.remaining_estimate(at)

            assert timing.moment(ticks.after(timing.epoch_ms(at))) == expected, (fields, at)
            at = expected


@pytest.mark.sample
@pytest.mark.parametrize(
    ("settings", "zone"),
    [
        ({"CELERY_TIMEZONE": "Asia/Tokyo", "TIME_ZONE": "Europe/Rome"}, "Asia/Tokyo"),
        ({"TIME_ZONE": "Europe/Rome"}, "Europe/Rome"),
        ({"TIME_ZONE": "Europe/Rome", "CELERY_ENABLE_UTC": False}, "Europe/Rome"),
    ],
)
def test_crontab_has_the_time_zone_of_the_app(app, settings, zone):
    with Celery(broker="mqlite://", config_source=settings, namespace="CELERY") as fresh:
        fresh.add_periodic_task(crontab(), fresh.signature("add"), name="sum")

        assert all_schedules()["sum"].ticks.timezone == zone


def test_hour_that_the_clock_repeats_has_one_tick(app, declare):
    app.conf.timezone = "Europe/Berlin"
    vars(app).pop("timezone", None)
    declare(schedule=crontab(30, "*/2"))
    start = timing.epoch_ms(datetime(2030, 10, 27, tzinfo=UTC))

    ticks = all_schedules()["sum"].ticks.last(after=start, until=start + 7_200_000, limit=9)

    assert ticks == [start + 1_800_000]


@pytest.mark.django_db(transaction=True)
@pytest.mark.postgresql_only("needs a server")
def test_celery_beat_replaces_a_connection_that_the_server_has_closed(app, declare):
    declare()
    app.conf.beat_scheduler = "celery.beat:PersistentScheduler"
    with another_connection() as other:
        pid = connection.connection.info.backend_pid
        other.execute("SELECT pg_terminate_backend(%s, 30000)", [pid])

    Service(app, scheduler_cls=Once).start()

    assert Message.objects.get().subject == "add"
