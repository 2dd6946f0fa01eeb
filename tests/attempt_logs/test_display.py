"""The page and the command show logs, and they are as private as tracebacks."""

import re
from html import unescape

import pytest
from django.db import connection
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from django_mqlite import Reject, bulk_task, workflows
from django_mqlite.admin.messages.masking import MASK
from django_mqlite.models import DeadLetter, Message
from tests.integration.admin.pages import DEAD_LETTERS, MESSAGES, page_of
from tests.integration.mqlite_command.calls import answer, mqlite

from .conftest import texts
from .project import logger
from .test_attempts import failing_until, run


def logs_on_page(client, message=None):
    page = client.get(page_of(message or Message.objects.get())).content.decode()
    return re.findall(r'mqlite-log" tabindex="0"><pre>(.*?)</pre>', page, re.DOTALL)


def without_times(logs):
    return [re.sub(r"^[0-9:.]{12} ", "", unescape(log), flags=re.MULTILINE) for log in logs]


@pytest.mark.parametrize("last", [3, 4], ids=["succeeded", "failed"])
def test_page_has_the_log_of_each_attempt(define, viewer, last):
    define(failing_until(last), max_attempts=3, keep_log=True).enqueue()

    run(retries=True)

    expected = [f"INFO bakery.orders: run {number}" for number in (3, 2, 1)]
    assert without_times(logs_on_page(viewer)) == expected


def test_text_of_a_record_stays_text(failing, viewer):
    failing(lambda: logger.info("<b>\x1b[2J\u202e\n12:00:00.000 ERROR forged"))

    run()

    ((page,), shown) = logs_on_page(viewer), mqlite("show", Message.objects.get().pk)
    assert "&lt;b&gt;" in page
    assert "\u202e" not in page + shown
    assert "\x1b" not in shown
    assert "\n    12:00:00.000 ERROR forged" in page


def test_page_counts_the_missing_lines(failing, viewer):
    result = failing(lambda: [logger.info("loaf") for _ in range(1_000)])

    run()

    assert f"\n… {result.logs()[0].missing} lines are missing …\n" in logs_on_page(viewer)[0]


def test_page_has_the_end_of_a_log_with_many_short_lines(failing, viewer):
    failing(lambda: [logger.info(text) for text in (*["x\n" * 400] * 30, "the end")])

    run()

    assert logs_on_page(viewer)[0].endswith("the end")


def test_log_needs_view_body(failing, make_staff):
    failing(lambda: logger.info("the secret recipe"))
    run()

    response = make_staff("view_message", "view_deadletter").get(page_of(Message.objects.get()))

    assert "OSError" in response.text
    assert "<pre>Hidden: you may not view" in response.text
    assert "secret recipe" not in response.text


def hide_errors(text, message, part):
    return text.replace("hunter2", MASK).replace("swordfish", MASK) if part == "error" else ""


@pytest.mark.parametrize(
    "mask", [{"ADMIN_MASKED_KEYS": ["password"]}, {"ADMIN_BODY": hide_errors}], ids=["keys", "body"]
)
def test_log_is_masked(failing, viewer, settings, mask):
    failing(lambda secret: logger.info("trying %s\nnew password=swordfish", secret), "hunter2")
    run()

    settings.MQLITE = settings.MQLITE | mask

    expected = f"INFO bakery.orders: trying {MASK}\n    new password={MASK}"
    assert without_times(logs_on_page(viewer)) == [expected]


def test_log_of_a_list_is_hidden_if_its_values_are_masked(define, viewer, settings):
    def sign_in(items: list[dict]):
        logger.info("trying %s", [item["password"] for item in items])
        return [Reject("Refused"), None]

    sign_in = define(sign_in, bulk_task)
    for secret in ("hunter2", "swordfish"):
        sign_in.enqueue({"password": secret})
    run()
    assert "Log of its list of 2 calls" in viewer.get(page_of(DeadLetter.objects.get())).text

    settings.MQLITE = settings.MQLITE | {"ADMIN_MASKED_KEYS": ["password"]}

    (log,) = logs_on_page(viewer, DeadLetter.objects.get())
    assert log.startswith("Not shown: it can quote other calls")


