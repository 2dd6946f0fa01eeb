"""An error that every call logs again is mailed once an hour, and the log has each one."""

import logging
import re
from collections import Counter
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connection, transaction
from django.dispatch import Signal
from django.tasks.signals import task_enqueued
from django.utils.log import AdminEmailHandler

from django_mqlite import enqueue, logs, task
from django_mqlite.monitoring.alerts import error_mails
from django_mqlite.monitoring.store.health import ERROR_MAILS, Health, health_store
from django_mqlite.signals import message_completed
from django_mqlite.utils.foreign_code import run_guarded
from tests.support.operations import enqueue_and_claim
from tests.support.quick_start import new_project
from tests.support.tiers import DATABASE
from tests.support.waiting import PATIENCE, wait_until

from .test_alert_mail import inbox  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture above

pytestmark = pytest.mark.rule("29.8")


@task
def confirm(): ...


def update_dashboard(id=None, **facts):
    raise KeyError(f"no tile for call {id}")


def notify_chat(**facts):
    raise KeyError("no channel")


@pytest.fixture
def site(transactional_db, make_queue, clock, admins, monkeypatch):
    """A web process with a broken receiver. Returns its mail handler."""
    make_queue("jobs")
    monkeypatch.setattr(error_mails, "is_test_run", lambda: False)
    monkeypatch.setattr(error_mails, "DATABASE_TIMEOUT", PATIENCE)
    monkeypatch.setattr(error_mails, "_due_at", {})
    monkeypatch.setattr(logs, "_worker_database", None)
    handler = AdminEmailHandler()
    handler.setLevel(logging.ERROR)
    monkeypatch.setattr(logging.getLogger("django"), "handlers", [handler])
    message_completed.connect(update_dashboard)
    yield handler
    for signal in (message_completed, task_enqueued):
        signal.disconnect(update_dashboard)
        signal.disconnect(notify_chat)


def complete(count=1, *, is_new_process=False):
    for _ in range(count):
        if is_new_process:
            error_mails._due_at.clear()
        enqueue_and_claim("jobs").complete()


@pytest.mark.sample
@pytest.mark.parametrize("is_new_process", [False, True])
def test_broken_receiver_is_mailed_once_an_hour(site, clock, mailoutbox, caplog, is_new_process):
    complete(3, is_new_process=is_new_process)
    clock.advance(3_599)
    complete(is_new_process=is_new_process)

    (mail,) = mailoutbox
    assert "Error calling update_dashboard" in mail.subject
    assert "raise KeyError" in mail.body
    assert "mailed again after an hour" in mail.body
    assert caplog.text.count("Error calling update_dashboard") == 4
    assert "mailed again" not in caplog.text

    clock.advance(1)
    complete(2, is_new_process=is_new_process)
    assert len(mailoutbox) == 2


def test_each_receiver_has_its_own_mail_up_to_a_limit(site, mailoutbox, monkeypatch):
    monkeypatch.setattr(error_mails, "MAX_KINDS", 2)
    message_completed.connect(notify_chat)
    complete(2)
    for error in (OSError, TypeError, ValueError):
        monkeypatch.setitem(globals(), "KeyError", error)
        complete()

    names = [re.search(r"calling (\w+)", mail.subject)[1] for mail in mailoutbox]
    assert names == ["update_dashboard", "notify_chat", "update_dashboard"]
    assert "no tile" not in health_store(connection).record(ERROR_MAILS)


def test_receiver_of_enqueues_is_limited_but_the_projects_signal_is_not(
    site, make_queue, mailoutbox
):
    make_queue("default")
    task_enqueued.connect(update_dashboard)
    order_placed = Signal()
    order_placed.connect(notify_chat)

    for _ in range(3):
        confirm.enqueue()
        order_placed.send_robust(None)

    assert ["notify_chat" in mail.subject for mail in mailoutbox] == [False, True, True, True]


