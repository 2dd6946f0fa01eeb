"""Code that uses Playwright's synchronous API, which marks an event loop as running."""

import os
from contextlib import suppress
from threading import local

from celery import Task, signals
from django.core.mail import get_connection, send_mail
from django.db import connection, transaction
from django.tasks import signals as task_signals
from playwright.sync_api import sync_playwright

from django_mqlite import handler, task
from django_mqlite.task_backend import Call, Draft, enqueue_tasks
from django_mqlite.workflows import workflow
from tests.celery.workers import project as celery
from tests.celery.workers.project import note
from tests.support.chromium import ARGUMENTS, CHROMIUM

kept = local()


def launch(playwright):
    return playwright.chromium.launch(executable_path=CHROMIUM, args=ARGUMENTS).new_page()


def page():
    if not hasattr(kept, "page"):
        kept.page = launch(sync_playwright().start())
    return kept.page


def render(text):
    """Begin with a call that needs the mark before it reaches the browser."""
    with page().expect_console_message() as logged:
        page().evaluate("text => console.log(text)", text)
    note(logged.value.text)
    return logged.value.text


def query():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


@task
def plain(text):
    return render(text)


@task(atomic=True, max_attempts=1)
def atomic(text):
    render(text)
    return connection.in_atomic_block


@task(max_attempts=1)
def query_in_new_browser():
    render("querying")
    with transaction.atomic():
        plain.enqueue("rolled back")
        transaction.set_rollback(True)


@task
async def coroutine():
    note("coroutine")


@task(takes_context=True, max_attempts=1)
def use_the_package(context):
    render("package")
    context.set_progress(0.5)
    later = plain.using(run_after=3_600)
    first = later.using(message_id="first").enqueue("first")
    (second,) = later.enqueue_many([Draft("second")])
    enqueue_tasks([Call(later, "third")])
    first.refresh()
    mailer = get_connection("django_mqlite.mail.EmailBackend")
    send_mail("Report", "", "a@example.org", ["b@example.org"], connection=mailer)
    with suppress(TimeoutError):
        first.wait(timeout=0)
    return first.cancel() and second.cancel()


@workflow(max_attempts=1)
def steps(flow):
    flow.step("one", render, "step 1")
    render("between")
    flow.version("layout", 2)
    flow.sleep("pause", 0)
    flow.call("child", Call(plain, "child"))
    flow.atomic_step("two", render, "step 2")
    return flow.step("three", render, "step 3")


@handler("pages", atomic=True)
def handle(message):
    render(message.data)


def record_enqueue(task_result, **_):
    query()
    note(f"enqueued {task_result.args[0]}")


def record(task_result, **_):
    query()
    note(f"finished {task_result.task.name}")


@task(timeout=20, max_attempts=1)
def hang():
    with sync_playwright() as playwright:
        hanging = launch(playwright)
        note("hanging")
        hanging.wait_for_timeout(600_000)


@celery.task(bind=True)
def retried_page(self, text):
    render(text)
    if not self.request.retries:
        raise self.retry(countdown=0)
    return len(text)


@celery.task
def broken_page():
    render("broken")
    raise KeyError("boom")


class WithPage(Task):
    def before_start(self, *_):
        note(page().evaluate("'before_start'"))

    def after_return(self, *_):
        note(page().evaluate("'after_return'"))


@celery.task(base=WithPage)
def hooked_page():
    raise KeyError(render("hooked"))


def record_success(**_):
    query()
    note("success")


if os.environ["DJANGO_SETTINGS_MODULE"].endswith("browser_settings"):  # not in the tests' process
    task_signals.task_enqueued.connect(record_enqueue)
    task_signals.task_finished.connect(record)
    signals.task_success.connect(record_success)

if "MQLITE_TEST_EARLY_BROWSER" in os.environ:
    signals.worker_process_init.connect(lambda **_: page(), weak=False)

    @signals.worker_process_shutdown.connect
    def close(**_):
        page().context.browser.close()
        note("closed")
