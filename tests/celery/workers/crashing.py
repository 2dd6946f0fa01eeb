"""Tasks for the tests of crashes, and a switch that kills the worker at an exact point."""

import os
import signal
from threading import Event

from django_mqlite.celery import runs
from django_mqlite.celery.results import sweep
from django_mqlite.queue.delivery.under_lease import settle_in_transaction
from django_mqlite.store.settle.continuations import Continuation
from django_mqlite.transactions import write_transaction
from django_mqlite.worker.claiming import pending_settles
from tests.support.waiting import wait_until

from .project import add, file, note, task

KILL_AT = "MQLITE_TEST_CELERY_KILL_AT"
"""A point, a colon and a message's subject. The worker dies there once for each message."""


def reach(point, subject, id):
    if os.environ.get(KILL_AT) == f"{point}:{subject}" and not file(f"killed-{id}").exists():
        file(f"killed-{id}").touch()
        os.kill(os.getpid(), signal.SIGKILL)


def _step(self, kind):
    note(f"{kind} {self.request.retries}")
    reach("body", self.name, self.request.id)
    if kind == "retry" and not self.request.retries:
        raise self.retry(countdown=0)
    if kind == "replace":
        return self.replace(add.s(0, 1))
    if kind == "exit" and not self.request.delivery_info["redelivered"]:
        raise SystemExit(3)
    if kind == "stuck":
        file(f"started-{self.request.id}").touch()
        Event().wait()  # no exception can interrupt it
    if kind == "wait" and not self.request.delivery_info["redelivered"]:
        file(f"started-{self.request.id}").touch()
        wait_until(file("go-on").exists, "the test to go on")
    return 1


@task(bind=True)
def once(self, kind):
    return _step(self, kind)


@task(bind=True, acks_late=True)
def again(self, kind):
    return _step(self, kind)


@task(bind=True, acks_late=True)
def count(self, value, label):
    note(label)
    if not self.request.retries and label.endswith("0"):
        raise self.retry(countdown=0)
    return value + 1


def _commit_with_points(settlement, write, commit=runs.commit):
    def at(point):
        reach(point, settlement.message.subject, settlement.message.correlation_id)

    write = write or (lambda now: settle_in_transaction(settlement, now=now))
    at("before commit")
    commit(settlement, lambda now: (write(now), at("inside commit")))
    at("after commit")


def _settle_with_points(using, settlements, *args, call=pending_settles.settle_and_claim, **kw):
    """Claim nothing with a continuation, so that the kill hits only the task under test."""
    messages = [s.message for s in settlements if isinstance(s.outcome, Continuation)]
    if not messages:
        return call(using, settlements, *args, **kw)

    def at(point):
        for message in messages:
            reach(point, message.subject, message.correlation_id)

    at("before commit")
    with write_transaction(using):
        result = call(using, settlements, [], **kw)
        at("inside commit")
    at("after commit")
    return result


def _pass_on_with_point(*args, pass_on=sweep._pass_on):
    is_taken = pass_on(*args)
    reach("inside commit", "sweep", "sweep")
    return is_taken


if KILL_AT in os.environ:
    runs.commit, sweep._pass_on = _commit_with_points, _pass_on_with_point
    pending_settles.settle_and_claim = _settle_with_points
