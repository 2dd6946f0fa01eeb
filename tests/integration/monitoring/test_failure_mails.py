"""Workers mail the first failure of each task and error class, and then one summary an hour."""

import logging
import re
import shlex
from contextlib import contextmanager
from queue import SimpleQueue
from threading import Event
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connection
from django.tasks import signals
from django.utils.log import AdminEmailHandler

from django_mqlite import Reject, enqueue, task
from django_mqlite.handlers import Handler
from django_mqlite.monitoring.alerts import failure_mails
from django_mqlite.monitoring.alerts.failure_mails import FailureMails, give_back, take_due_mails
from django_mqlite.monitoring.store.health import FAILURE_MAILS, Health, health_store
from django_mqlite.testing import drain
from django_mqlite.worker.upkeep import registry
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import claim_ids, claim_one
from tests.support.task_runs import TASK, enqueue_call, json_call, new_entry
from tests.support.waiting import PATIENCE, wait_until

from .test_alert_mail import inbox  # noqa: F401 - a fixture
from .test_production import TASKS, open_shop  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixtures above

pytestmark = pytest.mark.rule("29.8")


def fail(count=1, *, task="shop.charge", error=KeyError):
    for _ in range(count):
        call = enqueue_call(task, "4242 4242")
        claim_one("jobs").reject("NotRetried", error=error("no \x1b card"))
    return call


@pytest.fixture
def new_subjects(queue, clock, admins, mailoutbox):
    """Return a function that lets a new worker stop after a pause, and returns its mails."""

    def new_subjects(seconds=1):
        clock.advance(seconds)
        known = len(mailoutbox)
        new_entry().remove()
        clock.advance(1)
        return [mail.subject.removeprefix("[Django] ERROR: ") for mail in mailoutbox[known:]]

    return new_subjects


@pytest.mark.parametrize("kind", ["task", "message", "no error"])
def test_advised_command_retries_only_the_mailed_error(new_subjects, mailoutbox, kind):
    def fail_with(error, reason="NotRetried"):
        enqueue("jobs", None) if kind == "message" else enqueue_call("shop.charge")
        (call := claim_one("jobs")).reject(reason, error=error)
        return call.pk

    fail_with(ValueError("declined"))
    new_subjects()
    mailed = (
        fail_with(None, "MaxDeliveryCountExceeded") if kind == "no error" else fail_with(OSError())
    )
    new_subjects()

    mqlite(*shlex.split(re.search("mqlite (retry .*?)`", mailoutbox[-1].body)[1]))

    assert claim_ids("jobs") == [mailed]


def test_first_failure_is_mailed_and_the_others_are_counted(new_subjects, mailoutbox):
    first = fail()
    assert new_subjects() == ["Task shop.charge has failed once: KeyError"]
    assert f"mqlite show {first.pk}`" in mailoutbox[0].body
    assert "KeyError: 'no \\x1b card'" in mailoutbox[0].body
    assert "mqlite retry --task shop.charge --error-class KeyError`" in mailoutbox[0].body
    assert "4242" not in mailoutbox[0].body

    fail(3)
    assert new_subjects(1_800) == []
    fail(2)
    assert new_subjects(1_790) == []
    assert new_subjects(10) == ["Task shop.charge has failed 5 times: KeyError"]
    assert "since the last mail, 1 h ago" in mailoutbox[1].body
    assert new_subjects(7_200) == []

    fail()
    assert new_subjects() == ["Task shop.charge has failed once: KeyError"]
    assert "since the last mail" not in mailoutbox[2].body


def test_each_task_and_error_class_has_its_own_mail_up_to_a_limit(new_subjects, monkeypatch):
    monkeypatch.setattr(failure_mails, "MAX_KINDS", 3)
    fail()
    new_subjects()
    fail(2, error=OSError)
    for name in ("mail", "sync", "ping", "charge"):
        fail(task=f"shop.{name}")

    assert new_subjects() == [
        "Task shop.charge has failed 2 times: OSError",
        "Task shop.mail has failed once: KeyError",
        "Another task has failed 2 times",
    ]


