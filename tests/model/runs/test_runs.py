"""Runs and batches behave like the reference model in random sequences of operations."""

from itertools import count
from random import Random

import pytest
from django.db import transaction
from hypothesis import note, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test

from django_mqlite import enqueue
from django_mqlite.handlers import get_handlers
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing.fake_clock import START_MS, FakeClock
from django_mqlite.worker.inline.worker import deliver
from django_mqlite.worker.upkeep.reaper import run_round, urgent_sweeps
from django_mqlite.workflows import Call, batch, cancel, send
from django_mqlite.workflows.recovery.claimed_children import discard_stopped
from tests.model.runs.nodes import UNFINISHED, Node
from tests.model.runs.programs import (
    Batch,
    Delivery,
    Leaf,
    Program,
    Stage,
    callback,
    calls_of,
    named_steps,
    random_fault,
    random_root,
    run,
)
from tests.model.runs.reference import LEASE, MAX_ATTEMPTS, Reference
from tests.model.sizes import sizes
from tests.model.world import empty_tables
from tests.support.workers import IS_POSTGRESQL

SHORT, LONG = (4, 50) if IS_POSTGRESQL else (12, 150)
"""Examples of 50 steps each: about 3 seconds, and about half a minute."""

OPERATIONS = {
    "cancel": lambda row: cancel(row.message_id),
    "discard": lambda row: Message.objects.discard(row.pk),
    "release": lambda row: Message.objects.release(row.pk, seen=row.lease_fingerprint or ""),
    "wake": lambda row: Message.objects.run_now(row.pk) or Message.objects.activate(row.pk),
    "redrive": lambda row: DeadLetter.objects.redrive([row.pk]),
    "purge": lambda row: DeadLetter.objects.purge([row.pk]),
    "prune": lambda row: Message.objects.filter(pk=row.pk, state="completed").delete()[0],
    "delete_waiting": lambda row: (
        Message.objects.filter(pk=row.pk).exclude(state="completed").delete()[0]
    ),
}
"""Each has a method of the same name in the model."""

STATES = {
    "release": ("locked",),
    "wake": ("waiting",),
    "redrive": ("dead_lettered",),
    "purge": ("dead_lettered",),
    "prune": ("completed",),
}
"""The states in which an operation usually has an effect, if they are not UNFINISHED."""

WEIGHTS = {
    "work": 12,
    "claim": 2,
    "deliver": 4,
    "sweep": 2,
    "advance": 2,
    "send": 3,
    "operate": 9,
    "overrun": 1,
}
CHOICES = [*OPERATIONS, "cancel", "discard", "wake", *["redrive"] * 7]


def label_of(message: Message) -> str:
    return message.data.get("value", message.data)["args"][0]


def stored(row: Message | None) -> tuple[str, str | None]:
    """Return the state and the result of a message as the model has them."""
    if row is None:
        return "gone", None
    if row.state in ("scheduled", "deferred"):
        return "waiting", None
    return row.state, row.dead_letter_reason if row.state == "dead_lettered" else row.result


