"""The attempts that keep their logs, and how long a call keeps them."""

from itertools import count

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import connection
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.test.utils import CaptureQueriesContext

from django_mqlite import Reject, Retry, bulk_task, task, workflows
from django_mqlite.handlers import Handler
from django_mqlite.message import attempt_logs
from django_mqlite.message.mail import MAIL
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.testing import drain
from django_mqlite.types import Rejection
from django_mqlite.worker.inline.worker import deliver
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import claim_one, overwrite

from .conftest import texts
from .project import logger

pytestmark = pytest.mark.rule("34.2")


def run(**options):
    drain(raise_errors=False, **options)


def failing_until(last, **errors):
    """Return a function that logs the number of its run, and succeeds in the last one."""
    runs = count(1)

    def bake():
        logger.info("run %d", number := next(runs))
        if number < last:
            raise errors.get("error", OSError)

    return bake


@pytest.mark.parametrize(("keep_log", "last"), [(False, []), (True, ["run 3"])])
def test_each_failure_keeps_its_log_and_a_success_on_request(define, keep_log, last):
    result = define(failing_until(3), keep_log=keep_log).enqueue()

    run(retries=True)

    assert texts(result) == [["run 1"], ["run 2"], last]
    assert [log.attempt for log in result.logs()] == [1, 2, 3]
    assert async_to_sync(result.alogs)() == result.logs()


def test_silent_attempt_has_an_empty_log(define):
    def bake(context):
        if context.attempt == 2:
            logger.info("second")
        raise OSError

    result = define(bake, takes_context=True, max_attempts=3).enqueue()
    assert result.logs() == []

    run(retries=True)

    assert texts(result) == [[], ["second"], []]


def test_log_outlives_a_rollback(failing):
    def body():
        logger.info("created %s", Group.objects.create(name="bakers"))

    result = failing(body, atomic=True)
    run()

    assert (texts(result), Group.objects.count()) == ([["created bakers"]], 0)


def test_rejected_call_keeps_its_log(define):
    result = define(failing_until(2, error=Reject("NoFlour"))).enqueue()

    run()

    assert texts(result) == [["run 1"]]


def test_call_that_is_discarded_while_it_runs_keeps_its_log(define):
    def bake():
        logger.info("kneading")
        Message.objects.all().discard()

    result = define(bake).enqueue()
    run()

    assert DeadLetter.objects.get().dead_letter_reason == "Discarded"
    assert texts(result)[0][0] == "kneading"


def test_logs_are_dropped_with_their_failures(define):
    result = define(failing_until(24), max_attempts=30, keep_log=True).enqueue()

    run(retries=True)

    assert texts(result) == [[f"run {number}"] for number in range(4, 25)]
    assert len(Message.objects.get().log) == 21


@pytest.mark.parametrize(
    ("keep_log", "kept"), [(False, []), (True, ["run 1", "run 2", "run 3"])], ids=str
)
def test_uncounted_retries_are_one_attempt(define, keep_log, kept):
    bake = failing_until(3, error=Retry(delay=1, counts=False))
    result = define(bake, keep_log=keep_log).enqueue()

    run(retries=True)

    assert texts(result) == [kept]
    assert result.logs()[0].missing == 0


def test_run_keeps_the_lines_before_a_wait(define, clock):
    def order(flow):
        flow.step("knead", logger.info, "kneading")
        flow.sleep("rest", 60)
        flow.step("bake", logger.info, "baking")

    result = define(order, workflows.workflow, keep_log=True).enqueue()

    drain()
    clock.advance(61)
    drain()

    assert texts(result) == [["kneading", "baking"]]


def test_run_that_waits_after_a_failed_step_keeps_its_log(define, clock):
    def order(flow):
        try:
            flow.step("bake", failing_until(2))
        except workflows.StepFailed:
            flow.sleep("cool down", 60)
            raise

    result = define(order, workflows.workflow, max_attempts=1).enqueue()

    run()
    clock.advance(61)
    run()

    assert texts(result)[-1][0] == "run 1"