def test_bad_input_and_retried_attempts_are_not_mailed(new_subjects):
    enqueue_call("shop.charge")
    claim_one("jobs").reject("InvalidCard", error=Reject("InvalidCard"))
    enqueue_call("shop.charge")
    claim_one("jobs").abandon(delay=60, error=KeyError())

    assert new_subjects() == []


def test_mail_about_a_mail_quotes_no_error(new_subjects, make_queue, mailoutbox):
    make_queue("mqlite-mail")
    enqueue("mqlite-mail", None)
    claim_one("mqlite-mail").reject("MailRefused", error=OSError("ann@example.com"))

    assert new_subjects() == ["Mail has failed once: OSError"]
    assert "ann@" not in mailoutbox[0].body


def test_failures_of_over_an_hour_ago_are_not_mailed(new_subjects):
    fail()

    assert new_subjects(3_601) == []


def test_running_worker_mails_once_and_does_not_wait_for_the_server(queue, clock, monkeypatch):
    sent, answered = SimpleQueue(), Event()
    monkeypatch.setattr(
        failure_mails, "mail_alert", lambda *mail: (sent.put(mail[1]), answered.wait(PATIENCE))
    )
    monkeypatch.setattr(failure_mails, "CHECK_INTERVAL", 0)
    entry = new_entry()
    fail()
    entry.observer.poll()
    assert health_store(connection).record(FAILURE_MAILS) is None  # too young to be counted
    clock.advance(2)
    entry.observer.poll()
    assert sent.get(timeout=PATIENCE) == "Task shop.charge has failed once: KeyError"

    entry.observer.poll()
    answered.set()
    entry.remove()
    clock.advance(600)
    new_entry().remove()

    assert sent.empty()


def test_refused_mail_keeps_the_failures_that_others_have_counted(new_subjects, clock):
    fail(2)
    mails = take_due_mails("default", until=clock.now_ms())
    clock.advance(1)
    fail()
    assert new_subjects() == []

    give_back("default", mails)

    assert new_subjects(300) == ["Task shop.charge has failed 3 times: KeyError"]


def test_worker_that_cannot_unregister_does_not_query_again(new_subjects, monkeypatch, mailoutbox):
    fail()
    monkeypatch.setattr(registry, "unregister", Mock(side_effect=OperationalError))

    with pytest.raises(OperationalError):
        new_subjects()

    assert mailoutbox == []


@pytest.mark.django_db(transaction=True)
def test_reaper_keeps_single_failures_from_mail_handlers(
    queue, admins, mailoutbox, monkeypatch, caplog
):
    monkeypatch.setattr(logging.getLogger("django_mqlite"), "handlers", [AdminEmailHandler()])
    new_entry()
    enqueue("jobs", None)

    claim_one("jobs").reject("NotRetried", error=KeyError())

    assert ([record.levelname for record in caplog.records], mailoutbox) == (["ERROR"], [])


def test_logger_turns_the_mails_off(new_subjects, caplog):
    caplog.set_level(logging.CRITICAL, "django_mqlite.failures")
    fail()

    assert new_subjects() == []


def test_failures_are_counted_again_after_the_clock_was_set_back(new_subjects, clock):
    fail()
    new_subjects()
    clock.advance(-86_400)
    fail()

    assert len(new_subjects()) == 1


def test_only_one_of_two_workers_mails(queue, clock, monkeypatch):
    fail()
    until, write = clock.now_ms(), failure_mails.write_transaction

    @contextmanager
    def overtaken(using):
        monkeypatch.setattr(failure_mails, "write_transaction", write)
        assert len(take_due_mails(using, until=until)) == 1
        with write(using) as values:
            yield values

    monkeypatch.setattr(failure_mails, "write_transaction", overtaken)

    assert take_due_mails("default", until=until) == []


