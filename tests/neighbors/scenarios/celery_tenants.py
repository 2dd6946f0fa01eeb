"""Two tenants derive the ids of Celery's tasks from the same primary key."""

from asgiref.sync import async_to_sync
from celery import chord, current_app
from celery.result import AsyncResult, GroupResult
from django.db import transaction
from django_tenants.utils import schema_context

from tests.neighbors.customers.models import Customer
from tests.neighbors.reports.tasks import await_shipping, collect, name_of, refuse
from tests.neighbors.shop.models import Order
from tests.support.waiting import PATIENCE, wait_until

TENANTS = ["north", "south"]


def in_each(function, schemas=TENANTS):
    results = []
    for schema in schemas:
        with schema_context(schema):
            results.append(function())
    return results


def outcome(id):
    return AsyncResult(id).get(timeout=PATIENCE, propagate=False)


def states(id):
    return in_each(lambda: AsyncResult(id).state)


def run():
    for name in TENANTS:
        Customer.objects.create(schema_name=name)
        with schema_context(name):
            Order.objects.create(pk=7, name=name)
    check_results()
    check_generated_ids()
    check_progress()
    check_revocations()
    check_chords()


def check_results():
    in_each(lambda: name_of.apply_async([7], task_id="name-7"))
    in_each(lambda: refuse.apply_async([7], task_id="refuse-7"))
    assert in_each(lambda: outcome("name-7")) == TENANTS
    assert in_each(lambda: outcome("refuse-7").args[0]) == TENANTS

    async def in_view():
        return AsyncResult("name-7").result

    assert in_each(async_to_sync(in_view)) == TENANTS
    assert AsyncResult("name-7").state == "PENDING"
    in_each(AsyncResult("name-7").forget, ["north"])
    assert states("name-7") == ["PENDING", "SUCCESS"]


def check_generated_ids():
    for task, state in ((name_of, "SUCCESS"), (refuse, "FAILURE")):
        with schema_context("north"):
            id = task.delay(7).id
        outcome(id)
        in_each(AsyncResult(id).forget, ["south"])
        assert states(id) == [state, "PENDING"]


def check_progress():
    in_each(lambda: await_shipping.apply_async([7], task_id="ship-7"))
    wait_until(lambda: states("ship-7") == ["PROGRESS"] * 2, "both tasks to report")
    assert in_each(lambda: AsyncResult("ship-7").info["text"]) == TENANTS
    for (reply,) in in_each(lambda: current_app.control.inspect().query_task("ship-7").values()):
        assert [(id, info["id"]) for id, (_, info) in reply.items()] == [("ship-7", "ship-7")]
    in_each(lambda: Order.objects.update(shipped_by="hand"))
    in_each(lambda: outcome("ship-7"))


def check_revocations():
    with transaction.atomic():
        in_each(lambda: name_of.apply_async([7], task_id="sent-7"))
        in_each(lambda: current_app.control.revoke(["sent-7", "unsent-7"]), ["north"])
        in_each(lambda: name_of.apply_async([7], task_id="unsent-7"))
    for id in ("sent-7", "unsent-7"):
        in_each(lambda id=id: outcome(id))
        assert states(id) == ["REVOKED", "SUCCESS"]


def check_chords():
    def send():
        members = [name_of.s(7).set(task_id=f"part-{n}") for n in (1, 2)]
        chord(members, collect.s(), task_id="parts-7").apply_async(task_id="all-7").parent.save()

    with transaction.atomic():
        in_each(send)
    assert in_each(lambda: outcome("all-7")) == [[name] * 3 for name in TENANTS]
    assert in_each(lambda: GroupResult.restore("parts-7").get()) == [[name] * 2 for name in TENANTS]