def test_worker_mails_every_error_of_a_request_and_of_the_project(site, mailoutbox, rf):
    logs.filter_worker_logs("default")

    for _ in range(2):
        logging.getLogger("django").error("a payment has failed")
        logging.getLogger("django.request").error("a view", extra={"request": rf.get("/")})

    assert len(mailoutbox) == 4


def test_packages_own_error_is_limited_on_a_handler_that_is_added_later(
    site, mailoutbox, monkeypatch
):
    monkeypatch.setattr(logging.getLogger("django_mqlite"), "handlers", [AdminEmailHandler()])

    for _ in range(3):
        run_guarded(notify_chat)

    assert ["a listener raised KeyError" in mail.subject for mail in mailoutbox] == [True]


def test_error_that_a_filter_drops_does_not_delay_the_next_mail(site, mailoutbox):
    site.addFilter(lambda record: "call 0" not in record.getMessage())
    logs.send_robust(message_completed, None, id=0)
    assert mailoutbox == []

    complete(2)

    assert len(mailoutbox) == 1


def test_mail_keeps_its_html_report(site, mailoutbox):
    site.include_html = True

    complete()

    assert "update_dashboard" in mailoutbox[0].alternatives[0].content


@pytest.mark.parametrize("is_new_process", [False, True])
def test_refused_mail_delays_the_next_by_five_minutes(site, inbox, clock, caplog, is_new_process):
    inbox.refusals = 1
    complete(2, is_new_process=is_new_process)
    assert (inbox, caplog.text.count("an error was not mailed")) == ([], 1)

    clock.advance(300)
    complete(2, is_new_process=is_new_process)

    assert len(inbox.to("ops@example.com")) == 1


def test_process_keeps_the_limit_without_the_database(site, mailoutbox, monkeypatch):
    monkeypatch.setattr(Health, "record", query := Mock(side_effect=OperationalError))

    complete(3)

    assert (len(mailoutbox), query.call_count) == (1, 1)


def test_limit_outlasts_the_rollback_of_a_transaction_that_writes(site, mailoutbox):
    with transaction.atomic():
        enqueue("jobs", None)
        logs.send_robust(message_completed, None)
        transaction.set_rollback(True)
    wait_until(lambda: health_store(connection).record(ERROR_MAILS), "the time to be stored")

    complete(is_new_process=True)

    assert len(mailoutbox) == 1


def test_errors_are_mailed_again_after_the_clock_was_set_back(site, clock, mailoutbox):
    clock.advance(86_400)
    complete()
    clock.advance(-86_400)

    complete(2)

    assert len(mailoutbox) == 2


def test_projects_tests_get_every_mail(site, mailoutbox, monkeypatch):
    monkeypatch.setattr(error_mails, "is_test_run", lambda: True)

    complete(2)

    assert len(mailoutbox) == 2


# Real workers