def test_failure_outlasts_a_database_error_and_a_damaged_record(new_subjects, monkeypatch):
    def refuse(*args, **options):
        raise OperationalError

    fail()
    with monkeypatch.context() as patch:
        patch.setattr(Health, "replace", refuse)
        assert new_subjects() == []
    monkeypatch.setattr(Health, "record", lambda store, key: None if key != FAILURE_MAILS else "7")

    assert len(new_subjects()) == 1


def test_refused_mail_is_repeated_by_a_later_worker(queue, clock, inbox, caplog):
    inbox.refusals = 1
    for seconds in (1, 299):
        fail()
        clock.advance(seconds)
        FailureMails("default").close()
        clock.advance(0.5)
    assert inbox == []

    clock.advance(1)
    (mails := FailureMails("default")).poll()
    mails.close()

    (mail,) = inbox.to("ops@example.com")
    assert ("has failed 2 times" in mail, "for good so far" in mail) == (True, True)
    assert caplog.text.count("a failure was not mailed: SMTPDataError(451") == 1


@task(max_attempts=1)
def broken():
    logging.getLogger(signals.logger.name).error("the task's own error")
    raise KeyError


def test_only_mail_handlers_skip_the_single_failures(
    db, make_queue, admins, mailoutbox, monkeypatch, caplog
):
    monkeypatch.setattr(logging.getLogger("django"), "handlers", [])
    monkeypatch.setattr(logging.root, "handlers", [caplog.handler, mailer := AdminEmailHandler()])
    mailer.setLevel(logging.ERROR)
    make_queue("default")
    make_queue("jobs", max_attempts=1)
    handler = Handler(queue="jobs", function=lambda message: 1 / 0)
    monkeypatch.setattr("django_mqlite.handlers._handlers", {"jobs": handler})
    broken.enqueue()
    enqueue("jobs", None)

    drain("default")
    drain("jobs")

    assert [mail.subject for mail in mailoutbox] == ["[Django] ERROR: the task's own error"]
    errors = "\n".join(r.getMessage() for r in caplog.records if r.levelno == logging.ERROR)
    assert ("state=FAILED" in errors, "is a dead letter" in errors) == (True, True)


def test_bad_release_sends_one_mail_from_two_workers_and_their_children(open_shop):
    shop = open_shop(max_age=3_600)
    shop.mail_server.start()
    shop.plant("storage")
    with shop.database.transaction():
        for _ in range(200):
            options = {"content_type": TASK, "subject": f"{TASKS}.read_upload", "max_attempts": 1}
            shop.database.enqueue("default", json_call(), **options)

    for pool in ("--pool=threads", "--pool=processes"):
        shop.workers.append(
            shop.database.start("--burst", "--queues=default", pool, **shop.environment)
        )

    assert [worker.exit_code() for worker in shop.workers] == [0, 0]
    assert len(shop.logged("task #.* has failed")) == 200
    (mail,) = shop.inbox.to("ops@example.com")
    assert "tasks.read_upload has failed" in mail
    assert 'raise ConnectionError("the service is down")' in mail


def test_burst_mails_a_failed_task_but_sends_no_alert(open_shop):
    shop = open_shop(max_age=1)
    shop.mail_server.start()
    shop.plant("storage")
    shop.plant("slots")
    shop.call("confirm", queue="nobody")
    shop.call("export", "slots", queue="slots")  # it keeps the burst running
    options = {"content_type": TASK, "subject": f"{TASKS}.read_upload", "max_attempts": 1}
    shop.database.enqueue("slots", json_call(), **options)

    worker = shop.start("--burst", "--queues=slots")
    # Failures are mailed at the age of 2 s, and any other worker would have alerted by then.
    wait_until(lambda: shop.inbox, "the first mail")
    problems = shop.health(code=1)
    shop.mend("slots")

    assert worker.exit_code() == 0
    assert "unserved" in {problem["code"] for problem in problems}
    assert (shop.signals("began"), shop.logged("problem .* has begun")) == ([], [])
    (mail,) = shop.inbox.to("ops@example.com")
    assert "tasks.read_upload has failed" in mail
