"""An idle worker wakes up at a notice of its threads or when a commit sends a notification."""

import errno
import select
from contextlib import closing
from pathlib import Path

import pytest
from django.db import connections, transaction

from django_mqlite import enqueue
from django_mqlite.models import Queue
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.transactions.notifier import sqlite as notifier_module
from django_mqlite.transactions.notifier.postgresql import CHANNEL
from django_mqlite.transactions.notifier.sqlite import FAST_POLL, SLOW_POLL, notifier_path
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.utils.platforms import system
from tests.settings import ENGINE
from tests.support.operations import claim_one, enqueue_and_claim
from tests.support.systems import has_notifier
from tests.support.transactions import another_connection
from tests.support.waiting import HOUR, PATIENCE

pytestmark = pytest.mark.django_db(transaction=True)

about_the_file = pytest.mark.sqlite_only("the notifier is a file")


@pytest.fixture
def wakeup():
    with closing(Wakeup("default")) as wakeup:
        wakeup.wait(0)
        yield wakeup


# Notices


@pytest.mark.parametrize("count", [1, 3, 100_000])
def test_notices_end_the_next_wait_as_one(wakeup, count):
    for _ in range(2):
        for _ in range(count):
            wakeup.notify()

        assert select.select([wakeup._reader], [], [], PATIENCE)[0]
        wakeup.wait(HOUR)

        assert select.select([wakeup._reader], [], [], 0)[0] == []


def test_notices_before_a_wait_are_sent_once(wakeup):
    for _ in range(3):
        wakeup.notify()

    assert wakeup._reader.recv(10) == b"!"


def test_notice_after_the_end_is_ignored():
    wakeup = Wakeup("default")
    wakeup.close()

    wakeup.notify()


# The notifier


def enqueue_twice_in_transaction():
    with transaction.atomic():
        enqueue("jobs", None)
        enqueue("jobs", None)


def roll_back():
    with transaction.atomic():
        enqueue("jobs", None)
        transaction.set_rollback(True)


def roll_back_savepoint():
    with transaction.atomic(), transaction.atomic():
        enqueue("jobs", None)
        transaction.set_rollback(True)  # that of the inner block


NOTIFIES = {
    "enqueue": (lambda message: enqueue("jobs", None), True),
    "enqueue in a transaction": (lambda message: enqueue_twice_in_transaction(), True),
    "rollback": (lambda message: roll_back(), False),
    "rollback to a savepoint": (lambda message: roll_back_savepoint(), False),
    "read": (lambda message: claimable("default"), False),
    "claim": (lambda message: claim_one("jobs"), False),
    "complete": (lambda message: message.complete(), False),
    "abandon": (lambda message: message.abandon(delay=0), True),
    "configure": (lambda message: Queue.objects.configure("jobs", max_in_flight=9), True),
    "configure the same": (lambda message: Queue.objects.configure("jobs", rate=None), False),
    "resume": (lambda message: Queue.objects.get(name="jobs").resume(), True),
}


def was_notified(wakeup: Wakeup) -> bool:
    """Return whether a notification has arrived since the last call."""
    if ENGINE == "postgresql":
        return bool(notifications_so_far(wakeup))
    is_readable = bool(select.select([wakeup._notifier], [], [], 0)[0])
    wakeup.wait(0)
    return is_readable


def notifications_so_far(wakeup: Wakeup) -> list[bytes]:
    """Read up to a notification that is sent now: they arrive in the order of their commits."""
    with another_connection() as other:
        other.execute(f"NOTIFY {CHANNEL}, 'last'")
    driver, payloads = wakeup._notifier._connection.pgconn, []
    while b"last" not in payloads:
        assert select.select([wakeup._notifier], [], [], PATIENCE)[0]
        driver.consume_input()
        payloads += [notification.extra for notification in iter(driver.notifies, None)]
    return payloads[:-1]


def drain_notifications(wakeup: Wakeup) -> None:
    while was_notified(wakeup):
        pass


@has_notifier
@pytest.mark.parametrize("name", NOTIFIES)
def test_commit_notifies_if_a_message_may_be_claimable(queue, wakeup, name):
    commit, notifies = NOTIFIES[name]
    message = enqueue_and_claim("jobs")
    enqueue("jobs", None)
    if name == "resume":
        queue.pause()
    drain_notifications(wakeup)

    commit(message)

    assert was_notified(wakeup) == notifies


@has_notifier
@pytest.mark.rule("17.8")
@pytest.mark.parametrize("settle", ["complete", "defer"])
def test_settle_in_a_queue_with_max_in_flight_notifies(make_queue, wakeup, settle):
    make_queue("jobs", max_in_flight=1)
    message = enqueue_and_claim("jobs")
    drain_notifications(wakeup)

    getattr(message, settle)()

    assert was_notified(wakeup)


@has_notifier
def test_notification_is_sent_after_the_commit(queue, wakeup):
    drain_notifications(wakeup)

    with transaction.atomic():
        enqueue("jobs", None)
        assert not was_notified(wakeup)


@has_notifier
def test_messages_of_a_transaction_share_one_notification(queue, wakeup):
    with transaction.atomic():
        with transaction.atomic():
            enqueue("jobs", None)
            transaction.set_rollback(True)
        enqueue("jobs", None)
        enqueue("jobs", None)
        hooks = len(connections["default"].run_on_commit)

    assert (hooks, was_notified(wakeup)) == (1, True)


def refuse_watch(path):
    raise OSError(errno.EMFILE, "too many watches")


@about_the_file
@pytest.mark.parametrize("name", [None, "nowhere/db.sqlite3"], ids=["no watch", "no directory"])
def test_worker_without_a_notifier_polls_more_often(monkeypatch, tmp_path, name):
    if name is None:
        monkeypatch.setattr(system, "watch_files", refuse_watch)
    else:
        settings = connections["default"].settings_dict
        monkeypatch.setitem(settings, "NAME", str(tmp_path / name))

    with closing(Wakeup("default")) as wakeup:
        assert wakeup.poll_interval == FAST_POLL < SLOW_POLL


@about_the_file
@pytest.mark.parametrize("name", ["", ":memory:", "file::memory:?cache=shared"])
def test_database_without_a_file_has_no_notifier(name, monkeypatch):
    monkeypatch.setitem(connections["default"].settings_dict, "NAME", name)

    assert notifier_path(connections["default"]) is None
    notifier_module.notify(connections["default"])
    with closing(Wakeup("default")) as wakeup:
        assert wakeup.poll_interval == FAST_POLL


@about_the_file
def test_notify_without_a_notifier_creates_no_file(monkeypatch, tmp_path):
    monkeypatch.setitem(connections["default"].settings_dict, "NAME", tmp_path / "db.sqlite3")

    notifier_module.notify(connections["default"])

    assert notifier_path(connections["default"]) == Path(f"{tmp_path}/db.sqlite3-doorbell")
    assert list(tmp_path.iterdir()) == []


@about_the_file
@has_notifier
def test_worker_whose_notifier_is_deleted_polls_slowly(queue, wakeup):
    notifier_path(connections["default"]).unlink()
    wakeup.wait(0)

    enqueue("jobs", None)

    assert not was_notified(wakeup)
    assert wakeup.poll_interval == SLOW_POLL
