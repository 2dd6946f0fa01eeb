"""Tasks and states that are sent in a transaction that is rolled back."""

import pytest

from .deployment import get

ROLLBACKS = ["in_rolled_back_transaction", "in_rolled_back_savepoint", "in_broken_transaction"]


def test_rollback_of_a_request_drops_its_task(shared, web):
    assert get(f"{web}/crash/note/dropped").status_code == 500
    shared.drain()

    assert len(shared.events("dropped")) == shared.differs("Transactions", redis=1, mqlite=0)


def test_alert_survives_the_rollback_of_its_request(shared, web):
    assert get(f"{web}/crash/alert/alert").status_code == 500
    shared.drain()

    assert len(shared.events("alert")) == 1


@pytest.mark.parametrize("place", [*ROLLBACKS, "transaction.atomic(in_async_to_sync)"])
def test_send_on_rollback_sends_exactly_once(shared, place):
    shared.evaluate(f"{place}(tasks.alert, 'alert {place}')")
    shared.drain()

    assert len(shared.events(f"alert {place}")) == 1


def test_send_on_rollback_setting_applies_to_every_task(site):
    site.settings["CELERY_TASK_SEND_ON_ROLLBACK"] = True

    for place in ROLLBACKS:
        site.evaluate(f"{place}(tasks.note, 'sent')")

    assert site.evaluate("redis_client().llen('celery')") == len(ROLLBACKS)


@pytest.mark.parametrize("task", ["once", "singleton"])
def test_lock_is_released_after_a_rollback(shared, task):
    shared.release(task)
    shared.evaluate(f"in_rolled_back_transaction(tasks.{task}, {task!r})")
    shared.drain()

    shared.send(task, task)
    shared.drain()

    assert len(shared.events(task)) == 2


@pytest.mark.parametrize("task", ["graceful_once", "plain_singleton"])
def test_lock_drops_a_duplicate(shared, task):
    shared.send(task, task)
    shared.send(task, task)
    shared.release(task)
    shared.drain()

    assert len(shared.events(task)) == 1


def test_check_names_base_classes_that_lock(shared):
    output = shared.manage("check")

    named = [name for name in ("QueueOnce", "Singleton") if name in output]
    assert named == shared.differs("Transactions", redis=[], mqlite=["QueueOnce", "Singleton"])


def test_custom_state_survives_ignore_inside_atomic(shared):
    result = f"app.AsyncResult({shared.send('invalid')!r})"
    shared.drain()

    assert shared.evaluate(f"{result}.state, {result}.info") == ["INVALID", {"row": 7}]
