"""The ends that Celery's tracer does not see, and redrives."""

import json
from contextlib import contextmanager

import pytest
from celery import chord, exceptions, signals
from celery.backends.cache import CacheBackend
from django.db import DatabaseError, connection

from django_mqlite.celery import envelope
from django_mqlite.celery.models import Record
from django_mqlite.celery.results.sweep import RETRY_MS, sweep
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from django_mqlite.worker.inline.worker import deliver
from tests.support.engines import execute
from tests.support.waiting import HOUR

pytestmark = pytest.mark.usefixtures("clock")


@pytest.fixture
def calls():
    return []


@pytest.fixture
def errback(task, calls):
    @task
    def errback(request, error, traceback, label=""):
        calls.append((label, type(error)))

    return errback


@pytest.fixture
def one(task, calls):
    @task
    def one(*args):
        calls.append("one")
        return 1

    return one


def message_of(subject):
    return Message.objects.filter(subject=subject).latest("pk")


def leftovers():
    sweep("default", limit=100)
    return list(Record.objects.exclude(kind="result").values_list("kind", "name"))


def set_body(message, body):
    execute(connection, "UPDATE mqlite_messages SET body = %s WHERE id = %s", [body, message.pk])


def claim(message):
    (claimed,) = Message.objects.claim(message.queue, lock_duration=60)
    assert claimed.pk == message.pk
    return claimed


def lose_lease(message, clock):
    claim(message)
    clock.advance(61)


def release(message, clock):
    assert Message.objects.release(message.pk, seen=claim(message).lease_fingerprint)


def reach_delivery_limit(message, clock):
    Queue.objects.create_queue(message.queue, max_attempts=1)
    lose_lease(message, clock)


def discard(message, clock):
    Message.objects.discard(message.pk)


def purge_before_the_sweep(message, clock):
    Message.objects.discard(message.pk)
    assert DeadLetter.objects.purge([message.pk]) == 1


def expire(message, clock, *, is_kept=False):
    Queue.objects.create_queue(message.queue, fail_on_expire=is_kept)
    clock.advance(HOUR + 1)


def expire_as_dead_letter(message, clock):
    expire(message, clock, is_kept=True)


def empty(message, clock):
    assert Message.objects.filter(queue=message.queue).exclude(state="completed").delete()[0] == 1


def delete_queue(message, clock):
    assert Queue.objects.delete_queue(message.queue, everything=True)


def delete_queue_while_running(message, clock):
    claim(message)
    delete_queue(message, clock)


def rename_task(message, clock):
    set_body(message, bytes(message.body).replace(b'"one"', b'"gone"'))


def break_arguments(message, clock):
    unknown = {"__type__": "unknown", "__value__": "secret"}
    set_body(message, json.dumps({**json.loads(bytes(message.body)), "args": [unknown]}).encode())


