"""Two tenants place orders with the same keys; each task must change its own tenant's order."""

from io import StringIO
from pathlib import Path

from django.conf import settings
from django.core.mail import send_mail
from django.core.management import call_command
from django.db import connection, transaction
from django.test import Client
from django_tenants.utils import schema_context

from django_mqlite.models import DeadLetter, Message, Queue, Schedule
from django_mqlite.task_backend import Call
from django_mqlite.workflows import batch
from tests.neighbors.customers.models import Customer, Domain
from tests.neighbors.shop.flows import schemas
from tests.neighbors.shop.models import Order
from tests.neighbors.shop.tasks import current_schema, export, refuse, require_order, session, ship
from tests.support.waiting import wait_until

from .common import admin_pages, logged_in, wait_for_worker

TASKS = ["ship", "ship_atomically", "ship_async", "ship_from_async_view"]
ORDERS = {"north": TASKS * 5, "south": TASKS[::-1] * 4}


def run():
    for name in ("public", "north", "south", "gone"):
        tenant = Customer.objects.create(schema_name=name)
        Domain.objects.create(tenant=tenant, domain=f"{name}.localhost")
    with connection.cursor() as cursor:
        cursor.execute("SELECT schemaname FROM pg_tables WHERE tablename = 'mqlite_messages'")
        assert cursor.fetchall() == [("public",)]
    place_orders()
    check_reused_sessions()
    check_duplicates()
    check_failed_calls()
    check_batches()
    check_workflows()
    check_mail()
    check_schedule()
    check_schedule_of_tenant()
    check_admin()
    check_receiver()
    delete_tenant()


def place_orders():
    for name, tasks in ORDERS.items():
        client = Client(headers={"host": f"{name}.localhost"})
        client.post("/order/ship/", {"name": name, "cancel": "1"})
        for task in tasks:
            assert client.post(f"/order/{task}/", {"name": name}).status_code == 200
    connection.set_schema_to_public()  # a request leaves its tenant active
    wait_for_worker()
    for name, tasks in ORDERS.items():
        with schema_context(name):
            orders = list(Order.objects.order_by("pk").values_list("name", "shipped_by"))
        assert orders == [(name, task) for task in tasks], orders
    calls = Message.objects.filter(subject__contains=".ship")
    assert calls.count() == sum(map(len, ORDERS.values()))


def check_reused_sessions():
    """Tasks of both tenants take turns on one session, and each sees only its own orders."""
    results = []
    with transaction.atomic():
        for name in [*ORDERS, "south"] * 14:  # two threads could split a strict alternation
            with schema_context(name):
                results.append((name, session.enqueue()))
    wait_for_worker()
    tenants_by_pid = {}
    for name, result in results:
        pid, path, names = session.get_result(result.id).return_value
        assert names == [name], names
        assert not any(other in path for other in ORDERS if other != name), path
        tenants_by_pid.setdefault(pid, set()).add(name)
    assert set(ORDERS) in tenants_by_pid.values(), tenants_by_pid


def check_duplicates():
    """Equal calls are one for each tenant, and a schema that a task selects ends with the task."""
    for task in (export, export.using(unique=False, message_id="export")):
        results = {}
        with transaction.atomic():
            for name in [*ORDERS] * 2:
                with schema_context(name):
                    result = task.enqueue("gone")
                assert results.setdefault(name, result).id == result.id
        wait_for_worker()
        tenant = "FakeTenant" if "MIDDLEWARE" in settings.MQLITE else "Customer"
        for name, result in results.items():
            result.refresh()
            assert result.return_value == [tenant, name], result.return_value
    for name in ORDERS:
        with schema_context(name):
            assert export.get_result("export").return_value == [tenant, name]


def check_failed_calls():
    """An operator in the public schema exports, imports, retries and edits the tenants' calls."""
    results = {}
    for name in ORDERS:
        with schema_context(name):
            results[name] = require_order.using(message_id="check").enqueue("unknown")
        assert results[name].wait(60).status == "FAILED"
    call_command("mqlite", "export", "default", stdout=(exported := StringIO()))
    Path("failed.jsonl").write_text(exported.getvalue())
    DeadLetter.objects.all().delete()
    call_command("mqlite", "import", "failed.jsonl")
    assert DeadLetter.objects.all().retry() == len(ORDERS)
    for name, result in results.items():
        assert require_order.get_result(result.id).wait(60).status == "FAILED"
        copy = DeadLetter.objects.redrive_with(result.id, {"args": [name], "kwargs": {}})
        assert copy.unique_key.count("@") == 1, copy.unique_key
        assert require_order.get_result(result.id).wait(60).return_value == name


def check_batches():
    for name in ORDERS:
        with schema_context(name):
            then = Call(current_schema.using(message_id="batch"))
            result = batch([Call(current_schema)], then=then)
        assert result.wait(60).return_value == name
        assert [outcome.value for outcome in result.batch.outcomes()] == [name]


def check_workflows():
    for name in ORDERS:
        with schema_context(name):
            schemas.using(message_id="run").enqueue()
    for name in ORDERS:
        with schema_context(name):
            assert schemas.get_result("run").wait(60).return_value == [name, name]


def check_mail():
    for name in ORDERS:
        with schema_context(name):
            send_mail(name, "", "shop@example.com", ["ann@example.com"])
    wait_for_worker("mqlite-mail")
    for name in ORDERS:
        with schema_context(name):
            assert Order.objects.get(shipped_by="mail").name == name


def check_schedule():
    """The threads that ran the tenants' tasks are back in the public schema."""
    last = Message.objects.latest("pk").pk
    ticks = Message.objects.filter(pk__gt=last, state="completed")
    tick = wait_until(ticks.first, "a tick of the schedule")
    assert current_schema.get_result(tick.message_id).return_value == "public"


def check_schedule_of_tenant():
    with schema_context("north"):
        Schedule.objects.create_schedule("north", every=1, task=current_schema)
    completed = Message.objects.filter(state="completed")
    tick = wait_until(
        lambda: next((m for m in completed.all() if m.properties.get("schedule") == "north"), None),
        "a tick of the tenant's schedule",
    )
    assert current_schema.get_result(tick.message_id).return_value == "north"


def check_admin():
    """Only the public schema's admin has the package's pages."""
    urls = admin_pages()
    for name, status in {"north": 404, "public": 200}.items():
        client = logged_in(f"{name}.localhost")
        for url in urls:
            assert client.get(url, follow=True).status_code == status, (name, url)


def check_receiver():
    """The follow-up of a failure changes the order of the call's own tenant."""
    for name in ORDERS:
        with schema_context(name):
            Order.objects.create(pk=1_000, name=name)
    shipped = Order.objects.filter(pk=1_000, shipped_by="ship")
    with schema_context("south"):
        refuse.enqueue(1_000)
        wait_until(shipped.exists, "the task that the receiver enqueues")
    with schema_context("north"):
        assert not shipped.exists()


def delete_tenant():
    queue = Queue.objects.get(name="default")
    queue.pause()
    with schema_context("gone"):
        result = ship.enqueue(1)
    Customer.objects.get(schema_name="gone").delete(force_drop=True)
    queue.resume()
    rejected = Message.objects.filter(message_id=result.id, state="dead_lettered")
    wait_until(rejected.exists, "the task of the deleted tenant to be rejected")