class RunMachine(RuleBasedStateMachine):
    """Claims and deliveries are separate, so that every operation can come between them."""

    def __init__(self, clock: FakeClock) -> None:
        super().__init__()
        empty_tables()
        options = {"max_attempts": MAX_ATTEMPTS, "backoff_base": 0, "lock_duration": LEASE}
        Queue.objects.create_queue("default", **options)
        Queue.objects.create_queue("effects")
        clock.ms, Stage.specs = START_MS, {}
        self.clock, self.model, self.numbers = clock, Reference(), count()
        self.random = Random(0)
        self.rows: dict[str, Message] = {}
        self.held: list[tuple[Message, Node, object]] = []

    def compare(self) -> None:
        """Follow the changes of a sweep that the model allows; then all must be the same."""
        model, messages = self.model, list(Message.objects.order_by("pk"))
        rows = {label_of(row): row for row in messages if row.queue == "default"}
        self.rows |= rows
        actual = {label: stored(rows.get(label)) for label in self.rows}
        for node in model.nodes.values():  # a parent comes before its children
            state = actual.get(node.label)
            if state == ("dead_lettered", "Discarded") and model.may_discard(node):
                model.discard(node)
            elif state != ("locked", None) and model.must_release(node):
                model.release(node)
        for node in filter(model.may_wake, model.nodes.values()):
            if actual.get(node.label) == ("active", None):
                model.wake(node)
        assert actual == {node.label: (node.state, node.result) for node in model.nodes.values()}
        assert [row.data for row in messages if row.queue == "effects"] == model.effects

    def nodes(self, *states: str) -> list[Node]:
        return [node for node in self.model.nodes.values() if node.state in states]

    @rule(random=st.randoms(use_true_random=True))
    def act(self, random: Random) -> None:
        """Do one thing. Rules and strategies of Hypothesis are too uneven to reach deep states."""
        self.random = random
        if not self.nodes("dead_lettered", *UNFINISHED) or (
            not self.nodes(*UNFINISHED) and random.random() < 0.3
        ):
            self.start()
        (action,) = random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        note(action)
        getattr(self, action)()

    # Callers and operators

    def start(self) -> None:
        label, spec, members = f"r{next(self.numbers)}", random_root(self.random), None
        note(f"start {label}: {spec}")
        Stage.specs[label] = spec
        if isinstance(spec, Batch):
            members = calls_of(f"{label}/", spec.members)
            batch(members, then=Call(callback, label))
        else:
            run.enqueue(label)
        self.model.start(label, members)
        self.compare()

    def operate(self) -> None:
        operation, rolls_back = self.random.choice(CHOICES), self.random.random() < 0.1
        nodes = self.nodes(*STATES.get(operation, UNFINISHED))
        if self.random.random() < 0.1:
            nodes = list(self.model.nodes.values())
        runs = [node for node in nodes if not isinstance(Stage.specs[node.label], Leaf)]
        if nodes := runs if operation == "cancel" else nodes + runs:
            node = self.random.choice(nodes)
            note(f"{operation} {node.label}, {rolls_back=}")
            with transaction.atomic():
                answer = bool(OPERATIONS[operation](self.rows[node.label]))
                transaction.set_rollback(rolls_back)
            assert rolls_back or answer == getattr(self.model, operation)(node)
            self.compare()

    def send(self) -> None:
        any_state, is_none = self.random.random() < 0.1, self.random.random() < 0.2
        waits = [
            (node, name)
            for node in self.model.nodes.values()
            if (any_state or node.state in UNFINISHED)
            and isinstance(spec := Stage.specs[node.label], Program)
            for steps in named_steps(spec)
            for name, step in steps.items()
            if step.kind == "wait"
        ]
        if waits:
            node, name = self.random.choice(waits)
            value = None if is_none else next(self.numbers)
            note(f"send {name} to {node.label}")
            answer = send(self.rows[node.label].message_id, name, value)
            assert answer == self.model.send(node, name, value)
            self.compare()

    # Workers

    def advance(self, seconds: int = 0) -> None:
        seconds = seconds or self.random.choice([9, 10, 10, 90])
        self.clock.advance(seconds)
        self.model.now += seconds

    def sweep_once(self) -> bool:
        changes = 0
        for name, sweep in urgent_sweeps().items():
            if changed := run_round({name: sweep}, "default")[name]:
                self.compare()
            changes += changed
        return changes > 0

    def sweep(self) -> None:
        while self.sweep_once():
            pass
        model = self.model
        for is_due in (model.must_wake, model.must_discard, model.must_release):
            assert [node.label for node in model.nodes.values() if is_due(node)] == [], is_due

    def claim(self, most: int = 3) -> None:
        claimed = Message.objects.claim("default", limit=self.random.randint(1, most))
        stopped, discarded = discard_stopped("default", claimed), []
        for message in claimed:
            node = self.model.nodes[label_of(message)]
            if self.model.may_wake(node):
                self.model.wake(node)
            if message in stopped:
                assert self.model.may_not_start(node), node.label
                discarded.append(node)
            else:
                assert not self.model.must_not_start(node), node.label
                self.held.append((message, node, self.model.claim(node)))
        for node in discarded:
            self.model.discard(node)
        self.compare()

    def deliver(self, index: int | None = None) -> None:
        if not self.held:
            return
        index, fault = index or self.random.randrange(len(self.held)), random_fault(self.random)
        message, node, lease = self.held.pop(index)
        if fault and fault.kind == "cancel" and isinstance(Stage.specs[node.label], Leaf):
            fault = None
        number, is_held = next(self.numbers), self.model.holds(node, lease)
        Stage.delivery = real = Delivery(number, fault if is_held else None, self.act_on_engine)
        error = deliver(message, get_handlers(), "default")
        note(f"deliver {node.label}, {is_held=}, {fault}: {real.trace}, {error!r}")
        if is_held:  # otherwise, it may run code but must change nothing
            Stage.delivery = expected = Delivery(number, fault, self.act_on_model)
            self.model.deliver(node)
            assert real.trace == expected.trace
        self.compare()

    def overrun(self) -> None:
        """Deliver a message whose lease has expired, before a sweep releases it."""
        self.claim(most=1)
        self.advance(LEASE)
        self.deliver(-1)

    def work(self) -> None:
        for _ in range(self.random.randint(1, 3)):
            if not self.nodes("active"):
                self.sweep()
            if self.nodes("active"):
                self.claim(most=1)
                self.deliver(-1)

    def act_on_engine(self, operation: str, label: str) -> None:
        if operation == "write":
            enqueue("effects", label)
        else:
            assert OPERATIONS[operation](self.rows[label]) or operation == "cancel"

    def act_on_model(self, operation: str, label: str) -> None:
        if operation == "write":
            self.model.effects.append(label)
        else:
            getattr(self.model, operation)(self.model.nodes[label])


@pytest.mark.sample
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("examples", sizes(SHORT, LONG))
def test_runs_behave_like_the_model(clock, caplog, examples):
    caplog.set_level("CRITICAL", logger="django_mqlite")  # every failure is logged
    caplog.set_level("CRITICAL", logger="django.tasks")
    caplog.set_level("CRITICAL", logger="django.tasks")
    run_state_machine_as_test(lambda: RunMachine(clock), settings=settings(max_examples=examples))
