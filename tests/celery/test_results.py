"""AsyncResult and GroupResult with the result backend mqlite://."""

from contextlib import nullcontext
from datetime import timedelta

import pytest
from celery import group
from celery.exceptions import TimeoutError as CeleryTimeoutError
from django.contrib.auth.models import Group
from django.db import transaction

from django_mqlite.celery.models import Record
from django_mqlite.exceptions import MessageTooLarge, TransactionRefused
from django_mqlite.models import Message, Queue
from django_mqlite.testing import drain
from tests.support.engines import Running
from tests.support.transactions import refusing
from tests.support.waiting import PATIENCE


@pytest.mark.parametrize("id", ["unknown", "a\0b", "\ud800", "x" * 5_000], ids=range(4))
def test_unknown_id_is_pending(app, id):
    assert app.AsyncResult(id).state == "PENDING"
    assert app.GroupResult.restore(id) is None


def test_running_task_shows_its_states(app, task):
    seen = []

    @task(bind=True, track_started=True)
    def work(self):
        seen.append(app.AsyncResult(self.request.id).state)
        self.update_state(state="PROGRESS", meta={"done": 1})
        progress = app.AsyncResult(self.request.id)
        seen.extend([progress.state, progress.info])

    result = work.delay()
    drain(raise_errors=True)

    assert seen == ["STARTED", "PROGRESS", {"done": 1}]
    assert result.state == "SUCCESS"
    assert not Record.objects.exists()


@pytest.mark.parametrize("meta", [object(), "x" * 5_000], ids=["not JSON", "too large"])
def test_unusable_meta_does_not_fail_the_task(app, task, settings, meta, caplog):
    settings.MQLITE = {"MAX_BODY_BYTES": 4_000}

    @task(bind=True)
    def work(self):
        self.update_state(state="PROGRESS", meta=meta)
        progress = app.AsyncResult(self.request.id)
        return progress.state, progress.info

    result = work.delay()
    drain()

    assert result.get() == ["PROGRESS", None]
    assert "is stored without its meta" in caplog.text


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.sample
def test_refused_state_does_not_fail_the_task(task, block, caplog):
    @task(bind=True)
    def work(self):
        with refusing("INSERT", "mqlite_celery"), block():
            self.update_state(state="PROGRESS")
            return Message.objects.count()

    result = work.delay()
    drain()

    assert result.get() == 1
    assert f"the state of task {result.id} was not stored" in caplog.text


def test_failure_has_its_error_and_traceback(fail):
    result = fail.delay()

    drain()

    assert repr(result.get(propagate=False)) == "KeyError('boom')"
    assert 'raise KeyError("boom")' in result.traceback


def test_ignored_result_leaves_nothing(task):
    @task(ignore_result=True)
    def quiet():
        return 1

    result = quiet.delay()

    assert len(drain()) == 1
    assert result.state == "PENDING"
    assert not Message.objects.exists()


def test_extended_result_describes_the_call(app, add):
    app.conf.result_extended = True
    result = add.delay(1, b=2)

    drain()

    assert (result.name, result.args, result.kwargs) == ("add", [1], {"b": 2})
    assert (result.queue, result.retries) == ("celery", 0)
    assert result.date_done.tzinfo is not None


def test_result_has_the_tasks_that_it_sent(task, add):
    @task
    def parent():
        add.delay(1, 2)

    result = parent.delay()
    drain()

    assert [child.get() for child in result.children] == [3]


def test_forget_deletes_only_its_own_result(app, add, fail):
    kept, *forgotten = add.delay(1, 1), add.delay(1, 2), fail.delay()
    drain()

    for result in forgotten:
        result.forget()

    assert [app.AsyncResult(result.id).state for result in forgotten] == ["PENDING"] * 2
    assert kept.get() == 2


def test_saved_group_is_restored_until_deleted(app, add):
    result = group(add.s(n, n) for n in range(3)).delay()
    result.save()
    drain()

    assert app.GroupResult.restore(result.id).get() == [0, 2, 4]
    result.delete()
    assert app.GroupResult.restore(result.id) is None


def test_results_expire_and_are_deleted(app, add, fail, clock):
    app.conf.result_expires = timedelta(hours=1)
    results = group(add.s(1, 2), fail.s()).delay()
    results.save()
    drain()

    clock.advance(3599)
    assert [app.AsyncResult(result.id).state for result in results] == ["SUCCESS", "FAILURE"]
    clock.advance(2)
    assert [app.AsyncResult(result.id).state for result in results] == ["PENDING"] * 2
    drain()
    assert not Record.objects.exists()


