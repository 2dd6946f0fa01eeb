"""The manual's saga in several shapes and two versions, with providers that fail at random."""

from collections import defaultdict
from datetime import date

from django.tasks import task

from django_mqlite.models import Message
from django_mqlite.workflows import Call, Cancelled, StepFailed, WaitTimeout, cancel, workflow

UNDONE = (StepFailed, WaitTimeout, Cancelled)

TIMEOUT = 20

ENDS = ["date", "object", "late return", "discard", "late crash"]
"""The ways in which a request ends after it has had its effect."""


class World:
    """The providers, which honor idempotency keys, and the version of the next worker's code."""

    def reset(self, random, clock):
        self.random, self.clock = random, clock
        self.ledger = defaultdict(list)
        self.keys, self.unanswered, self.down = set(), set(), set()
        self.runs, self.roots = {}, {}
        self.version, self.is_calm = 1, False

    def has_flag(self):
        """Return whether the feature flag is on in the worker that happens to ask."""
        return self.random.random() < 0.7

    def request(self, context, action, order, key):
        # No queue can tell a shipment whose every reply is lost from one that has failed.
        is_shipment, message = action in ("ship", "reserve"), context.message
        if is_shipment and key in self.unanswered:
            return None
        faults = ["crash", "cancel", *ENDS * (6 if is_shipment else 1), *[None] * 8]
        if message.delivery_count == 1 or not is_shipment:
            faults += ["lost reply"]
        fault = None if self.is_calm else self.random.choice(faults)
        if fault == "cancel":
            cancel(self.roots[order])
        if action not in self.down and fault != "crash" and key not in self.keys:
            self.keys.add(key)
            self.ledger[order].append(action)
            if fault == "lost reply":
                self.unanswered.add(key)
        return self.end(message, action, fault)

    def end(self, message, action, fault):
        if fault in ("crash", "late crash"):
            Message.objects.release(message.pk, seen=message.lease_fingerprint)
        if fault == "discard":
            Message.objects.discard(message.pk)
        if fault == "late return":
            self.clock.advance(TIMEOUT + 1)
        if action in self.down or fault in ("crash", "late crash", "lost reply"):
            raise ConnectionError(action)
        return {"date": date(2026, 1, 31), "object": object()}.get(fault)


world = World()


@task(takes_context=True)
def request(context, action, order):
    return world.request(context, action, order, context.message.idempotency_key)


def perform(flow, name, order, how):
    action = name.partition("-")[0]
    if how == "step":
        flow.step(name, world.request, flow.context, action, order, flow.idempotency_key(name))
    else:
        flow.call(name, Call(request.using(timeout=TIMEOUT), action, order))


@workflow(timeout=TIMEOUT)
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


def charge_behind_flag(flow, order, shape):
    if shape["version"] == "flag first":
        is_new = world.has_flag() and flow.version("pay", 2) == 2
    else:
        is_new = flow.version("pay", 2) == 2 and world.has_flag()
    perform(flow, "charge-new" if is_new else "charge", order, shape["charge"])


def refund(flow, order, shape):
    if not shape["has_alert"]:
        perform(flow, "refund", order, shape["refund"])
        return
    try:
        perform(flow, "refund", order, shape["refund"])
    except StepFailed:
        flow.step("alert", int)
        raise


@workflow(timeout=TIMEOUT)
def fulfill(flow, order, shape):
    world.runs[order] = flow.id
    if shape["version"] != "deployment":
        charge_behind_flag(flow, order, shape)
    elif world.version == 2:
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
        refund(flow, order, shape)
        raise
    finally:
        perform(flow, "close", order, "step")


@workflow
def basket(flow, orders):
    flow.gather("orders", [Call(fulfill, *order) for order in orders])
