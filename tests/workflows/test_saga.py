"""Whatever happens, an order is charged at most once, and is then either shipped or refunded."""

import logging
from random import Random

import pytest

from django_mqlite import workflows
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from django_mqlite.worker.inline.worker import deliver
from django_mqlite.worker.upkeep.reaper import run_round, urgent_sweeps
from django_mqlite.workflows import cancel, send

from .shop import basket, fulfill, world

SEEDS = [
    0,
    103,
    *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 60)),
]

ACTIONS = ["charge", "reserve", "ship", "restock", "refund", "close"]
WEIGHTS = {
    "order": 2,
    "work": 22,
    "hold": 3,
    "pack": 9,
    "cancel": 1,
    "outage": 2,
    "redrive": 2,
    "decide": 3,
    "wait": 8,
}

VERSIONS = ["deployment", "flag first", "flag last"]

RIGHT = [
    [],
    ["charge", "ship"],
    ["charge", "refund"],
    ["charge", "reserve", "ship"],
    ["charge", "reserve", "restock", "refund"],
]


class Day:
    """Customers, operators and workers. A held message is running while others act."""

    def __init__(self, seed, clock):
        self.random, self.clock, self.held = Random(seed), clock, []
        world.reset(self.random, clock)

    def order(self):
        choice, orders = self.random.choice, []
        for number in range(choice([1, 1, 2])):
            shape = {name: choice(["step", "call"]) for name in ("charge", "ship", "refund")}
            shape |= {name: choice([True, False]) for name in ("is_nested", "has_alert")}
            orders.append([len(world.roots) + number, shape | {"version": choice(VERSIONS)}])
        root = (
            fulfill.using(ttl=60).enqueue(*orders[0])
            if len(orders) == 1
            else basket.enqueue(orders)
        )
        world.roots |= {order: root.id for order, _ in orders}

    def hold(self):
        self.held += Message.objects.claim("default", lock_duration=86_400)

    def work(self):
        self.hold()
        if self.held:
            world.version = self.random.choice([1, 2, 2])
            deliver(self.held.pop(self.random.randrange(len(self.held))), {}, "default")

    def pack(self):
        if world.runs:
            send(self.random.choice(list(world.runs.values())[-5:]), "packed")

    def cancel(self):
        if runs := [*world.roots.values(), *world.runs.values()]:
            cancel(self.random.choice(runs))

    def outage(self):
        world.down = set(self.random.sample(ACTIONS, self.random.choice([0, 1, 2, 3])))

    def redrive(self):
        error_class = self.random.choice([None, "ConnectionError", "StepFailed"])
        limit = self.random.choice([None, None, 2])
        self.retry(error_class=error_class, limit=limit)

    def retry(self, error_class=None, limit=None):
        letters = DeadLetter.objects.filter(queue="default").order_by("finished_at", "pk")
        letters = letters.filter(error_class=error_class) if error_class else letters
        letters.exclude(dead_letter_reason="Discarded")[:limit].retry()
        letters.filter(dead_letter_reason="Discarded")[:limit].retry(discarded=True)

    def decide(self):
        """Ask the provider about interrupted work, and resume its run with the truth or retry."""
        for letter in Message.objects.filter(state="dead_lettered").order_by("pk"):
            why = letter.explain()
            if why.code == "in_doubt" and (action := why.facts["step"].split("-")[0]) in ACTIONS:
                order = fulfill.get_backend().get_result(letter.message_id).args[0]
                truth = "done" if action in world.ledger.get(order, ()) else "failed"
                workflows.resume(letter, self.random.choice([truth, truth, "retry"]))

    def wait(self):
        self.clock.advance(self.random.choice([1, 10, 30]))
        run_round(urgent_sweeps(), "default")

    def recover(self):
        """End the outage and the deployment, and resume the failed runs."""
        world.down, world.version, world.is_calm = set(), 2, True
        for message in self.held:
            deliver(message, {}, "default")
        for _ in range(3):
            self.retry()
            for _ in range(4):
                drain()
                self.clock.advance(300)


@pytest.mark.parametrize("seed", SEEDS)
def test_charged_order_is_either_shipped_or_refunded(seed, clock, request):
    logging.disable()  # formatting the tracebacks would take most of the time
    request.addfinalizer(lambda: logging.disable(logging.NOTSET))
    Queue.objects.configure("default", max_attempts=2)
    day = Day(seed, clock)

    for action in day.random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=300):
        getattr(day, action)()
    day.recover()

    orders = {order: [a for a in done if a != "close"] for order, done in world.ledger.items()}
    assert {order: done for order, done in orders.items() if done not in RIGHT} == {}
    assert {done.count("close") for done in world.ledger.values()} == {1}
    assert not Message.objects.exclude(state__in=["completed", "dead_lettered"]).exists()
