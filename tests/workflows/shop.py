"""The manual's saga in several shapes and two versions, with providers that fail at random.

It uses only the API of 0.2.0, so that the same test can be run against that release.
"""

from collections import defaultdict

from django_mqlite.models import Message
from django_mqlite.task_backend.compat import task
from django_mqlite.workflows import Call, Cancelled, StepFailed, WaitTimeout, cancel, workflow

UNDONE = (StepFailed, WaitTimeout, Cancelled)


class World:
    """The providers, which honor idempotency keys, and the version of the next worker's code."""

    def reset(self, random):
        self.random = random
        self.ledger = defaultdict(list)
        self.keys, self.down = set(), set()
        self.runs, self.roots = {}, {}
        self.version, self.is_calm = 1, False

    def request(self, context, action, order, key):
        # No queue can tell a shipment whose every reply is lost from one that has failed.
        is_shipment = action in ("ship", "reserve")
        if is_shipment and key in self.keys:
            return
        faults = ["crash", "cancel", *[None] * 8]
        if context.message.delivery_count == 1 or not is_shipment:
            faults += ["late crash", "lost reply"]
        fault = None if self.is_calm else self.random.choice(faults)
        if fault == "cancel":
            cancel(self.roots[order])
        if action not in self.down and fault != "crash" and key not in self.keys:
            self.keys.add(key)
            self.ledger[order].append(action)
        if fault in ("crash", "late crash"):
            Message.objects.release(context.message.pk, seen=context.message.lease_fingerprint)
        if action in self.down or fault not in (None, "cancel"):
            raise ConnectionError(action)


world = World()


@task(takes_context=True)
def request(context, action, order):
    world.request(context, action, order, context.message.idempotency_key)


def perform(flow, name, order, how):
    action = name.partition("-")[0]
    if how == "step":
        flow.step(name, world.request, flow.context, action, order, flow.idempotency_key(name))
    else:
        flow.call(name, Call(request, action, order))


@workflow
def dispatch(flow, order, shape):
    perform(flow, "reserve", order, "step")
    try:
        flow.sleep("pick", 10)
        perform(flow, "ship", order, shape["ship"])
    except UNDONE:
        perform(flow, "restock", order, shape["refund"])
        raise


def charge_in_version_2(flow, order, how):
    perform(flow, "charge-new" if flow.version("pay", 2) == 2 else "charge", order, how)


@workflow
def fulfill(flow, order, shape):
    world.runs[order] = flow.id
    if world.version == 2:
        charge_in_version_2(flow, order, shape["charge"])
    else:
        perform(flow, "charge", order, shape["charge"])
    try:
        flow.wait("packed", timeout=300)
        if shape["is_nested"]:
            flow.call("dispatch", Call(dispatch, order, shape))
        else:
            perform(flow, "ship", order, shape["ship"])
    except UNDONE:
        perform(flow, "refund", order, shape["refund"])
        raise
    finally:
        perform(flow, "close", order, "step")


@workflow
def basket(flow, orders):
    flow.gather("orders", [Call(fulfill, *order) for order in orders])