@pytest.mark.rule("34.3")
def test_erase_removes_the_logs_that_mention_the_text_and_keeps_their_calls(define):
    def greet(number):
        logger.info("greeting %s", ["Zoë Meyer", "Zoë Meyerhof"][number])
        raise OSError

    greet = define(greet, max_attempts=1)
    results = [greet.enqueue(0), greet.enqueue(1)]
    run()

    Message.objects.filter(queue="other").erase("zoë meyer")
    assert texts(results[0]) == [["greeting Zoë Meyer"]]
    assert Message.objects.all().erase("zoë meyer") == 0

    assert list(map(texts, results)) == [[[]], [["greeting Zoë Meyerhof"]]]


@pytest.mark.rule("34.3")
def test_tenant_reaches_only_its_own_logs(define, in_schema, settings):
    with in_schema("acme"):
        result = define(failing_until(2), max_attempts=1).enqueue()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("django_mqlite.worker.running.executor.steps_around", lambda *_, **__: [])
        run()

    with in_schema("globex"):
        Message.objects.all().erase("run 1")
        assert not Message.objects.filter(log__isnull=False).exists()
        with pytest.raises(TaskResultDoesNotExist):
            result.task.get_result(result.id)

    with in_schema("acme"):
        assert texts(result) == [["run 1"]]


def test_lists_do_not_read_logs(failing, define, admin_client):
    def order(flow):
        flow.step("knead", logger.info, "kneading")

    task = failing(logger.info, "kneading").task
    define(order, workflows.workflow, keep_log=True).enqueue()
    run()
    task.enqueue()

    with CaptureQueriesContext(connection) as queries:
        for url in (MESSAGES, f"{MESSAGES}?state=completed", f"{MESSAGES}?q=fail", DEAD_LETTERS):
            assert admin_client.get(url).context["cl"].result_list
        for name in ("queue", "task"):
            url = reverse(f"admin:django_mqlite_{name}_changelist")
            assert admin_client.get(url).status_code == 200
        for command in ("list", "errors", "tasks", "peek default", "peek default --failed"):
            mqlite(*command.split())
        assert len(list(task.calls.results())) == 2
        assert len(DeadLetter.objects.peek("default")) == 1

    assert [query["sql"] for query in queries if re.search(r"\blog\b", query["sql"])] == []


def test_show_begins_with_the_last_error_and_its_log(define):
    define(failing_until(4), max_attempts=3).enqueue()
    run(retries=True)

    text = mqlite("show", Message.objects.get().pk)

    headings = [line.partition(",")[0] for line in text.splitlines()[1:] if line[0] != " "]
    assert headings == [
        *("attempt 3 failed", "log of attempt 3:", "stored fields:", "body"),
        *("attempt 2 failed", "log of attempt 2:", "attempt 1 failed", "log of attempt 1:"),
    ]
    assert re.findall("INFO bakery.orders: (.*)", text) == ["run 3", "run 2", "run 1"]
    assert text.count("Traceback") == 1


def test_show_keeps_arguments_and_properties_short(define):
    def order(flow, ids):
        raise Reject("NoFlour")

    define(order, workflows.workflow).enqueue(list(range(1_000, 1_051)))
    run()

    text = mqlite("show", id := Message.objects.get().pk)

    assert f'\n    "args": [{list(range(1_000, 1_051))}],\n' in text
    assert "mqlite.workflow" in answer("show", id)["properties"]
    assert "property" not in text


def test_json_of_show_has_the_logs(failing):
    result = failing(logger.warning, "no flour")
    run()

    (log,) = answer("show", Message.objects.get().pk)["logs"]

    time = log["lines"][0].pop("time")
    line = {"level": "WARNING", "logger": "bakery.orders", "text": "no flour", "number": 1}
    assert log == {"attempt": 1, "list_size": 1, "missing": 0, "lines": [line]}
    assert result.logs()[0].lines[0].time == result.enqueued_at.fromisoformat(time)
