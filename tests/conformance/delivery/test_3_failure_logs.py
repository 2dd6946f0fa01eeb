"""The level, the words and the traceback with which a failed delivery is logged."""

import logging
from smtplib import SMTPException

import pytest

from django_mqlite import Retry, enqueue
from django_mqlite.message import CELERY, TASK
from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.types import Abandonment, NewMessage, Rejection
from tests.support.operations import claim_one

AGAIN = Abandonment(delay_ms=0)
UNCOUNTED = Abandonment(delay_ms=1, counts=False)
REJECTED = Rejection(reason="Broken", description="")


def raised(error):
    try:
        raise error
    except type(error):
        return error


@pytest.fixture
def fail(queue, make_queue, caplog, django_capture_on_commit_callbacks):
    """Fail a delivery of the message, and return its log record."""
    make_queue(MAIL_QUEUE)
    caplog.set_level(logging.DEBUG, "django_mqlite")

    def fail(message, outcome, error):
        Message.objects.run_now(message.pk)
        caplog.clear()
        with django_capture_on_commit_callbacks(execute=True):
            settle_message("default", claim_one(message.queue), outcome, error=error)
        (record,) = (record for record in caplog.records if hasattr(record, "delivery"))
        return record

    return fail


@pytest.mark.parametrize(
    ("kind", "outcome", "error", "level", "words"),
    [
        ("message", AGAIN, None, "INFO", "requested: no reason given"),
        ("message", AGAIN, "its lease expired", "WARNING", "again: its lease expired"),
        ("message", AGAIN, Retry(), "INFO", "again as its handler requested"),
        ("message", REJECTED, None, "WARNING", "is a dead letter: Broken"),
        ("message", Rejection(reason="NotRetried"), None, "ERROR", "is a dead letter: NotRetried"),
        ("mail", AGAIN, KeyError(), "WARNING", "retried: KeyError"),
        ("mail", AGAIN, Retry(), "DEBUG", "retried: "),
        ("mail", REJECTED, None, "WARNING", "has failed: Broken"),
        ("mail", Rejection(reason="NotRetried"), None, "ERROR", "has failed: NotRetried"),
        ("task", AGAIN, "delivery 1: its lease expired", "WARNING", "attempt 1: its worker has"),
        ("task", AGAIN, Retry(), "INFO", "retried as it requested"),
        ("task", REJECTED, None, "WARNING", "has failed: Broken"),
        ("task", Rejection(reason="NotRetried"), None, "ERROR", "has failed: NotRetried"),
        ("task of Celery", AGAIN, KeyError(), "WARNING", "only with acks_late"),
        ("task of Celery", AGAIN, Retry(), "INFO", "retried as it requested"),
    ],
)
def test_failure_is_logged_in_the_words_of_its_kind(fail, kind, outcome, error, level, words):
    queue = MAIL_QUEUE if kind == "mail" else "jobs"
    content_type = {"task": TASK, "task of Celery": CELERY}.get(kind)
    message = enqueue(queue, NewMessage(queue, b"{}", content_type, subject="a\nb"))

    record = fail(message, outcome, error)

    assert record.message.startswith(f"{kind.split()[0]} #{message.pk} of {queue}")
    assert words in record.message
    assert (record.levelname, record.subject, record.message_id) == (level, "a\\nb", None)
    assert not record.exc_text or isinstance(error, KeyError)


@pytest.mark.parametrize(("name", "kind"), [("jobs", None), ("jobs", TASK), (MAIL_QUEUE, None)])
@pytest.mark.parametrize(("description", "end"), [("", ": Lost"), ("no end", ": Lost: no end")])
def test_reason_is_separated_from_its_description(fail, name, kind, description, end):
    message = enqueue(name, NewMessage(name, b"{}", kind))

    record = fail(message, Rejection(reason="Lost", description=description), None)

    assert record.message.endswith(end)


@pytest.mark.parametrize(
    "attempts",
    [
        [(AGAIN, KeyError, True), (AGAIN, KeyError, False), (AGAIN, OSError, True)],
        [(AGAIN, KeyError, True), (REJECTED, KeyError, True)],
        [(UNCOUNTED, KeyError, True), (UNCOUNTED, KeyError, False), (AGAIN, KeyError, True)],
        [(AGAIN, Retry, False)],
    ],
    ids=["new class", "dead letter", "uncounted", "requested"],
)
def test_traceback_is_logged_only_if_it_is_new_or_final(fail, attempts):
    message = enqueue("jobs", None)

    for outcome, kind, has_traceback in attempts:
        assert bool(fail(message, outcome, raised(kind())).exc_text) is has_traceback


def test_traceback_is_logged_again_after_a_redrive(fail):
    message = enqueue("jobs", None)
    fail(message, REJECTED, raised(KeyError()))
    DeadLetter.objects.redrive([message.pk])

    assert fail(message, AGAIN, raised(KeyError())).exc_text


@pytest.mark.parametrize(
    ("name", "kind", "has_frames", "has_address"),
    [
        ("jobs", SMTPException, True, True),
        (MAIL_QUEUE, KeyError, True, False),
        (MAIL_QUEUE, SMTPException, False, False),
    ],
)
def test_traceback_of_a_mail_quotes_no_address(fail, name, kind, has_frames, has_address):
    error = raised(kind())
    error.__cause__ = ValueError("ann@example.com")

    trace = fail(enqueue(name, None), AGAIN, error).exc_text or ""

    assert ("in raised" in trace, "ann@" in trace) == (has_frames, has_address)