ENDS = {
    lose_lease: exceptions.WorkerLostError,
    release: exceptions.WorkerLostError,
    reach_delivery_limit: exceptions.WorkerLostError,
    rename_task: exceptions.NotRegistered,
    break_arguments: exceptions.InvalidTaskError,
    discard: exceptions.TaskRevokedError,
    purge_before_the_sweep: exceptions.TaskRevokedError,
    expire: exceptions.TaskRevokedError,
    expire_as_dead_letter: exceptions.TaskRevokedError,
    empty: exceptions.TaskRevokedError,
    delete_queue: exceptions.TaskRevokedError,
    delete_queue_while_running: exceptions.TaskRevokedError,
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.rule("28.5")
def test_end_reaches_result_links_chord_and_errbacks_once(  # noqa: PLR0913
    end, one, add, total, errback, calls, clock, caplog
):
    Queue.objects.create_queue("side")
    expires = {"expires": HOUR} if "expire" in end.__name__ else {}
    first = one.s().set(queue="side", **expires).on_error(errback.s(label="task"))
    result = chord([first | add.s(1), add.s(2, 2)], total.s().on_error(errback.s(label="chord")))()
    message = message_of("one")

    end(message, clock)
    drain(*Queue.objects.values_list("name", flat=True))

    error, link = ENDS[end], result.parent.results[0]
    assert type(one.AsyncResult(message.correlation_id).result) is error
    assert (type(link.result), type(result.result)) == (error, exceptions.ChordError)
    # As in Celery, the errbacks of a revoked task are not called.
    own = [] if error is exceptions.TaskRevokedError else [("task", error)]
    assert sorted(calls, key=str) == [("chord", exceptions.ChordError), *own]
    assert leftovers() == []
    assert "secret" not in caplog.text


def test_cancelled_task_is_revoked_and_a_worker_sends_the_signal(one, calls):
    def receiver(request, **_):
        calls.append(request.id)

    result = one.apply_async(countdown=60)
    signals.task_revoked.connect(receiver)
    try:
        assert Message.objects.cancel(message_of("one").pk)
        sweep("default", limit=10)
        assert (result.state, calls) == ("REVOKED", [])
        drain()
    finally:
        signals.task_revoked.disconnect(receiver)

    assert calls == [result.id]


def test_body_that_is_not_json_fails_the_result(one):
    result = one.delay()
    set_body(message_of("one"), b"\xff")

    drain()

    assert type(result.result) is exceptions.InvalidTaskError


def test_end_is_kept_until_its_report_has_a_queue(app, one, errback, calls, clock):
    Queue.objects.create_queue("side")
    one.apply_async(queue="side", link_error=errback.s())
    claim(message_of("one")).reject("WorkerLost")
    Queue.objects.delete_queue("side", everything=True)
    execute(connection, "DELETE FROM mqlite_queues WHERE name = 'celery'")

    assert [sweep("default", limit=10) for _ in range(2)] == [1, 0]
    Queue.objects.sync()
    clock.advance(RETRY_MS / 1000)
    drain()

    assert calls == [("", exceptions.WorkerLostError)]


def test_sweep_leaves_an_external_backend_to_a_worker(app, one, monkeypatch):
    one.backend = CacheBackend(app, backend="memory")
    result = one.delay()
    discard(message_of("one"), None)

    with monkeypatch.context() as down:
        down.setattr(one.backend, "get", None)
        assert sweep("default", limit=10) == 1
    assert result.state == "PENDING"
    drain()

    assert result.state == "REVOKED"


def test_sweep_keeps_an_end_after_a_database_error(app, one, monkeypatch):
    def fail(*args, **kwargs):
        raise DatabaseError

    result = one.delay()
    discard(message_of("one"), None)

    with monkeypatch.context() as broken:
        broken.setattr(app.backend, "store_result", fail)
        with pytest.raises(DatabaseError):
            sweep("default", limit=10)

    assert (sweep("default", limit=10), result.state) == (1, "REVOKED")


def test_sweep_reads_one_large_body_at_a_time(one, settings):
    settings.MQLITE = {"MAX_BODY_BYTES": 2 * 2**20}  # on libSQL, the default is 1 MiB
    results = [one.delay("x" * size) for size in (1, 2**20, 2**20, 2**20)]
    Message.objects.filter(queue="celery").delete()

    assert sweep("default", limit=10) <= 2
    drain()

    assert {result.state for result in results} == {"REVOKED"}


def deliver_members(count):
    for _ in range(count):
        deliver(*Message.objects.claim("celery"), {}, "default")


@pytest.mark.parametrize("end", [discard, empty])
def test_join_that_dies_fails_the_body_and_calls_its_errbacks(end, add, total, errback, calls):
    result = chord([add.s(1, 1), add.s(2, 2)], total.s().on_error(errback.s()))()
    deliver_members(2)

    end(Message.objects.get(reply_to=envelope.JOIN), None)
    drain()

    assert (type(result.result), calls) == (exceptions.ChordError, [("", exceptions.ChordError)])
    if end is empty:
        assert leftovers() == []


@pytest.mark.parametrize(("days", "expected"), [(29, "SUCCESS"), (31, "PENDING")])
def test_join_can_be_redriven_only_while_its_results_are_kept(days, expected, add, total, clock):
    result = chord([add.s(1, 1), add.s(2, 2)], total.s())()
    deliver_members(2)
    join = Message.objects.get(reply_to=envelope.JOIN)
    discard(join, clock)
    drain()
    clock.advance(days * 24 * HOUR)
    sweep("default", limit=10)

    assert DeadLetter.objects.redrive([join.pk]) == 1
    drain()

    assert result.state == expected
    assert leftovers() == []


def test_report_that_dies_is_not_reported(one, clock):
    one.delay()
    claim(message_of("one")).reject("WorkerLost")
    sweep("default", limit=10)

    discard(Message.objects.get(reply_to=envelope.REPORT), clock)

    assert (drain(), leftovers()) == ([], [])


def in_place(message):
    assert DeadLetter.objects.redrive([message.pk]) == 1


def into_another_queue(message):
    Queue.objects.create_queue("side")
    assert DeadLetter.objects.redrive([message.pk], into="side") == 1


def with_another_body(message):
    assert DeadLetter.objects.redrive_with(message.pk, json.loads(bytes(message.body)))


each_redrive = pytest.mark.parametrize("redrive", [in_place, into_another_queue, with_another_body])


@each_redrive
@pytest.mark.parametrize("is_swept", [False, True])
@pytest.mark.rule("28.6")
def test_member_redriven_before_the_chord_ends_counts_once(redrive, is_swept, one, add, total):
    result = chord([one.s(), add.s(2, 2).set(countdown=60)], total.s())()
    discard(message := message_of("one"), None)
    if is_swept:
        sweep("default", limit=10)

    redrive(message)
    sweep("default", limit=10)

    assert result.parent.results[0].state == "PENDING"
    drain(*Queue.objects.values_list("name", flat=True))
    assert result.state == "PENDING"
    Message.objects.run_now(message_of("add").pk)
    drain()
    assert (result.result, leftovers()) == (5, [])


@each_redrive
def test_member_redriven_after_the_chord_has_failed_leaves_no_rows(redrive, one, add, total):
    result = chord([one.s(), add.s(2, 2)], total.s())()
    discard(message := message_of("one"), None)
    drain()

    redrive(message)
    drain(*Queue.objects.values_list("name", flat=True))

    assert (result.parent.results[0].result, result.state) == (1, "FAILURE")
    assert leftovers() == []


def test_task_that_succeeds_after_a_redrive_before_the_sweep_is_not_reported(one, errback, calls):
    one.apply_async(link_error=errback.s())
    (message := claim(message_of("one"))).reject("WorkerLost")
    in_place(message)
    deliver_members(1)

    drain()

    assert calls == ["one"]


def test_lost_task_runs_after_a_redrive_and_its_chain_goes_on(one, add, clock):
    result = (one.s() | add.s(1)).delay()
    lose_lease(message := message_of("one"), clock)
    drain()
    assert result.state == "FAILURE"

    in_place(message)
    drain()

    assert add.AsyncResult(result.id).result == 2


class Refusing:
    """A middleware that fails the first deliveries."""

    left = 0

    @contextmanager
    def around_delivery(self, message):
        if Refusing.left:
            Refusing.left -= 1
            raise ConnectionError
        yield


@pytest.fixture
def refuse(settings, monkeypatch):
    settings.MQLITE = {**getattr(settings, "MQLITE", {}), "MIDDLEWARE": [f"{__name__}.Refusing"]}
    return lambda times: monkeypatch.setattr(Refusing, "left", times)


def test_task_that_middleware_kept_from_starting_is_not_lost(one, calls, refuse):
    refuse(2)
    result = one.delay()

    drain()

    assert (result.result, calls) == (1, ["one"])


def test_failure_of_middleware_does_not_hide_a_lost_lease(one, calls, refuse, clock):
    result = one.delay()
    lose_lease(message_of("one"), clock)
    refuse(1)

    drain()

    assert (type(result.result), calls) == (exceptions.WorkerLostError, [])


@pytest.mark.parametrize(
    ("acks_late", "runs", "state"), [(False, 1, "FAILURE"), (True, 2, "SUCCESS")]
)
def test_system_exit_repeats_only_a_task_with_acks_late(task, calls, acks_late, runs, state):
    @task(acks_late=acks_late)
    def leave():
        calls.append("run")
        if len(calls) == 1:
            raise SystemExit

    result = leave.delay()

    drain()

    assert (len(calls), result.state) == (runs, state)


def test_rejected_task_comes_back_as_redelivered(task, calls):
    @task(bind=True)
    def picky(self):
        calls.append(self.request.delivery_info["redelivered"])
        if len(calls) == 1:
            raise exceptions.Reject(requeue=True)

    picky.delay()

    drain()

    assert calls == [False, True]