SETTINGS = """
DEBUG, ALLOWED_HOSTS, ADMINS = False, ["127.0.0.1"], ["ops@example.com"]
MAILERS = {"default": {"BACKEND": "shop.outbox.EmailBackend"}}
INSTALLED_APPS += ["django_mqlite.celery", "django_mqlite.workflows"]
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"
MQLITE = {"MIDDLEWARE": ["shop.tasks.Middleware"]}
"""
MAIL_EVERYTHING = """
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {
        "mail": {"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"},
        "file": {"class": "logging.FileHandler", "level": "ERROR", "filename": "errors.log"},
    },
    "root": {"handlers": ["mail", "file"]},
    "loggers": {"django": {"handlers": []}},
}
"""
OUTBOX = """
from django.core.mail.backends.base import BaseEmailBackend


class EmailBackend(BaseEmailBackend):
    def send_messages(self, mails):
        with open("outbox.log", "a") as file:
            file.writelines(f"{mail.subject} {mail.body!r}\\n" for mail in mails)
        return len(mails)
"""
CELERY = """
from celery import Celery

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
"""
TASKS = """
from contextlib import contextmanager

from celery.signals import task_postrun
from django.db import transaction
from django.tasks import signals

from django_mqlite import task
from django_mqlite.signals import message_abandoned, message_completed, message_dead_lettered
from django_mqlite.workflows import workflow
from shop import app


def broken(name):
    error = type(f"Broken_{name}", (Exception,), {})

    def fail(*args, **kwargs):
        raise error

    return fail


async def async_receiver(**facts):
    broken("async")()


signals.task_finished.connect(async_receiver)
for name in ("task_enqueued", "task_started", "task_finished"):
    getattr(signals, name).connect(broken(name), weak=False)
for name in ("message_abandoned", "message_completed", "message_dead_lettered"):
    globals()[name].connect(broken(name), weak=False)
task_postrun.connect(broken("task_postrun"), weak=False)


class Middleware:
    @contextmanager
    def around_delivery(self, message):
        yield
        broken("middleware")()


@task(atomic=True)
def reserve():
    transaction.on_commit(broken("on_commit"), robust=True)


@task
async def fetch(): ...


@task(max_attempts=2, backoff=lambda attempt: broken("backoff")())
def charge():
    broken("task")()


@task
def report():
    return object()


@workflow
def fulfill(flow):
    flow.atomic_step("pack", transaction.on_commit, broken("step"))


@app.task(on_success=broken("on_success"))
def resize(): ...
"""
ENQUEUE = """
from shop.tasks import *
for _ in range(4):
    for call in (reserve, fetch, charge, report, fulfill):
        call.enqueue()
    resize.delay()
print("enqueued")
"""
LOGGED_BY_DJANGO = [
    *("async", "task_enqueued", "task_started", "task_finished", "on_commit"),
    *("message_abandoned", "message_completed", "message_dead_lettered"),
]
LOGGED_BY_OTHERS = ["backoff", "middleware", "on_success", "step", "task_postrun"]


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    "logging",
    ["", pytest.param(MAIL_EVERYTHING, marks=pytest.mark.exhaustive)],
    ids=["default", "everything"],
)
def test_workers_and_their_children_send_one_mail_for_each_broken_function(tmp_path, logging):
    with new_project(tmp_path, SETTINGS + logging, on_postgresql=DATABASE == "postgresql") as walk:
        (tmp_path / "shop/outbox.py").write_text(OUTBOX)
        (tmp_path / "shop/tasks.py").write_text(TASKS)
        (tmp_path / "shop/celery.py").write_text(CELERY)
        (tmp_path / "shop/__init__.py").write_text("from .celery import app")
        walk.manage("migrate")

        for pool in (["--threads=1"], ["--pool=processes", "--processes=2"]):
            walk.evaluate(ENQUEUE)
            walk.manage("runworker", "--burst", *pool)

    mails = (tmp_path / "outbox.log").read_text().splitlines()
    logged = [mail for mail in mails if not re.search("Task .* has failed", mail[:100])]
    names = Counter(re.search(r"Exception Type: Broken_(\w+)|$", mail)[1] for mail in logged)
    assert names == Counter(LOGGED_BY_DJANGO + LOGGED_BY_OTHERS * bool(logging))
    assert sum("tasks.report has failed" in mail for mail in mails) == 1
    if logging:
        assert (tmp_path / "errors.log").read_text().count("\nshop.tasks.Broken_on_commit\n") == 8


def test_receivers_with_the_same_decorator_have_their_own_mails(site, mailoutbox):
    def decorated(receiver):
        return lambda **facts: receiver(**facts)  # noqa: PLW0108

    message_completed.disconnect(update_dashboard)
    receivers = [decorated(update_dashboard), decorated(notify_chat)]
    for receiver in receivers:
        message_completed.connect(receiver)

    complete(3)

    for receiver in receivers:
        message_completed.disconnect(receiver)
    assert len(mailoutbox) == 2


def test_errors_that_are_logged_without_a_traceback_differ_by_class(site, mailoutbox, monkeypatch):
    logger = logging.getLogger("django_mqlite")
    monkeypatch.setattr(logger, "handlers", [site])

    for error in (KeyError, OSError, KeyError):
        try:
            raise error
        except error:
            logger.error("a request failed")

    assert len(mailoutbox) == 2
