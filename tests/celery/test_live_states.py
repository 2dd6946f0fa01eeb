"""update_state() inside atomic(), as another connection sees it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from types import SimpleNamespace

import pytest
from celery.exceptions import Ignore
from django.db import OperationalError, connection, connections, transaction
from django.db.backends.signals import connection_created

from django_mqlite.celery import runs
from django_mqlite.testing import drain

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.postgresql_only("SQLite has only one writer"),
]


def in_thread(function):
    def call():
        try:
            return function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor() as pool:
        return pool.submit(call).result()


@pytest.fixture
def seen(app):
    """Return the state and the meta of a task that a web process would read."""

    def read(task_id):
        meta = app.backend.get_task_meta(task_id)
        return meta["status"], meta["result"]

    return lambda task_id: in_thread(lambda: read(task_id))


@pytest.fixture
def opened():
    """The connections that have been opened during the test."""
    wrappers = []

    def receive(connection, **_):
        wrappers.append(connection)

    connection.ensure_connection()
    connection_created.connect(receive)
    yield wrappers
    connection_created.disconnect(receive)


def test_state_is_visible_before_the_commit_and_outlasts_a_rollback(task, seen):
    @task(bind=True)
    def translate(self):
        views = []
        with suppress(KeyError), transaction.atomic():
            for percent in (10, 20, 30):
                self.update_state(state="PROGRESS", meta={"progress": percent})
                views.append(seen(self.request.id)[1]["progress"])
            raise KeyError
        return [*views, seen(self.request.id)[1]["progress"]]

    result = translate.delay()
    drain()

    assert result.get() == [10, 20, 30, 30]


def test_state_of_another_task_is_visible_unless_the_transaction_has_sent_it(task, add, seen):
    earlier = add.apply_async((1, 2), queue="later")

    @task(bind=True)
    def report(self):
        with transaction.atomic():
            new = add.delay(3, 4)
            for id in (earlier.id, new.id):
                self.update_state(id, state="QUEUED")
            during = seen(earlier.id)[0]
            transaction.set_rollback(True)
        return [during, seen(new.id)[0]]

    result = report.delay()
    drain("celery")

    assert result.get() == ["QUEUED", "PENDING"]


def test_final_state_waits_for_the_end_of_the_transaction(task, seen):
    views = []

    @task(bind=True)
    def finish(self):
        with transaction.atomic():
            self.update_state(state="SUCCESS", meta="saved")
            views.append(seen(self.request.id)[0])

    finish.delay()
    drain()

    assert views == ["PENDING"]


@pytest.mark.parametrize(("frequent", "count"), [(3_600, 2), (0, 5)], ids=["frequent", "rare"])
def test_frequent_states_share_a_connection_until_the_task_ends(
    task, opened, monkeypatch, frequent, count
):
    monkeypatch.setattr(runs, "FREQUENT", frequent)
    used = []

    @task(bind=True)
    def count_up(self):
        with transaction.atomic():
            before = len(opened)
            for number in range(5):
                self.update_state(state="PROGRESS", meta=number)
            used.extend(opened[before:])

    count_up.delay()
    drain()

    assert [wrapper.connection for wrapper in used] == [None] * count


def test_state_from_another_thread_leaves_no_connection_open(task, opened, seen):
    @task(bind=True)
    def report(self):
        id, context = self.request.id, copy_context()

        @transaction.atomic
        def update():
            for number in range(3):
                self.update_state(id, state="PROGRESS", meta=number)
            return seen(id)

        return in_thread(lambda: context.run(update))

    result = report.delay()
    drain()

    assert result.get() == ["PROGRESS", 2]
    assert not any(wrapper.connection for wrapper in opened)


def test_state_joins_the_transaction_if_no_connection_is_left(task, seen, monkeypatch, caplog):
    attempts = []

    def refuse(alias):
        attempts.append(alias)
        raise OperationalError("too many clients")

    @task(bind=True)
    def report(self):
        with transaction.atomic(), monkeypatch.context() as patch:
            patch.setattr(connections, "create_connection", refuse)
            for number in range(3):
                self.update_state(state="PROGRESS", meta=number)
        return seen(self.request.id)

    result = report.delay()
    drain()

    assert (result.get(), attempts) == (["PROGRESS", 2], ["default"])
    assert caplog.text.count("invisible until its transaction ends: too many clients") == 1


def test_broken_second_connection_is_replaced(task, opened, seen, monkeypatch):
    monkeypatch.setattr(runs, "FREQUENT", 3_600)

    @task(bind=True)
    def report(self):
        with transaction.atomic(), connection.cursor() as cursor:
            for number in range(2):
                self.update_state(state="PROGRESS", meta=number)
            pid = opened[-1].connection.info.backend_pid
            cursor.execute("SELECT pg_terminate_backend(%s, 60000)", [pid])
            self.update_state(state="PROGRESS", meta=2)
            return seen(self.request.id)

    result = report.delay()
    drain()

    assert result.get() == ["PROGRESS", 2]


def test_fork_does_not_use_the_second_connection_of_its_task(task, opened, monkeypatch):
    monkeypatch.setattr(runs, "FREQUENT", 3_600)

    @task(bind=True)
    def report(self):
        with transaction.atomic(), monkeypatch.context() as patch:
            for number in range(2):
                self.update_state(state="PROGRESS", meta=number)
            before = len(opened)
            patch.setattr("django_mqlite.celery.runs.os", SimpleNamespace(getpid=lambda: 0))
            self.update_state(state="PROGRESS", meta=2)
            return [wrapper.connection for wrapper in opened[before:]]

    result = report.delay()
    drain()

    assert result.get() == [None]


def test_final_state_follows_a_repeatable_read_that_has_reported(task):
    @task(bind=True)
    def finish(self):
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            self.update_state(state="PROGRESS")
            self.update_state(state="SUCCESS", meta="saved")
        raise Ignore

    result = finish.delay()
    drain()

    assert (result.state, result.result) == ("SUCCESS", "saved")


def test_wrapper_of_every_connection_does_not_see_a_state(task, seen):
    def forbid(execute, sql, *_):
        raise AssertionError(sql)

    def install(connection, **_):
        connection.execute_wrappers.append(forbid)

    @task(bind=True)
    def report(self):
        with transaction.atomic():
            connection_created.connect(install)
            try:
                for number in range(3):
                    self.update_state(state="PROGRESS", meta=number)
            finally:
                connection_created.disconnect(install)
            return seen(self.request.id)

    result = report.delay()
    drain()

    assert result.get() == ["PROGRESS", 2]
