"""Lists, pages and bars count the children of a batch or a run as they are now."""

import re

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import DeadLetter
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, batch
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import MESSAGES, page_of, text_of, texts, words_of
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.integration.tasks.test_progress_bar import poll, url_of
from tests.support.runs import (
    any_task,
    broken,
    child,
    children_of,
    counting,
    default_queue,  # noqa: F401
    flaky,
    message_of,
    note,
    noted,
    redrive,
    start,
)

# ruff: noqa: F811 - the fixtures above


def ended_batch(*names):
    result = batch(list(map(noted, names)), then=counting())
    drain()
    return result


def listed_state(client, result):
    """Return the color and the words of the state in the admin's list."""
    page = text_of(client.get(MESSAGES, {"q": result.id}))
    (cell,) = re.findall(r'<td class="field-listed_state">(.*?)</td>', page)
    return re.search(r"mqlite-state is-(\w+)", cell)[1], texts(cell)


def listed_row(result):
    return mqlite("list", "--search", result.id).splitlines()[-1]


@pytest.mark.sample
def test_lists_show_the_failures_of_a_batch_until_they_are_retried(viewer):
    broken.update("bc")
    result = ended_batch(*"abc")
    _, second, third = children_of(result)
    color, words = listed_state(viewer, result)
    assert (color, words.endswith("· 2 of 3 failed")) == ("warn", True)
    assert listed_row(result).endswith(" 2 of 3 failed")
    assert 'mqlite-state is-warn"' in text_of(viewer.get(page_of(message_of(result))))
    (listed,) = answer("list", "--search", result.id)["messages"]
    assert listed["batch"] == {"total": 3, "failed": 2, "pending": 0}
    broken.clear()

    redrive(second)
    assert listed_state(viewer, result)[1].endswith("· 1 of 3 failed, 1 pending")
    redrive(third)
    drain()

    color, words = listed_state(viewer, result)
    assert (color, "failed" in words + listed_row(result)) == ("fine", False)


def test_queries_of_a_list_do_not_depend_on_its_batches(viewer):
    def queries():
        with CaptureQueriesContext(connection) as captured:
            assert "1 of 2 failed" in words_of(viewer.get(MESSAGES))
            assert "1 of 2 failed" in mqlite("list")
        return sum("mqlite_steps" in query["sql"] for query in captured)

    broken.add("b")
    ended_batch(*"ab")
    with_one = queries()

    for _ in range(3):
        ended_batch(*"ab")

    assert queries() == with_one > 0


def test_list_shows_no_error_of_a_call_that_has_completed():
    result = any_task.enqueue(*child(lambda context: flaky("mail")).args)
    drain()

    assert message_of(result).error_class == "ConnectionError"
    assert "ConnectionError" not in listed_row(result)


def pages(flow):
    flow.gather("pages", [noted(number) for number in range(3)])


def apologizing(flow):
    try:
        pages(flow)
    except StepFailed:
        flow.step("mail", note, "mail")
        raise


def failed_run(code):
    broken.add(2)
    run = start(code)
    drain()
    broken.clear()
    return run


@pytest.mark.urls("tests.integration.tasks.test_progress_bar")
@pytest.mark.parametrize(("code", "force"), [(pages, False), (pages, True), (apologizing, True)])
@pytest.mark.sample
def test_bar_of_a_failed_run_follows_the_retry_of_its_child(code, force):
    run = failed_run(code)
    url, shown = url_of(run), ("finished", "percent", "text")
    assert poll(url, *shown) == ("failed", True, 100, "2 of 3 succeeded. 1 failed.")

    assert DeadLetter.objects.redrive(children_of(run), force=force) == 1
    assert poll(url, *shown) == ("retrying", False, 66, "2 of 3 succeeded.")
    drain()

    assert poll(url, *shown) == ("failed", True, 100, "3 of 3 succeeded.")


@pytest.mark.parametrize("query", [{}, {"step": "pages"}])
@pytest.mark.parametrize("code", [pages, apologizing])
def test_page_of_a_failed_run_follows_the_retry_of_its_child(viewer, code, query):
    def timeline():
        page = text_of(viewer.get(page_of(message_of(run)), query))
        return texts(page.partition('class="mqlite-timeline"')[2].partition("</ol>")[0])

    run = failed_run(code)
    assert "2 of 3 succeeded, 1 failed, 0 pending" in timeline()
    assert "Error" in timeline()

    redrive(children_of(run)[2])
    assert "2 of 3 succeeded, 0 failed, 1 pending" in timeline()
    drain()

    assert "3 of 3 succeeded, 0 failed, 0 pending" in timeline()
    assert "Retried since its failure" in timeline()
    assert not re.search("Error|Broken", timeline())


@pytest.mark.sample
def test_show_has_the_outcome_of_a_retried_child():
    run = failed_run(apologizing)

    redrive(retried := children_of(run)[2])
    drain()

    step = answer("show", run.id)["steps"][0]
    assert step["status"] == "retried"
    assert step["counts"] == {"total": 3, "succeeded": 3, "failed": 0, "pending": 0}
    outcome = [step["children"][2][key] for key in ("id", "status", "value", "error")]
    assert outcome == [retried, "done", 2, None]
