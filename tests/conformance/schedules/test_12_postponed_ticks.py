"""Rule 12.11: a tick that another transaction holds up is postponed, and nothing else is."""

import pytest
from django.db import connection, transaction
from django.tasks import task

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue, Schedule
from django_mqlite.schedules import dispatcher as dispatcher_module
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.task_backend import task_options
from django_mqlite.transactions import service_connection
from tests.support.engines import execute
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.postgresql_only("SQLite has one lock for all writers"),
    pytest.mark.rule("12.11"),
]


@task(queue_name="jobs")
@task_options(unique=True)
def report(): ...


def lock_queue():
    Queue.objects.select_for_update().get(name="other")


TICK_ID = "held@2026-01-01T00:01:00+00:00"
HOLDERS = {
    "group": ({"queue": "other", "group_id": "g"}, lambda: enqueue("other", None, group_id="g")),
    "unique key": ({"task": f"{__name__}.report"}, report.enqueue),
    "deduplication key": ({"queue": "once"}, lambda: enqueue("once", None, message_id=TICK_ID)),
    "queue": ({"queue": "other"}, lock_queue),
    "record": ({"queue": "other"}, lambda: Schedule.objects.pause("held")),
    "record of a failing tick": ({"queue": "missing"}, lambda: Schedule.objects.pause("held")),
}


@pytest.fixture
def start(settings, queue, make_queue, clock):
    """Start a dispatcher with the schedules "held" and "later", on the connection of a worker."""
    make_queue("other")
    make_queue("once", dedup_window=3_600)

    def start(**held):
        later = {"every": 60, "queue": "jobs"}
        settings.MQLITE = {"SCHEDULES": {"held": {"every": 60, **held}, "later": later}}
        dispatcher = Dispatcher.of_project("default")
        dispatcher.poll()
        return dispatcher

    with service_connection("default"):
        yield start


@pytest.fixture
def holder():
    caller = Caller()
    yield caller
    caller.roll_back()


def dispatched():
    return [message.properties["schedule"] for message in Message.objects.order_by("pk")]


@pytest.mark.parametrize("lock", HOLDERS)
def test_held_tick_is_postponed_and_others_are_dispatched(
    start, holder, clock, caplog, monkeypatch, lock
):
    monkeypatch.setattr(dispatcher_module, "POSTPONE_FOR", 0)
    options, hold = HOLDERS[lock]
    dispatcher = start(**options)
    holder.inside(hold)
    clock.advance(60)

    for _ in range(3):
        dispatcher.poll()
    assert dispatched() == ["later"]
    assert caplog.text.count("schedule held: a tick is postponed") == 1
    holder.roll_back()
    dispatcher.poll()

    is_failing = Schedule.objects.status("held").explanation.code == "failing"
    assert is_failing == (options.get("queue") == "missing")
    assert dispatched() == (["later"] if is_failing else ["later", "held"])


def test_held_tick_is_not_tried_again_at_once(start, holder, clock, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "POSTPONE_FOR", 3_600)
    dispatcher = start(queue="other")
    holder.inside(lock_queue)
    clock.advance(60)
    dispatcher.poll()
    holder.roll_back()

    assert dispatcher.poll() == 60

    assert dispatched() == ["later"]


def test_process_starts_while_a_changed_schedule_is_held(start, holder, clock):
    start(queue="other")
    holder.inside(lambda: Schedule.objects.run_now("held"))
    clock.advance(60)

    start(queue="other", every=30)

    assert dispatched() == ["later"]


def test_dispatch_in_a_transaction_leaves_its_lock_timeout(start):
    with transaction.atomic():
        start(queue="other")

        assert execute(connection, "SHOW lock_timeout") == [("0",)]
