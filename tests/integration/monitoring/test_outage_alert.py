"""A database that takes no writes causes one mail, however many workers run or restart."""

import logging
import threading
from contextlib import closing, contextmanager
from unittest.mock import patch

import pytest
from django.db import OperationalError, connection
from django.test import RequestFactory

from django_mqlite.http import health as view
from django_mqlite.monitoring.alerts import Alerts, announcer, outage
from django_mqlite.monitoring.alerts.outage import OutageAlert
from django_mqlite.signals import problem_began
from django_mqlite.worker.claiming import startup
from tests.integration.monitoring.test_alert_mail import inbox  # noqa: F401
from tests.integration.monitoring.test_production import open_shop  # noqa: F401
from tests.support.systems import posix_only
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import ALIAS, IS_POSTGRESQL

# ruff: noqa: F811 - the imported fixtures

pytestmark = pytest.mark.rule("29.6")

FULL = OperationalError("database or disk is full")


@pytest.fixture
def places(tmp_path, monkeypatch):
    """The temporary directories of the machine."""
    places = [tmp_path / "memory", tmp_path / "disk"]
    for place in places:
        place.mkdir()
    monkeypatch.setattr(outage, "temporary_directories", lambda: places)
    return places


@pytest.fixture
def fail(places, admins, clock):
    """Return a function that lets a worker fail after each pause; by default, at its start."""

    def fail(*pauses, worker=None):
        for seconds in pauses:
            clock.advance(seconds)
            with closing(worker or OutageAlert("default")) as alert:
                (alert.record_failure if worker else alert.record_failed_start)(FULL)

    return fail


def recover():
    with closing(OutageAlert("default")) as alert:
        alert.record_success()


@pytest.mark.parametrize("max_age", [60, 600])
def test_restart_loop_is_mailed_once_after_a_minute(fail, mailoutbox, caplog, settings, max_age):
    settings.MQLITE = {"HEALTH_MAX_AGE": max_age}
    caplog.set_level(logging.INFO)
    fail(0, 59)
    assert mailoutbox == []

    fail(1)
    (mail,) = mailoutbox
    fail(2, *[300] * 11)
    recover()
    recover()

    assert mailoutbox == [mail]
    assert mail.subject == "[Django] ERROR: problem database_fails has begun"
    assert "disk is full.\nThe disk is full; free some disk space." in mail.body
    assert [line.levelname for line in caplog.records] == ["ERROR", "INFO"]


@pytest.mark.parametrize("between", ["a recovery", "a long pause", "a clock change"])
def test_separate_short_outages_are_not_mailed(fail, mailoutbox, between):
    fail(0, 50)
    if between == "a recovery":
        recover()

    fail({"a recovery": 20, "a long pause": 601, "a clock change": -7_200}[between], 50)

    assert mailoutbox == []
    fail(10)
    assert len(mailoutbox) == 1


def test_failure_of_a_stopped_worker_does_not_count_for_a_healthy_one(fail, mailoutbox, clock):
    healthy = OutageAlert("default")
    healthy.record_success()
    fail(0)
    clock.advance(100)
    healthy.record_success()

    fail(1, worker=healthy)

    assert mailoutbox == []


def test_errors_before_and_after_a_reboot_are_not_mailed(fail, mailoutbox):
    with closing(Alerts("default", "w1")) as stopping:
        stopping.database_failed(FULL, seconds=5)

    fail(90, 2, 2)

    assert mailoutbox == []


def test_units_with_private_directories_announce_the_end_once(fail, places, tmp_path, caplog):
    caplog.set_level(logging.INFO)
    fail(0, 60)

    for private in (tmp_path, places[1]):
        places[1] = private
        recover()

    assert caplog.text.count("has ended") == 1


def test_lack_of_threads_only_delays_the_mail(fail, mailoutbox):
    with patch.object(threading.Thread, "start", side_effect=RuntimeError):
        fail(0, 60)

    fail(120)

    assert len(mailoutbox) == 1


def test_outage_that_returns_is_mailed_after_an_hour(fail, mailoutbox):
    fail(0, 60)
    recover()

    fail(*[300] * 11)
    assert len(mailoutbox) == 1
    fail(300, 300)

    assert [mail.subject.split()[-1] for mail in mailoutbox] == ["begun", "continues"]


def test_one_failed_start_after_the_hour_is_not_mailed(fail, mailoutbox):
    fail(0, 60)
    recover()

    fail(3_700)

    assert len(mailoutbox) == 1


def test_failed_start_does_not_delay_the_alert_of_a_running_worker(fail, mailoutbox):
    running = OutageAlert("default")
    fail(0, worker=running)
    fail(30)

    fail(30, worker=running)

    assert len(mailoutbox) == 1


def test_long_outage_is_mailed_again_each_hour(fail, mailoutbox):
    fail(0, 60, *[300] * 23)

    assert [mail.subject.split()[-1] for mail in mailoutbox] == ["begun", "continues"]


def test_outage_within_the_hour_is_announced_once_without_a_mail(fail, mailoutbox, caplog):
    fail(0, 60)
    recover()
    caplog.clear()

    fail(0, 60, 60)
    fail(0, 60, worker=OutageAlert("default"))

    assert len(mailoutbox) == 1
    assert [line.levelname for line in caplog.records] == ["WARNING"]


def test_refused_mail_is_repeated_by_the_next_start(fail, inbox):
    inbox.refusals = 3

    fail(0, 60, 2, 2)
    assert (inbox.refusals, inbox) == (1, [])
    fail(15, 30, 300)

    assert len(inbox) == 1


@pytest.mark.parametrize("kept", [0, 1])
def test_either_directory_is_enough(fail, places, mailoutbox, kept):
    fail(0)

    places[1 - kept] /= "gone"
    fail(60, 200, 200)

    assert len(mailoutbox) == 1