def test_only_the_failed_calls_of_a_list_keep_its_log(define):
    def bake(items: list[int]):
        logger.info("baking %s", items)
        return [Reject("Burnt") if item == 2 else None for item in items]

    bake = define(bake, bulk_task)
    results = [bake.enqueue(item) for item in (1, 2, 3)]

    run()

    assert list(map(texts, results)) == [[[]], [["baking [1, 2, 3]"]], [[]]]
    assert results[1].logs()[0].list_size == 3


def test_copies_of_the_log_of_a_list_share_a_limit(define, monkeypatch):
    def bake(items: list[int]):
        for number in range(100):
            logger.info("loaf %d", number)

    monkeypatch.setattr(attempt_logs, "MAX_LIST_SIZE", 600)
    bake = define(bake, bulk_task, keep_log=True)
    results = [bake.enqueue(item) for item in range(4)]

    drain()

    assert list(map(texts, results)) == [[["loaf 0", "loaf 99"]]] * 4


def test_mail_keeps_no_log(define):
    def send(message):
        logger.warning("posting the reset link")
        raise OSError

    for content_type in (MAIL, "text/plain"):
        Message.objects.enqueue("other", b"link", content_type=content_type)
        message = claim_one("other")
        with pytest.MonkeyPatch.context() as patch:
            handler = Handler(queue="other", function=send)
            patch.setattr("django_mqlite.worker.inline.worker.handler_of", lambda *_, h=handler: h)
            deliver(message, {}, "default")

    mail, other = Message.objects.order_by("pk")
    assert (len(mail.errors), mail.log) == (1, None)
    assert other.logs()[0].lines[0].text == "posting the reset link"


def test_repeated_settle_stores_the_log_once(define):
    Message.objects.enqueue("other", 1)
    (message := claim_one("other")).delivery.start_log().add(attempt_logs.Line(1, 1, "", "", "a"))

    for _ in range(2):
        assert settle_message("default", message, Rejection(reason="Burnt"), error="burnt")

    assert len(Message.objects.get().log) == 1


def statements_of(task):
    task.enqueue()
    with CaptureQueriesContext(connection) as queries:
        run()
    return [query["sql"] for query in queries]


def test_log_costs_statements_only_when_it_is_kept(define):
    def silent():
        pass

    def talking():
        logger.info("baking")

    def kept():
        talking()

    statements_of(plain := define(silent))
    expected = len(statements_of(plain))

    assert len(statements_of(define(talking))) == expected
    assert len(statements_of(define(kept, keep_log=True))) == expected + 2


@pytest.mark.parametrize("options", [{}, {"into": "other"}], ids=str)
def test_retry_keeps_the_earlier_logs(define, clock, options):
    result = define(failing_until(3), max_attempts=1).enqueue()
    run()
    clock.advance(1)

    DeadLetter.objects.all().retry(**options)
    run()

    assert texts(result) == [["run 1"], ["run 2"]]


def test_edited_copy_keeps_the_logs(failing):
    failing(logger.info, "kneading")
    run()

    copy = DeadLetter.objects.redrive_with(DeadLetter.objects.get().pk, {"args": [], "kwargs": {}})

    assert Message.objects.get(pk=copy.pk).logs()[0].lines[0].text == "kneading"


def test_export_has_the_logs(failing, tmp_path):
    result = failing(logger.info, "kneading")
    run()
    (path := tmp_path / "failed.jsonl").write_text(mqlite("export", "default"))
    DeadLetter.objects.all().delete()

    mqlite("import", path)

    assert texts(result) == [["kneading"]]


@pytest.mark.parametrize(
    "stored",
    ["text", {}, [1, {"lines": []}], [{"started_at": 1, "attempt": 1, "lines": [[1, -1, *"abc"]]}]],
    ids=str,
)
def test_damaged_column_is_replaced(define, stored):
    result = define(failing_until(2), max_attempts=1).enqueue()
    overwrite(Message.objects.all(), log=stored)

    run()

    assert texts(result) == [["run 1"]]


def test_result_that_is_gone_has_no_logs(failing):
    result = failing(logger.info, "kneading")
    run()
    DeadLetter.objects.all().delete()

    with pytest.raises(TaskResultDoesNotExist):
        result.logs()


def test_keep_log_must_be_a_flag():
    with pytest.raises(InvalidTask, match="keep_log must be True or False, not 'yes'"):
        task(keep_log="yes")(print)
