"""The overview of a busy shop leads to its planted problems. The manual shows these pages."""

from random import Random

import pytest

from django_mqlite import timing
from django_mqlite.message import TASK
from django_mqlite.models import DeadLetter, Message, Queue, Task
from django_mqlite.monitoring.statistics.delivery_stats import DeliveryCounter
from django_mqlite.monitoring.statistics.task_counter import TaskCounter
from django_mqlite.queue.workers import register, unregister
from django_mqlite.testing import FakeClock
from tests.support.operations import overwrite, record, register_counted
from tests.support.task_runs import json_call, write

from .site import ALIAS, QUEUE
from .test_accessibility import serious_faults
from .test_admin import DEAD_LETTERS, MESSAGES, OVERVIEW

pytestmark = pytest.mark.xdist_group("browser")

WORKERS = ("app-1:4711:9f2c", "app-2:5120:41be")
OWN_QUEUES = ("images", "invoices")
TASKS = {
    "shop.tasks.resize": ("images", 180, 9_000),
    "shop.tasks.send_invoice": ("invoices", 420, 6_000),
    "shop.tasks.sync_stock": (QUEUE, 35, 14_000),
    "shop.tasks.sales_report": ("reports", 9_000, 300),
}
"""The queue, the usual milliseconds and the daily runs of each task."""

RUNS = """
from django_mqlite.testing import drain
from django_mqlite.workflows import send
from example_project.shop.tasks import fulfill
article, _ = Article.objects.get_or_create(name="Teapot")
customer = Customer.objects.create(name="Ada")
orders = [Order.objects.create(customer=customer, article=article) for _ in range(9)]
runs = [fulfill.enqueue(order.pk) for order in orders]
for run, event in zip(runs, ["packed", "packed", "pakced"]):
    send(run, event)
drain("fulfillment")
"""
STACK = """\
  File "/srv/shop/shop/tasks.py", line 48, in sales_report
    rates = exchange_rates(month)
  File "/srv/shop/shop/rates.py", line 12, in exchange_rates
    with urlopen(RATES_URL) as response:"""

TRACEBACK = """\
Traceback (most recent call last):
  File "/srv/shop/shop/tasks.py", line 64, in send_invoice
    number = billing.create_invoice(order)
  File "/usr/lib/python3.13/contextlib.py", line 85, in inner
    return func(*args, **kwds)
  File "/srv/shop/shop/billing.py", line 18, in create_invoice
    raise ConnectionError(f"{HOST} answered {response.status_code}")
ConnectionError: billing.example.com answered 503
"""
OUTAGE = ConnectionError("billing.example.com answered 503")
LAPTOP = {"width": 1366, "height": 768}


def count_a_day():
    random, now, deliveries = Random(1), timing.now_ms(), DeliveryCounter()
    tasks = {False: TaskCounter(), True: TaskCounter()}
    for task, (queue, usual_ms, runs) in TASKS.items():
        for ago in sorted((int(86_400_000 * random.random()) for _ in range(runs)), reverse=True):
            has_failed = queue == "invoices" and ago < 1_140_000
            state = "scheduled" if has_failed else "completed"
            waited, ran = (round(ms * random.lognormvariate(0, 0.4)) for ms in (12, usual_ms))
            tasks[has_failed].add(task, queue, (now - ago, 0, state, waited, ran))
            deliveries.add(queue, state, waited_ms=waited, ran_ms=ran, now=now - ago)
    for counter in tasks.values():
        write(counter, using=ALIAS)
    return deliveries.recent(now=now)


def enqueue(name, **kwargs):
    task, messages = f"shop.tasks.{name}", Message.objects.db_manager(ALIAS)
    return messages.enqueue(TASKS[task][0], json_call(**kwargs), content_type=TASK, subject=task)


def start(name, *, ago, **kwargs):
    with FakeClock(timing.moment(timing.now_ms() - ago * 1_000)):
        queue, messages = enqueue(name, **kwargs).queue, Message.objects.db_manager(ALIAS)
        return messages.claim(queue, worker=WORKERS[0], lock_duration=3_000)[0]


def fail(name, errors, *, ago, **kwargs):
    """Fail one attempt for each of the errors; a call with attempts left is retried later."""
    messages = Message.objects.db_manager(ALIAS)
    with FakeClock(timing.moment(timing.now_ms() - ago * 1_000)) as clock:
        call = enqueue(name, **kwargs)
        for number, error in enumerate(errors, 1):
            clock.advance(2 * number)
            (claimed,) = messages.claim(call.queue, worker=WORKERS[number % 2])
            clock.advance(0.2)
            claimed.abandon(delay=600 if number == len(errors) else 0, error=error)
    if errors[-1] is OUTAGE:
        *earlier, last = messages.get(pk=call.pk).errors
        overwrite(messages.filter(pk=call.pk), errors=[*earlier, last | {"traceback": TRACEBACK}])


