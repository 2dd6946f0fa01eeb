"""{% mqlite_progress %} with Celery's tasks."""

from datetime import UTC, datetime

import pytest
from celery import chord, group
from celery.exceptions import Ignore

from django_mqlite.celery.store import MAX_SEARCHED
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.integration.tasks.test_progress_bar import poll, render, url_of

pytestmark = pytest.mark.urls("tests.integration.tasks.test_progress_bar")


@pytest.fixture
def reported(app, add):
    """Return the percent and the text of a running task that has reported this meta."""

    def reported(meta):
        result = add.delay(1, 2)
        Message.objects.claim("celery")
        app.backend.store_result(result.id, meta, "PROGRESS")
        return poll(url_of(result), "percent", "text")[1:]

    return reported


@pytest.mark.parametrize("given", [lambda r: r, lambda r: r.id], ids=["result", "id"])
def test_bar_follows_a_task_through_its_states_and_a_retry(task, clock, given):
    views = []

    @task(bind=True)
    def load(self):
        views.append(poll(url, "percent"))
        if not self.request.retries:
            raise self.retry(countdown=600)
        self.update_state(state="PROGRESS", meta={"current": 1, "total": 4, "description": "row 1"})
        views.append(poll(url, "percent", "text"))
        return "4 rows"

    url = url_of(given(load.delay()))
    assert poll(url, "percent", "finished") == ("waiting", 0, False)
    drain(retries=False)
    assert poll(url, "finished") == ("retrying", False)
    clock.advance(601)
    drain()

    assert views == [("running", None), ("running", None), ("running", 25, "row 1")]
    assert poll(url, "percent", "result", "finished") == ("successful", 100, None, True)


@pytest.mark.parametrize(
    ("meta", "shown"),
    [
        ({"progress": 40, "secret": "x"}, (40, "")),
        ({"percent": "12.6", "text": "a\u202eb"}, (13, "a\\u202eb")),
        ({"done": 9, "total": 3}, (100, "")),
        ({"current": 1, "total": 0}, (None, "")),
        ({"current": float("inf"), "total": float("inf"), "description": ["x"]}, (None, "")),
        ({"progress": {"a": 1}}, (None, "")),
        ("half", (None, "")),
    ],
)
def test_bar_reads_the_usual_keys_and_nothing_else(reported, meta, shown):
    assert reported(meta) == shown


def test_result_and_error_are_sent_only_on_request(task, fail):
    value = {"at": datetime(2026, 1, 1, tzinfo=UTC), "rate": float("nan")}
    done, failed = task(lambda: value).delay(), fail.delay()
    drain()

    assert poll(url_of(failed), "error") == ("failed", None)
    assert poll(url_of(failed, "show_error=True"), "error") == ("failed", "'boom'")
    assert poll(url_of(done, "show_result=True"), "result") == (
        "successful",
        {"at": "2026-01-01 00:00:00+00:00", "rate": "NaN"},
    )


def test_bar_waits_for_the_last_task_of_a_canvas(task, add, total, fail):
    quiet = task(ignore_result=True)(lambda: None)
    canvases = [
        add.s(1, 2) | add.si(1, 2),
        chord([add.s(1, 2), add.s(3, 4)], total.s()),
        fail.s() | add.si(1, 2),
        add.s(1, 2) | quiet.si(),
    ]
    urls = [url_of(canvas.delay().id) for canvas in canvases]
    assert [poll(url, "finished") for url in urls] == [("waiting", False)] * 4

    drain()

    assert list(map(poll, urls)) == ["successful", "successful", "failed", "unknown"]


def test_bar_waits_for_the_chain_that_replaces_its_task(task, add):
    @task(bind=True)
    def delegate(self):
        raise self.replace(add.s(1, 2).set(queue="later") | add.s(3))

    url = url_of(delegate.delay())
    drain("celery")
    assert poll(url) == "waiting"

    drain("later", "celery")
    assert poll(url) == "successful"


def test_task_that_is_not_found_waits_only_behind_a_large_backlog(app, add):
    assert poll(url_of(app.AsyncResult("expired")), "finished") == ("unknown", True)

    group([add.s(1, 2)] * MAX_SEARCHED).delay()

    assert poll(url_of(app.AsyncResult("far behind"))) == "waiting"
    assert 'data-status="unknown"' in render("only an id")


def test_bar_claims_no_outcome_that_was_not_stored(task, add):
    @task(bind=True)
    def give_up(self):
        self.update_state(state="PROGRESS", meta={"progress": 50})
        raise Ignore

    @task(ignore_result=True)
    def quiet(is_broken):
        add.apply_async((1, 2), queue="later")  # it names this task as its parent
        assert not is_broken

    urls = list(map(url_of, [give_up.delay(), quiet.delay(False), quiet.delay(True)]))
    drain("celery")

    assert [poll(url, "finished") for url in urls] == [("unknown", True)] * 2 + [("failed", True)]


def test_revoked_task_has_failed(add):
    url = url_of(result := add.delay(1, 2))

    result.revoke()

    assert poll(url, "finished", "label") == ("failed", True, "Cancelled.")


def test_eager_task_and_unknown_id_need_no_polling(add):
    assert 'data-url="" ' in (eager := render(add.apply((1, 2))))
    assert 'data-status="successful"' in eager
    assert 'data-status="unknown"' in render("no such id")


def test_group_is_refused(add):
    with pytest.raises(TypeError, match="not a value of type GroupResult"):
        render(group([add.s(1, 2)]).delay())
