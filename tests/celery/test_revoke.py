"""revoke(), and the refusal of everything else that needs a broker or Celery's worker."""

from uuid import UUID

import pytest
from celery import Celery, chord, group
from celery.exceptions import ChordError, Reject, TaskRevokedError
from django.db import transaction

from django_mqlite.celery import NotSupported
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain


@pytest.fixture
def runs():
    return []


@pytest.fixture
def note(task, runs):
    @task(bind=True)
    def note(self, *, retry=False):
        runs.append(self.request.id)
        if retry and not self.request.retries:
            raise self.retry()

    return note


def redrive():
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])


@pytest.mark.parametrize("options", [{}, {"countdown": 600}, {"task_id": UUID(int=7)}])
def test_waiting_task_is_revoked_at_once(note, options, django_capture_on_commit_callbacks):
    result = note.apply_async(**options)

    with django_capture_on_commit_callbacks(execute=True):
        result.revoke()

    assert result.state == "REVOKED"
    assert DeadLetter.objects.get().dead_letter_reason == "Discarded"
    assert drain() == []


def test_rollback_undoes_a_revocation(note):
    result = note.delay()

    with transaction.atomic():
        result.revoke()
        transaction.set_rollback(True)
    drain()

    assert result.state == "SUCCESS"


def test_revoked_group_fails_its_chord(add, total):
    result = chord(group(add.s(n, n) for n in range(3)))(total.s())

    result.parent.revoke()
    drain()

    assert [member.state for member in result.parent] == ["REVOKED"] * 3
    assert isinstance(result.result, ChordError)


def test_revoked_link_ends_the_rest_of_its_chain(note, runs):
    result = (note.si() | note.si() | note.si()).delay()

    result.parent.revoke()
    drain()

    assert runs == [result.parent.parent.id]
    assert (result.parent.state, result.state) == ("REVOKED", "REVOKED")


def test_revoked_body_of_a_chord_never_runs(add, note, runs):
    result = chord([add.s(1, 1), add.s(2, 2)])(note.si())

    result.revoke()
    drain()

    assert (runs, result.state) == ([], "REVOKED")


@pytest.mark.parametrize(
    ("terminate", "states"), [(False, ["SUCCESS"] * 2), (True, ["REVOKED"] * 2)]
)
def test_only_terminate_affects_a_running_task(app, task, note, runs, terminate, states):
    @task(bind=True)
    def running(self):
        app.control.revoke(self.request.id, terminate=terminate)

    result = (running.s() | note.si()).delay()
    drain()

    assert [result.parent.state, result.state] == states
    assert len(runs) == (not terminate)


@pytest.mark.parametrize("ending", ["retry", "requeue"])
@pytest.mark.rule("28.7")
def test_task_revoked_while_running_does_not_run_again(app, task, runs, ending):
    @task(bind=True)
    def running(self):
        runs.append(self.request.id)
        if len(runs) == 1:
            app.control.revoke(self.request.id)
            raise self.retry() if ending == "retry" else Reject(requeue=True)

    result = running.delay()
    drain()

    assert (len(runs), result.state) == (1, "REVOKED")


def test_retry_of_a_revoked_task_skips_its_countdown(app, task):
    @task(bind=True)
    def running(self):
        app.control.revoke(self.request.id)
        raise self.retry(countdown=3600)

    result = running.delay()
    drain(retries=False)

    assert result.state == "REVOKED"


def test_finished_tasks_keep_their_results(add, fail):
    results = [add.delay(1, 2), fail.delay()]
    drain()

    for result in results:
        result.revoke(terminate=True)
    drain()

    assert [result.state for result in results] == ["SUCCESS", "FAILURE"]


def test_task_revoked_before_its_call_never_runs(note, runs):
    call = note.s()
    result = call.freeze()

    result.revoke()
    assert result.state == "PENDING"
    call.delay()
    drain()

    assert runs == []
    with pytest.raises(TaskRevokedError):
        result.get()


def test_revoked_id_can_be_reused_after_three_hours(app, note, runs, clock):
    app.control.revoke("nightly")

    clock.advance(3 * 3600 + 1)
    note.apply_async(kwargs={"retry": True}, task_id="nightly")
    drain()

    assert runs == ["nightly"] * 2


def test_revoked_link_stays_revoked_for_longer(note, runs, clock):
    result = (note.si().set(countdown=86_400) | note.si()).delay()

    result.revoke()
    clock.advance(86_400)
    drain()

    assert (runs, result.state) == ([result.parent.id], "REVOKED")