@pytest.mark.parametrize("value", ["test", "nul \0", b"\xff", 7, {"a": [1]}])
def test_value_is_read_back_until_it_is_deleted(app, value):
    app.backend.set(key="a", value="earlier")
    app.backend.set(key="a", value=value)
    app.backend.set(b"b", "other")
    assert (app.backend.get(key=b"a"), app.AsyncResult("a").state) == (value, "PENDING")

    app.backend.delete(key="a")

    assert (app.backend.get("a"), app.backend.get("b")) == (None, "other")


def test_value_expires_like_a_result(app, clock):
    app.backend.set("a", "test")

    clock.advance(86_401)
    drain()

    assert (app.backend.get("a"), Record.objects.exists()) == (None, False)


@pytest.mark.parametrize("expires", [60, timedelta(minutes=1)], ids=["seconds", "timedelta"])
def test_value_expires_at_its_own_time(app, clock, expires):
    app.backend.set("a", "test", expires)
    app.backend.set("b", "kept", expires=0)

    clock.advance(59)
    assert app.backend.get("a") == "test"
    clock.advance(2)
    assert app.backend.get("a") is None
    clock.advance(86_400)
    assert app.backend.get("b") == "kept"


@pytest.mark.parametrize(("kept", "later"), [(0, 60), (7_200, 7_000)], ids=["deleted", "kept"])
def test_why_names_an_expected_error(app, add, fail, clock, kept, later):
    fail.throws = (LookupError,)
    fail.delay(), add.delay(1, 2)
    failed, succeeded = Message.objects.order_by("pk")
    Queue.objects.configure(failed.queue, retain_completed=kept)
    drain()

    clock.advance(later)

    why = Message.objects.explain(failed.pk)
    assert why.text.startswith("failed with KeyError, which its task lists in `throws`")
    assert why.facts["expected_error"] == "KeyError"
    assert Message.objects.explain(succeeded.pk).text.startswith("was completed")


def test_value_over_the_limit_is_refused(app, monkeypatch):
    monkeypatch.setattr("django_mqlite.celery.backend.result_limit", lambda: 1_000)

    with pytest.raises(MessageTooLarge):
        app.backend.set("a", "ü" * 500)

    assert app.backend.get("a") is None


def test_results_without_expiry_are_kept(app, add, fail, clock):
    app.conf.result_expires = None
    results = [add.delay(1, 2), fail.delay()]
    drain()

    clock.advance(timedelta(days=3650))

    assert [result.state for result in results] == ["SUCCESS", "FAILURE"]


def test_get_refuses_to_wait_inside_atomic(add):
    with transaction.atomic(), pytest.raises(TransactionRefused, match="after the transaction"):
        add.delay(1, 2).get()


def test_get_in_a_test_case_names_drain(add):
    with pytest.raises(TransactionRefused, match=r"drain\(\)"):
        group(add.s(1, 2)).delay().get()


def test_finished_result_can_be_read_inside_atomic(add):
    result = add.delay(1, 2)
    drain()

    with transaction.atomic():
        assert result.get() == 3


@pytest.mark.django_db(transaction=True)
def test_get_waits_and_reports_each_state(app, add):
    result, seen = add.delay(1, 2), []

    def on_message(meta):
        seen.append(meta["status"])
        drain()

    with pytest.raises(CeleryTimeoutError):
        result.get(timeout=0.01)
    app.backend.store_result(result.id, None, "PROGRESS")

    assert result.get(on_message=on_message, timeout=30) == 3
    assert seen == ["PROGRESS", "SUCCESS"]


def test_group_is_polled_in_few_queries(app, add, django_assert_max_num_queries):
    results = app.ResultSet([app.AsyncResult(str(n)) for n in range(500)])
    add.apply_async((1, 2), task_id="0")
    app.backend.mark_as_done("499", 4)
    drain()
    finished = {}

    with django_assert_max_num_queries(6), pytest.raises(CeleryTimeoutError):
        results.get(timeout=0, callback=finished.__setitem__)

    assert finished == {"0": 3, "499": 4}


def test_expiry_may_be_text_from_the_environment(app, add, clock):
    app.conf.result_expires = "60"
    id = add.delay(1, 2).id
    drain(raise_errors=True)
    assert app.AsyncResult(id).result == 3

    clock.advance(61)

    assert app.backend.get_task_meta(id, cache=False)["status"] == "PENDING"


@pytest.mark.django_db(transaction=True)
def test_get_sees_a_new_result_inside_a_loop_over_an_iterator(add):
    Group.objects.bulk_create(Group(name=name) for name in "abcde")
    rows = Group.objects.order_by("name").iterator(chunk_size=2)
    result = add.delay(next(rows).name, "!")

    assert result.get(timeout=PATIENCE, on_interval=lambda: Running(drain).end()) == "a!"
    assert [row.name for row in rows] == list("bcde")
