"""A value that expands reaches neither Kombu's serializer nor Celery's tracebacks."""

import pytest
from celery import chord

from django_mqlite import MessageTooLarge
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.expanding import ERRORS, SHARED, doubled


@pytest.mark.parametrize("name", SHARED)
def test_argument_is_refused(add, name):
    with pytest.raises(MessageTooLarge):
        add.delay(SHARED[name](), 1)


def test_value_of_a_search_is_refused(add):
    with pytest.raises(ValueError, match="at least"):
        Message.objects.with_arguments(a=doubled())


@pytest.mark.parametrize("use", ["stored", "chain", "chord", "ignored"])
def test_result_fails_its_task_unless_nothing_needs_it(task, total, use):
    @task(ignore_result=use != "stored")
    def work():
        return doubled()

    canvases = {"chain": work.s() | total.s(), "chord": chord([work.s(), work.s()], total.s())}
    canvases.get(use, work).delay()

    drain()

    errors = [message.errors for message in Message.objects.all()]
    assert ("at least" in str(errors)) == (use != "ignored")


@pytest.mark.parametrize("name", ERRORS)
def test_error_fails_its_task(task, name):
    @task
    def work():
        error = ERRORS[name]()
        raise error

    result = work.delay()
    drain()

    assert type(result.result).__name__ == ("ValueError" if name == "cause" else "ErrorTooLarge")
    assert "in work" in result.traceback
