"""Tasks can keep a real browser, although Playwright marks an event loop as running."""

import pytest
from celery import chord
from django.core.management import call_command

from django_mqlite.models import Message
from tests.celery.workers.project import notes, total
from tests.support import workers
from tests.support.chromium import CHROMIUM
from tests.support.launchers import skip_without_network_namespaces
from tests.support.waiting import PATIENCE, wait_until

from .conftest import pools

ONE_SLOT = {"threads": "--threads=1", "processes": "--processes=1"}


@pytest.fixture
def browsing(pool, monkeypatch):
    if not CHROMIUM:
        pytest.skip("NOT TESTED: the browser tests need Chromium (apt-get install chromium)")
    skip_without_network_namespaces()
    from . import browsing  # noqa: PLC0415 - Playwright may not be installed

    monkeypatch.setattr(workers, "SETTINGS", "tests.pools.browser_settings")
    call_command("migrate", "mqlite_workflows", database=workers.ALIAS, verbosity=0)
    return browsing


def start(pool, *arguments, **variables):
    slots = ONE_SLOT.get(pool.name, "-c1")
    return pool.start(slots, *arguments, starts=1, launcher="only_loopback", **variables)


def outcome(result):
    result.wait(timeout=PATIENCE)
    assert not result.errors, result.errors[0].traceback
    return result.return_value


@pools(rarely=["threads", "processes"])
def test_tasks_and_the_package_work_beside_a_kept_browser(pool, database, browsing):
    for queue in ("default", "mqlite-mail", "pages"):
        database.queue(queue, dedup_window=60)
    worker = start(pool, "--queues=default,pages")

    outcome(browsing.atomic.enqueue("first"))
    assert outcome(browsing.plain.enqueue("second")) == "second"
    assert outcome(browsing.atomic.enqueue("third")) is True
    assert outcome(browsing.coroutine.enqueue()) is None
    assert outcome(browsing.use_the_package.enqueue()) is True
    assert outcome(browsing.steps.enqueue()) == "step 3"
    database.wait_gone(database.enqueue("pages", "handled"))

    worker.stop()
    assert {"finished atomic", "finished plain", "finished steps", "handled"} <= set(notes())
    assert {"enqueued first", "enqueued second", "enqueued third"} <= set(notes())
    assert Message.objects.filter(queue="mqlite-mail").count() == 1


@pools(rarely=["threads"])
def test_task_that_may_query_beside_a_browser_has_its_own_transaction(pool, browsing):
    worker = start(pool, DJANGO_ALLOW_ASYNC_UNSAFE="true")

    assert outcome(browsing.query_in_new_browser.enqueue()) is None
    assert outcome(browsing.atomic.enqueue("second")) is True

    worker.stop()
    assert not Message.objects.containing("rolled back").exists()


@pools("celery prefork", rarely=["celery threads"])
def test_celery_tasks_with_a_kept_browser_retry_and_end_their_chord(pool, browsing):
    worker = start(pool)

    members = [browsing.retried_page.s(text) for text in ("a", "bc")]
    assert chord(members)(total.s()).get(PATIENCE) == 3
    for failing in (browsing.broken_page, browsing.hooked_page):
        assert isinstance(failing.delay().get(PATIENCE, propagate=False), KeyError)

    worker.stop()
    assert notes().count("success") == 3
    assert notes()[-3:] == ["before_start", "hooked", "after_return"]


@pools(rarely=["celery prefork"])
def test_browser_can_last_as_long_as_its_process(pool, browsing):
    worker = start(pool, MQLITE_TEST_EARLY_BROWSER="1")

    assert browsing.retried_page.delay("abc").get(PATIENCE) == 3

    worker.stop()
    assert notes() == ["abc", "abc", "success", "closed"]


@pools(rarely=["threads"])
def test_timeout_ends_the_driver_of_playwright(pool, browsing, shared_clock, database):
    database.queue("default", lock_duration=3_600)
    worker = start(pool)
    result = browsing.hang.enqueue()
    wait_until(lambda: "hanging" in notes(), "the browser")

    shared_clock.advance(21)

    assert result.wait(timeout=PATIENCE).errors[0].exception_class is TimeoutError
    assert outcome(browsing.plain.enqueue("next")) == "next"
    worker.terminate()
    assert worker.exit_code() == 0
    assert "is stuck" not in worker.output