def test_without_files_each_process_mails_once(fail, places, mailoutbox):
    places.clear()

    fail(0, 60, 200, worker=OutageAlert("default"))
    assert len(mailoutbox) == 1
    fail(200)

    assert len(mailoutbox) == 2


def test_temporary_directory_in_memory_does_not_drop_the_mail(fail, places, mailoutbox):
    places[1] = places[0]  # TMPDIR=/dev/shm

    fail(0, 60, 200)

    assert len(mailoutbox) == 1


@posix_only
@pytest.mark.parametrize("kind", ["link", "other user"])
def test_foreign_file_is_neither_read_nor_written(places, tmp_path, monkeypatch, kind):
    stamp, target = outage.TimeStamp("default", "due"), tmp_path / "target"
    path = places.pop() / stamp.name
    places[0] = path.parent
    target.touch()
    if kind == "link":
        path.symlink_to(target)
    else:
        path.hardlink_to(target)
        monkeypatch.setattr(outage.system, "user_id", lambda: 54_321)

    assert (stamp.read(), stamp.write(7_000)) == (0, False)
    assert target.stat().st_mtime != 7


def test_receiver_that_waits_for_the_database_does_not_delay_the_mail(
    admins, mailoutbox, monkeypatch
):
    def receive(**facts):
        is_back.wait(2 * PATIENCE)

    is_back = threading.Event()
    monkeypatch.setattr(announcer, "REPORT_TIMEOUT", 0.01)
    problem_began.connect(receive)

    with closing(OutageAlert("default")) as alert:
        alert.record_failure(FULL, seconds=60)
        wait_until(lambda: mailoutbox, "the mail")
        is_back.set()

    problem_began.disconnect(receive)
    assert len(mailoutbox) == 1


@pytest.mark.django_db
def test_check_that_keeps_failing_is_mailed_although_heartbeats_work(admins, clock, mailoutbox):
    def refuse(*arguments):
        raise FULL

    with closing(Alerts("default", "w1")) as alerts, connection.execute_wrapper(refuse):
        for _ in range(5):
            alerts.poll()
            alerts.database_worked()
            clock.advance(15)

    assert len(mailoutbox) == 1


# Real workers


@contextmanager
def without_writes(database):
    """Hold SQLite's write lock, or make the PostgreSQL database read-only."""
    if not IS_POSTGRESQL:
        with database.locked():
            yield
        return
    setting = f'ALTER DATABASE "{database.name}" SET default_transaction_read_only'
    with database.other_program() as other:
        other.execute(f"{setting} = on")
        database.close()
        other.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = current_database() AND pid <> pg_backend_pid()"
        )
        yield
        other.execute(f"{setting} = off")
    database.close()


@pytest.fixture
def shop(open_shop):
    shop = open_shop(max_age=3)
    shop.mail_server.start()
    shop.environment["MQLITE_TEST_TIMEOUT"] = "0.5"
    return shop


def outage_mails(shop):
    return [mail for mail in shop.inbox.to("ops@example.com") if "database_fails" in mail]


def test_workers_and_restarts_send_one_mail_despite_refusals(shop, settings, monkeypatch):
    def status():
        monkeypatch.setattr(view, "verdict", view.Verdict())
        return view.health(RequestFactory().get("/")).status_code

    settings.MQLITE = {"HEALTH_MAX_AGE": 3}
    monkeypatch.setattr(view, "queue_alias", lambda: ALIAS)
    for _ in range(3):
        shop.start("--no-reaper")  # they are idle, so only their heartbeats fail
    shop.inbox.refusals = 2

    with without_writes(shop.database):
        (mail,) = wait_until(lambda: outage_mails(shop), "the alert")
        assert "cannot be used" in shop.manage("runworker", code=1)
        assert status() == 503
        assert shop.health(code=1)[0]["code"] == "database_fails"
        assert shop.logged("available again") == []

    wait_until(lambda: "database_fails" in shop.signals("ended"), "the end of the alert")
    wait_until(lambda: status() == 200, "the recovery")
    assert ("read-only" if IS_POSTGRESQL else "database is locked") in mail.replace("=\r\n", "")
    assert outage_mails(shop) == [mail]
    assert shop.signals("began").count("database_fails") == 1
    assert len(shop.logged("ERROR.*database_fails has begun")) == 1


def test_workers_that_never_start_send_one_mail(shop):
    shop.environment["SHOP_MAX_AGE"] = "1"

    def start():
        shop.manage("runworker", code=1)
        return outage_mails(shop)

    with without_writes(shop.database):
        assert start() == []
        wait_until(start, "the alert")

        assert len(start()) == 1


@pytest.mark.postgresql_only("on SQLite, the start fails")
def test_start_that_waits_for_a_locked_table_is_mailed(
    database, admins, places, clock, monkeypatch, mailoutbox
):
    def unlock_after_the_mail(record):
        clock.advance(60)
        if mailoutbox:
            other.execute("ROLLBACK")

    monkeypatch.setattr(startup, "missing_app_table", lambda connection: None)  # no workflows
    monkeypatch.setattr(startup, "missing_app_routine", lambda connection: None)
    monkeypatch.setattr(startup, "LOCK_TIMEOUT", 0.05)
    monkeypatch.setattr(startup.logger.logger, "filters", [unlock_after_the_mail])
    with database.other_program() as other:
        other.execute("SET idle_in_transaction_session_timeout = '20s'")
        other.execute("BEGIN; LOCK TABLE mqlite_messages")

        startup.check_writable(ALIAS, with_alert=True)

    (mail,) = mailoutbox
    assert "lock timeout" in mail.body