@pytest.fixture
def shop(site, log_in):
    log_in(site.make_superuser())
    with site.worker():  # it registers the shop's schedule
        pass
    site.clear()
    shell = site.processes.start("runs", "example_project.manage", "shell", "-c", RUNS)
    assert shell.popen.wait(60) == 0, shell.output()
    site.processes.forget(shell)
    queues = Queue.objects.db_manager(ALIAS)
    for name in OWN_QUEUES:
        queues.create_queue(name)
    deliveries = count_a_day()
    fail("resize", [OSError("cannot identify 'scan-0412.heic'")] * 10, ago=11_000, image_id=412)
    for number in range(4):
        errors = [TimeoutError("The read operation timed out"), *[OUTAGE] * 9]
        fail("send_invoice", errors, ago=1_140 - 300 * number, order_id=4_700 + number)
    for order in range(4_704, 4_707):
        fail("send_invoice", [OUTAGE] * 3, ago=20, order_id=order)
    report = start("sales_report", ago=840, month="November")
    report.set_progress(0.4, "converting currencies")
    start("resize", ago=1, image_id=812, size="large")
    for image in range(813, 816):
        enqueue("resize", image_id=image, size="large")
    names = tuple(queue.name for queue in queues.using(ALIAS))
    first, second = (
        record(worker, names, host=worker[:5], slots=8, in_flight=busy)
        for worker, busy in zip(WORKERS, (2, 0), strict=True)
    )
    register_counted(ALIAS, first, deliveries, stacks={STACK: [report.lease_fingerprint]})
    register(ALIAS, second)
    yield
    for worker in WORKERS:
        unregister(ALIAS, worker)
    site.clear()
    Task.objects.using(ALIAS).delete()
    for name in OWN_QUEUES:
        queues.delete_queue(name)


def fits(page):
    return page.locator(".mqlite").evaluate("page => page.getBoundingClientRect().bottom") <= 768


def test_overview_leads_to_each_problem(page, site, shop, shoot):
    url = site.with_only_tasks()
    page.set_viewport_size(LAPTOP)
    page.goto(url + OVERVIEW)

    page.get_by_role("listitem").filter(has_text="“pakced”").get_by_role("link").click()
    buttons = page.get_by_role("group", name="Actions").locator(".mqlite-button")
    assert buttons.all_inner_texts()[:2] == ["Send an event", "Cancel run…"]
    buttons.first.click()
    page.get_by_role("button", name="Send").click()
    page.get_by_text("was sent").wait_for()

    page.goto(url + OVERVIEW)
    shoot("overview")
    assert page.locator(".mqlite-queues tbody tr").count() == 5
    assert fits(page)
    assert serious_faults(page, page.url) == []
    page.get_by_role("link", name="Stack").click()
    assert "in exchange_rates" in page.get_by_role("region", name="Stack").inner_text()

    page.get_by_role("link", name="Calls").first.click()
    page.wait_for_url(url + MESSAGES)
    shoot("calls")
    assert serious_faults(page, page.url) == []
    page.get_by_role("link", name="Workflow runs").click()
    page.wait_for_url("**runs=waiting")
    assert page.get_by_role("cell", name="the event “packed”").count() == 6

    page.get_by_role("link", name="Statistics").click()
    page.get_by_role("link", name="resize").click()
    assert "Queued: 3" in page.locator(".mqlite-figures").inner_text()


def test_traceback_is_two_clicks_from_the_overview(page, site, shop, shoot):
    page.set_viewport_size(LAPTOP)
    page.goto(site.with_only_tasks() + OVERVIEW)

    page.get_by_role("link", name="Failed tasks").first.click()
    page.wait_for_url(f"**{DEAD_LETTERS}")
    shoot("failed-tasks")
    page.get_by_role("link", name="send_invoice(order_id=4703)").first.click()

    page.get_by_text("raise ConnectionError").wait_for()
    shoot("failed-task")
    assert fits(page)
    assert serious_faults(page, page.url) == []


def test_one_error_is_retried_in_three_clicks_without_scripts(browser, context, site, shop):
    with browser.new_context(java_script_enabled=False) as plain:
        plain.add_cookies(context.cookies())
        page = plain.new_page()
        page.goto(site.with_only_tasks() + OVERVIEW)

        page.get_by_role("main").get_by_role("link", name="Failed tasks").click()
        page.get_by_role("button", name="Retry 4 tasks").click()
        page.get_by_role("button", name="Retry", exact=True).click()

        page.get_by_text("4 tasks will run again.").wait_for()
    assert [letter.error_class for letter in DeadLetter.objects.using(ALIAS)] == ["OSError"]


def test_phone_shows_the_task_and_the_whole_reason_before_a_retry(page, site, log_in):
    log_in(site.make_superuser())
    reason = "x" * 150
    site.enqueue(json_call(), content_type=TASK, subject="shop.tasks.charge_card")
    site.claim().reject(reason)
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(site.with_only_tasks() + DEAD_LETTERS)

    for selector in (".mqlite-groups", ".mqlite-confirm"):
        cell = page.locator(f"{selector} tbody th")
        assert {"shop.tasks.charge_card", reason} <= {*cell.inner_text().split()}
        assert cell.evaluate("cell => cell.getBoundingClientRect().left + cell.scrollWidth") <= 390
        page.locator(selector).get_by_role("button", name="Retry").click()

    page.get_by_text("1 task will run again.").wait_for()


@pytest.mark.exhaustive
@pytest.mark.parametrize("theme", ["", "unfold"])
def test_counts_of_the_overview_fit_a_phone(page, site, shop, theme):
    page.set_viewport_size({"width": 390, "height": 800})

    page.goto((site.themed(theme) if theme else site.url) + OVERVIEW)

    for box in (page.locator("html"), page.locator("#mqlite-queues-box")):
        assert box.evaluate("box => box.scrollWidth <= box.clientWidth")
