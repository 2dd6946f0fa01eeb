"""The health checks know Celery's time limits, and advise in Celery's words."""

import logging

import pytest
from celery.exceptions import Reject
from django.contrib.auth.models import Group
from django.utils.log import AdminEmailHandler

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.alerts.failure_mails import FailureMails
from django_mqlite.monitoring.health import find_problems
from django_mqlite.queue.workers import register
from django_mqlite.testing import drain
from tests.support import task_runs
from tests.support.operations import claim_as_worker, record
from tests.support.pages import python_block

pytestmark = pytest.mark.rule("29.4")


@pytest.mark.parametrize("limit", ["time_limit", "soft_time_limit"])
@pytest.mark.parametrize("place", ["task", "call", "by name", "setting", "annotation"])
def test_only_a_limit_of_the_task_or_call_excuses_a_long_run(clock, app, task, limit, place):
    Queue.objects.configure("celery", lock_duration=36_000)
    if place == "setting":
        app.conf[f"task_{limit}"] = 7_200
    if place == "annotation":
        app.conf.task_annotations = {"*": {limit: 7_200}}
        del app.annotations
    encode = task(lambda: None, **({limit: 7_200} if place in ("task", "by name") else {}))
    task_runs.record(encode.name, [(0, 10_000, False)] * 3, queue="celery")
    if place == "by name":
        app.send_task(encode.name)
    else:
        encode.apply_async(**({limit: 7_200} if place == "call" else {}))
    claim_as_worker("celery")
    clock.advance(3_600)

    problems = find_problems("default")

    assert [p.code for p in problems] == ["hung"] * (place in ("setting", "annotation"))
    assert all("`time_limit`" in problem.advice for problem in problems)


def test_advice_names_the_command_and_flag_of_celery(clock, add):
    add.delay(1, 2)
    clock.advance(61)

    assert find_problems("default")[0].advice == "Start `celery worker -Q celery`."
    assert "start `celery worker -Q celery`" in Message.objects.get().explain().text
    register("default", record())
    assert "`-Q` option" in find_problems("default")[0].advice


@pytest.mark.parametrize(
    ("error", "expected"),
    [(Reject("wrong file"), []), (ValueError(), []), (KeyError(), ["task_fails"])],
)
def test_rejections_and_expected_errors_are_no_problem(clock, task, error, expected):
    def read():
        raise error

    upload = task(read, throws=(ValueError,))
    for _ in range(3):
        upload.delay()
    drain()
    clock.advance(61)

    assert [problem.code for problem in find_problems("default")] == expected


@pytest.mark.parametrize(("error", "is_fault"), [(Group.DoesNotExist(), False), (OSError(), True)])
def test_retries_for_an_annotated_error_are_no_problem(clock, app, task, caplog, error, is_fault):
    def index(self):
        raise self.retry(exc=error, countdown=600)

    names = {}
    exec(python_block("celery.md", "CELERY_TASK_ANNOTATIONS"), names)
    app.conf.task_annotations = names["CELERY_TASK_ANNOTATIONS"]
    del app.annotations
    indexing = task(index, bind=True, name="search.tasks.index_document")
    for _ in range(3):
        indexing.delay()
    clock.advance(1)
    causes = {m.subject: m.delivery.ending.retry_cause for m in drain(retries=False)}
    clock.advance(61)
    register("default", record(queues=("celery",), retry_errors=causes))

    assert [problem.code for problem in find_problems("default")] == ["task_fails"] * is_fault
    assert ("will be retried" in caplog.text) == is_fault


def test_retry_that_cannot_be_sent_is_a_problem(clock, task):
    def fetch(self):
        raise self.retry(kwargs={"unknown": 1})

    broken = task(fetch, bind=True)
    for _ in range(3):
        broken.delay()
    drain()
    clock.advance(61)

    assert [problem.code for problem in find_problems("default")] == ["task_fails"]


@pytest.mark.rule("29.8")
def test_failures_are_one_mail_despite_a_mail_handler_for_celery(
    task, admins, mailoutbox, monkeypatch, caplog
):
    mailer = AdminEmailHandler()
    mailer.setLevel(logging.ERROR)
    monkeypatch.setattr(logging.getLogger("celery"), "handlers", [mailer])
    divide = task(lambda: 1 / 0)
    task(lambda: bool(divide.apply(throw=False)), name="outer").delay()
    for _ in range(3):
        divide.delay()

    drain("celery")
    FailureMails("default").close()

    of_apply, of_worker = mailoutbox
    assert "raised unexpected" in of_apply.subject
    assert of_worker.subject.endswith("has failed 3 times: ZeroDivisionError")
    assert caplog.text.count("raised unexpected") == 4
