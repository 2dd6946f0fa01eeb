"""Query sets select Celery's calls, whose correlation id is their task id."""

from datetime import date

import pytest
from celery import chord

from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.integration.tasks import calls
from tests.support.erasure import TEXTS, tables_with


def test_with_arguments_finds_calls_but_not_the_end_of_a_chord(task, total):
    @task(bind=True)
    def remind(self, customer_id=42, day=None):
        return 1

    sent = [remind.delay(42), remind.delay(customer_id=42), remind.delay(day=date(2026, 1, 31))]
    remind.delay(420)
    chord([remind.s(1)], total.s()).delay()
    drain("celery")

    def matching(**values):
        selected = Message.objects.with_arguments(**values).order_by("pk")
        return [message.correlation_id for message in selected]

    assert matching(customer_id=42) == [result.id for result in sent]
    assert matching(day=date(2026, 1, 31)) == [sent[2].id]


def test_django_task_with_the_id_of_a_celery_task_is_not_taken_for_it(add, make_queue):
    make_queue("default")
    sent = add.delay(1, 2)
    labeled = calls.meaning_of_life.using(correlation_id=sent.id)
    done = labeled.enqueue()
    drain("default")
    waiting = labeled.enqueue()

    assert sent.state == "PENDING"
    sent.revoke()
    sent.forget()

    results = list(Message.objects.filter(correlation_id=sent.id).results())
    assert [(r.id, r.status) for r in results] == [(done.id, "SUCCESSFUL"), (waiting.id, "READY")]
    assert results[0].return_value == 42


@pytest.mark.sample
@pytest.mark.parametrize("text", TEXTS)
def test_erasure_covers_calls_results_and_ends(task, echo, text):
    @task
    def bounce():
        raise ValueError(text)

    echo.delay(text)
    bounce.delay()
    drain("celery")
    waiting = (echo.si(text).set(countdown=60) | echo.si("next")).delay()
    assert tables_with(text) == {"mqlite_celery", "mqlite_messages", "mqlite_settlement_receipts"}

    Message.objects.erase(text.upper())

    assert tables_with(text) == set()
    drain("celery")
    assert tables_with(text) == set()
    assert (waiting.parent.state, waiting.state) == ("REVOKED", "REVOKED")


def test_erasure_keeps_the_result_with_a_longer_address(echo):
    for name in ("ann", "joann"):
        echo.backend.store_result(name, f"{name}@example.com", "SUCCESS")

    Message.objects.erase("ann@example.com")

    assert [echo.AsyncResult(name).state for name in ("ann", "joann")] == ["PENDING", "SUCCESS"]
