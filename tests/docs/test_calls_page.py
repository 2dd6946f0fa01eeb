"""The code of "Find and change calls" does what its headings say."""

import re
import shlex
import sys
from io import StringIO
from types import ModuleType, SimpleNamespace

import pytest
from django.core.management import call_command

from django_mqlite import timing
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.pages import block_of, calls_of, python_block
from tests.support.source import ROOT

pytestmark = pytest.mark.django_db

PAGE = "calls.md"


@pytest.fixture(autouse=True)
def shop(monkeypatch, settings, make_queue, clock):
    """The tasks of the page."""
    settings.TASKS = {"default": {**settings.TASKS["default"], "QUEUES": ["default", "slow"]}}
    make_queue("default")
    make_queue("slow")
    module = ModuleType("shop.tasks")
    monkeypatch.setitem(sys.modules, "shop.tasks", module)
    exec(python_block(PAGE, "# shop/tasks.py"), vars(module))
    return module


def run(containing, **names):
    exec(python_block(PAGE, containing), names)
    return names


def fail_all():
    for message in Message.objects.claim("default", limit=10):
        message.reject("Declined")


def run_command(number):
    command = calls_of(block_of(PAGE, "console"))[number].command
    call_command(*shlex.split(command)[2:], "--yes", stdout=StringIO(), stderr=StringIO())


def test_page_is_short():
    assert len((ROOT / "docs" / PAGE).read_text(encoding="utf-8").split()) <= 700


@pytest.mark.parametrize("with_command", [False, True])
def test_failures_of_a_customer_since_tuesday_are_retried(shop, clock, with_command):
    shop.charge.enqueue(1, 42)
    fail_all()
    clock.advance(3 * 86_400)
    tuesday = timing.moment(timing.now_ms())
    wanted = [shop.charge.enqueue(2, 42), shop.charge.enqueue(customer_id=42, order_id=3)]
    shop.charge.enqueue(42, 420)
    fail_all()

    run_command(0) if with_command else run("failed.retry", tuesday=tuesday)

    retried = shop.charge.calls.exclude(state="failed").results()
    assert [result.id for result in retried] == [result.id for result in wanted]


def test_calls_of_endpoints_are_dropped_postponed_and_moved(shop):
    for endpoint in (6, 7, 8, 9) * 2:
        shop.send_webhook.enqueue(endpoint, {})

    run("endpoint-9")

    assert set(Message.objects.values_list("group_id", "state", "queue")) == {
        ("endpoint-6", "active", "default"),
        ("endpoint-7", "dead_lettered", "default"),
        ("endpoint-8", "scheduled", "default"),
        ("endpoint-9", "active", "slow"),
    }


def test_command_postpones_an_endpoint(shop):
    for endpoint in (7, 8):
        shop.send_webhook.enqueue(endpoint, {})

    run_command(1)

    assert Message.objects.get(state="scheduled", queue="slow").group_id == "endpoint-8"


def test_export_of_a_customer_runs_first(shop):
    *_, urgent = (shop.export.enqueue(customer, "") for customer in (41, 420, 42))

    run("priority=50")

    assert Message.objects.claim("default")[0].message_id == urgent.id


def test_waiting_calls_are_counted_per_customer(shop):
    shop.charge.enqueue(1, 42)
    drain("default")
    for order, customer in enumerate((42, 7, 42)):
        shop.charge.enqueue(order, customer)
    shop.charge.using(run_after=60).enqueue(5, 42)

    assert run("Count")["counts"] == {"customer-42": 3, "customer-7": 1}


def test_person_is_erased_even_from_a_running_call(shop):
    shop.export.enqueue(1, "ann@example.com")
    drain("default")
    for email in ("ann@example.com", "joann@example.com", "Ann@Example.com"):
        shop.export.enqueue(1, email)
    Message.objects.claim("default")

    assert run("erase(")["erased"] == 3

    assert [result.args for result in Message.objects.results()] == [[1, "joann@example.com"]]


def test_admin_of_an_order_shows_its_tasks(shop):
    shop.charge.enqueue(17, 42)
    drain("default")
    shop.charge.enqueue(170, 42)
    shop.export.using(correlation_id="order-17").enqueue(42, "")

    html = run("OrderAdmin")["OrderAdmin"].tasks(None, SimpleNamespace(pk=17))

    assert html == "<p>charge: SUCCESSFUL</p><p>export: READY</p>"


def test_upgrade_step_for_a_redrive_of_discarded_calls_retries_them(shop):
    page = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    (step,) = re.findall(r"redrive_queue`.* for discarded calls `(.*?)`", page)
    shop.export.enqueue(1, "")
    shop.export.calls.discard()

    assert eval(f"calls{step}", {"calls": shop.export.calls}) == 1
