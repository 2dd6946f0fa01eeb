"""Other result backends: an external one, one in the queue's database, and none."""

import json
import logging

import pytest
from celery import chord, states
from celery.backends.base import KeyValueStoreBackend
from celery.backends.cache import CacheBackend
from celery.exceptions import ChordError, TaskRevokedError
from django.contrib.sessions.models import Session
from django.db import connection
from django.utils import timezone
from kombu.exceptions import EncodeError

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.transactions import in_callers_transaction


class External(CacheBackend):
    """Celery's backend `cache+memory://`, with a server that can be down."""

    outages = 0

    def __init__(self, app):
        super().__init__(app, backend="memory")
        self.in_transaction = set()

    def connect(self, *_):
        self.in_transaction.add(in_callers_transaction(connection.alias))
        if self.outages:
            self.outages -= 1
            raise ConnectionError("the server is down")

    on_task_call = connect  # Redis subscribes to the result

    def set(self, key, value):
        self.connect()
        super().set(key, value)


class InDatabase(KeyValueStoreBackend):
    """A backend that keeps results and chord counts in a model, like django-celery-results."""

    TaskModel = Session
    implements_incr = True

    def get(self, key):
        row = Session.objects.filter(pk=key[-40:].decode()).first()
        return row and row.session_data

    def set(self, key, value):
        values = {"session_data": value, "expire_date": timezone.now()}
        Session.objects.update_or_create(pk=key[-40:].decode(), defaults=values)

    def incr(self, key):
        self.set(key, count := json.loads(self.get(key) or "0") + 1)
        return count

    def delete(self, key):
        Session.objects.filter(pk=key[-40:].decode()).delete()

    def mget(self, keys):
        return list(map(self.get, keys))

    def apply_chord(self, header_result_args, body, **options):
        self._apply_chord_incr(header_result_args, body, **options)


def use(app, kind):
    app._backend = kind(app)
    return app.backend


@pytest.fixture
def external(app):
    return use(app, External)


@pytest.fixture
def in_database(app):
    return use(app, InDatabase)


@pytest.fixture(params=[External, InDatabase])
def backend(app, request):
    return use(app, request.param)


@pytest.fixture
def evicted(task):
    """A task whose lease is taken from it while it runs."""

    @task(bind=True)
    def evicted(self):
        self.AsyncResult(self.request.id).revoke(terminate=True)

    return evicted


def test_backend_stores_the_results_of_chains_and_chords(backend, add, total, fail):
    result = (add.s(1, 1) | chord([add.s(1), add.s(2)], total.s()) | add.s(1)).delay()
    failure = fail.delay()

    drain()

    assert (result.state, result.result) == (states.SUCCESS, 8)
    assert (failure.state, type(failure.result)) == (states.FAILURE, KeyError)


def test_result_that_is_not_json_fails_its_task(backend, task, add):
    @task
    def odd():
        return object()

    result = odd.apply_async(link=add.si(1, 1))

    assert len(drain()) == 1
    assert (result.state, type(result.result)) == (states.FAILURE, EncodeError)


def test_errback_of_a_failed_chord_runs_outside_transactions(backend, task, add, total, fail):
    calls = []

    @task
    def errback(request, error, traceback):
        calls.append((type(error), in_callers_transaction(connection.alias)))

    result = chord([add.s(1, 1), fail.s()], total.s().on_error(errback.s())).delay()
    drain()

    assert result.state == states.FAILURE
    assert calls == [(ChordError, False)]


def test_discarded_member_fails_its_chord(backend, add, total):
    result = chord([add.s(1, 1), add.s(2, 2)], total.s()).delay()
    member = result.parent.results[0]

    member.revoke()
    drain()

    assert (member.state, type(member.result)) == (states.REVOKED, TaskRevokedError)
    assert result.state == states.FAILURE


def test_revoked_body_of_a_chord_does_not_run(backend, add, total):
    result = chord([add.s(1, 1), add.s(2, 2)], total.s()).delay()

    result.revoke()
    drain()

    assert result.state == states.REVOKED


def test_redriven_member_is_counted_once(backend, app, task, add, total, clock):
    app.conf.result_chord_join_timeout = 0.01
    errors = [KeyError("once")]

    @task
    def flaky():
        if errors:
            raise errors.pop()
        return 1

    result = chord([flaky.s(), add.s(2, 2).set(countdown=60)], total.s()).delay()
    drain()
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()
    assert result.state == states.PENDING
    clock.advance(61)
    drain()

    assert (result.state, result.result) == (states.SUCCESS, 5)


def test_run_that_lost_its_lease_stores_no_success(backend, evicted):
    result = evicted.delay()

    drain()

    assert result.state == states.REVOKED


@pytest.mark.rule("28.10")
def test_external_backend_is_never_called_in_a_transaction(external, task, add, total, fail):
    @task(bind=True)
    def flaky(self):
        if not self.request.retries:
            raise self.retry()

    chord([add.s(1, 1), add.s(2, 2)], total.s()).delay()
    fail.delay()
    flaky.delay()
    add.delay(1, 1).revoke()
    drain()

    assert external.in_transaction == {False}


@pytest.mark.rule("28.10")
def test_chain_continues_while_the_external_backend_is_down(external, add, caplog):
    result = (add.s(1, 1) | add.s(1)).delay()
    external.outages = 1

    drain()

    assert (result.parent.state, result.result) == (states.PENDING, 3)
    assert not DeadLetter.objects.exists()
    (error,) = (record for record in caplog.records if record.levelno >= logging.ERROR)
    assert "the result backend has not stored" in error.getMessage()


def test_chord_fails_once_the_external_backend_is_back(external, add, total):
    result = chord([add.s(1, 1)], total.s()).delay()
    external.outages = 3

    drain()

    assert result.state == states.FAILURE
    assert "the server is down" in str(DeadLetter.objects.get().errors)


def test_member_with_acks_late_waits_for_the_external_backend(external, add, total):
    add.acks_late = True
    result = chord([add.s(1, 1)], total.s()).delay()
    external.outages = 2

    drain()

    assert (result.state, result.result) == (states.SUCCESS, 2)


@pytest.fixture
def no_backend(app):
    app.backend_cls = None
    app.conf.result_backend = None
    app._local.backend = app._backend_cache = None
    assert app.backend.as_uri() == "disabled://"


def test_chains_and_errbacks_need_no_result_backend(no_backend, task, add, fail):
    calls = []

    @task
    def note(value):
        calls.append(value)

    (add.s(1, 1) | note.s()).delay()
    drain()
    failure = fail.apply_async(link_error=note.s())
    add.delay(1, 1).revoke()
    drain()

    assert calls == [2, failure.id]
    reasons = Message.objects.order_by("pk").values_list("dead_letter_reason", flat=True)
    assert list(reasons) == ["TaskFailed", "Discarded"]


def test_chord_without_a_result_backend_is_refused(no_backend, add, total):
    with pytest.raises(NotImplementedError, match="requires a result backend"):
        chord([add.s(1, 1), add.s(2, 2)], total.s()).delay()

    assert not Message.objects.exists()