@pytest.mark.parametrize("is_link", [False, True])
def test_redrive_runs_a_task_that_was_revoked_twice(add, note, runs, is_link):
    call = note.si(retry=True)
    result = (add.s(1, 1) | call if is_link else call).delay()
    for _ in range(2):
        result.revoke()
        drain()

    redrive()
    drain()

    assert (len(runs), result.state) == (2, "SUCCESS")


def test_edit_runs_a_task_that_was_revoked(add):
    result = add.delay(1, 1)
    for _ in range(2):
        result.revoke()
        drain()
    letter = DeadLetter.objects.get()

    DeadLetter.objects.redrive_with(letter.pk, letter.data | {"args": [2, 2]})
    drain()

    assert add.AsyncResult(result.id).get() == 4


def test_edit_runs_a_task_that_failed_after_its_revocation(app, task):
    @task(bind=True)
    def divide(self, divisor):
        if not divisor:
            app.control.revoke(self.request.id)
        return 6 / divisor

    result = divide.delay(0)
    drain()
    letter = DeadLetter.objects.get()

    DeadLetter.objects.redrive_with(letter.pk, letter.data | {"args": [2]})
    drain()

    assert divide.AsyncResult(result.id).get() == 3


def test_redrive_runs_a_task_that_failed_after_its_revocation(app, task, runs):
    @task(bind=True)
    def running(self):
        runs.append(self.request.id)
        if len(runs) == 1:
            app.control.revoke(self.request.id)
            raise KeyError

    result = (running.si() | running.si()).delay()
    drain()

    redrive()
    drain()

    assert result.state == "SUCCESS"


def test_revoke_refuses_an_id_that_cannot_be_stored(app):
    with pytest.raises(ValueError, match="task_id must not contain NUL"):
        app.control.revoke("a\0b")


# Refusals


@pytest.mark.parametrize(
    ("command", "arguments"),
    [
        *((name, ()) for name in ("shutdown", "pool_grow", "pool_shrink", "pool_restart")),
        *((name, ("x",)) for name in ("add_consumer", "cancel_consumer", "time_limit")),
        ("broadcast", ("custom",)),
        ("rate_limit", ("add", "1/s")),
        ("autoscale", (2, 1)),
        ("election", ("id", "topic")),
        ("revoke_by_stamped_headers", ({"stamp": "x"},)),
        ("revoke", ("id", ["celery@host"])),
    ],
)
@pytest.mark.rule("28.9")
def test_remote_command_is_refused(app, command, arguments):
    with pytest.raises(NotSupported, match=f"'({command}|custom)' is not supported"):
        getattr(app.control, command)(*arguments)


def test_other_inspections_are_refused(app):
    for name in ("revoked", "conf", "report", "clock", "memdump"):
        with pytest.raises(NotSupported, match=f"'{name}' is not supported"):
            getattr(app.control.inspect(), name)()


def test_revoke_with_a_reply_takes_effect(add):
    add.delay(1, 2).revoke(wait=True)

    assert drain() == []


def test_events_can_be_sent_but_not_received(app, task):
    @task(bind=True)
    def announce(self):
        self.send_event("task-progress")

    result = announce.delay()
    drain()

    assert (result.state, app.control.enable_events()) == ("SUCCESS", None)
    with app.connection() as connection, pytest.raises(NotSupported, match="cannot consume"):
        app.events.Receiver(connection).capture(limit=1, wakeup=False)


def test_sent_event_does_not_fail_the_call(app, add):
    app.conf.task_send_sent_event = True

    add.delay(1, 2)

    assert len(drain()) == 1


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ({"task_routes": {"add": {"serializer": "pickle"}}}, "accept_content"),
        ({"task_protocol": 1}, "CELERY_TASK_PROTOCOL"),
    ],
)
@pytest.mark.rule("28.9")
def test_unsupported_format_is_refused_with_its_setting(app, settings, name):
    other = Celery(broker="mqlite://", backend="mqlite://", fixups=[], **settings)

    with pytest.raises(NotSupported, match=name):
        other.send_task("add", (1, 2))

    assert not Message.objects.exists()


def test_stored_message_cannot_select_pickle(add):
    add.delay(1, 2)
    stored = Message.objects.get()
    body = bytes(stored.body).replace(b"application/json", b"application/x-python-serialize")
    Message.objects.enqueue("celery", body, content_type=stored.content_type)

    drain()

    assert DeadLetter.objects.get().dead_letter_reason == "NotATask"
