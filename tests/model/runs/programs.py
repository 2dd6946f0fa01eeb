"""Random programs, and the functions that play them on the engine and on the model alike."""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

from django.tasks import task

from django_mqlite import Reject
from django_mqlite.workflows import Call, Cancelled, StepFailed, WaitTimeout, workflow


class Leaf(NamedTuple):
    """A task that adds `siblings` to its batch or gather."""

    siblings: tuple[Spec, ...] = ()


class Step(NamedTuple):
    """A call of the Flow method `kind`. `then` says how the program reacts to its exception."""

    kind: str
    argument: Any
    then: str


class Program(NamedTuple):
    steps: tuple[Step, ...]
    compensation: tuple[Step, ...]


class Batch(NamedTuple):
    members: tuple[Spec, ...]


Spec = Leaf | Program | Batch


KINDS = ["gather"] * 4 + ["step", "atomic_step", "wait"] * 2 + ["sleep", "version"]


def random_root(random: Random) -> Program | Batch:
    if random.random() < 0.25:
        return Batch(random_children(random, depth=1))
    return random_program(random, depth=0)


def random_children(random: Random, depth: int) -> tuple[Spec, ...]:
    def child() -> Spec:
        chance = random.random() * depth**2
        if chance < 0.35:
            return random_program(random, depth)
        return Leaf(random_children(random, depth + 1) if chance < 0.55 else ())

    return tuple(child() for _ in range(random.choice([0, 1, 1, 2, 2, 3])))


def random_program(random: Random, depth: int) -> Program:
    def step() -> Step:
        kind = random.choice(KINDS)
        argument = {
            "gather": lambda: random_children(random, depth + 1),
            "wait": lambda: random.choice([None, None, 0, 10, 100]),
            "sleep": lambda: random.choice([0, 10]),
        }.get(kind, lambda: None)()
        return Step(kind, argument, random.choice(["raise", "raise", "compensate", "ignore"]))

    steps = tuple(step() for _ in range(random.randint(1, 2 if depth else 4)))
    return Program(steps, tuple(step() for _ in range(random.randint(0, 2))))


class Fault(NamedTuple):
    """Something that happens in a delivery, when `after` functions of steps have returned."""

    kind: str
    after: int


def random_fault(random: Random) -> Fault | None:
    kind = random.choice(["fail", "reject"] * 3 + ["cancel", "discard", "release"] + [""] * 12)
    return Fault(kind, after=random.choice([0, 0, 1])) if kind else None


@dataclass
class Delivery:
    """A delivery on one side. `act(operation, label)` reaches that side; `trace` is what it saw."""

    number: int
    fault: Fault | None
    act: Callable[[str, str], object]
    calls: int = 0
    trace: list[tuple] = field(default_factory=list)


class Stage:
    """The specs by the label of their message, and the current delivery."""

    specs: dict[str, Spec]
    delivery: Delivery


def calls_of(prefix: str, specs: tuple[Spec, ...]) -> list[Call]:
    labelled = {f"{prefix}{index}": spec for index, spec in enumerate(specs)}
    Stage.specs |= labelled
    return [Call(leaf if isinstance(spec, Leaf) else run, key) for key, spec in labelled.items()]


def named_steps(program: Program) -> tuple[dict[str, Step], dict[str, Step]]:
    """Return the steps and those of the compensation by their names."""
    return (
        {f"s{index}": step for index, step in enumerate(program.steps)},
        {f"c{index}": step for index, step in enumerate(program.compensation)},
    )


def work(label: str, name: str, *, atomic: bool = False) -> str:
    """Do the work of a step or a task; return a value that differs between deliveries."""
    delivery, value = Stage.delivery, f"{label} {name} {Stage.delivery.number}"
    delivery.trace.append(("called", name))
    delivery.calls += 1
    if atomic:
        delivery.act("write", value)
    match delivery.fault:
        case Fault(kind, after) if after == delivery.calls - 1:
            if kind == "fail":
                raise ValueError("a failed attempt")
            if kind == "reject":
                raise Reject("Broken")
            if not atomic:  # another connection would have to wait for the step
                delivery.act(kind, label)
    return value


def play_step(flow: Any, label: str, name: str, step: Step) -> object:
    match step.kind:
        case "gather":
            return flow.gather(name, calls_of(f"{label}/{name}.", step.argument))
        case "version":
            return flow.version(name, 2)
        case "wait" | "sleep":
            return getattr(flow, step.kind)(name, step.argument)
    return getattr(flow, step.kind)(name, work, label, name, atomic=step.kind == "atomic_step")


def play_steps(flow: Any, label: str, steps: dict[str, Step], undo: dict[str, Step]) -> None:
    trace = Stage.delivery.trace
    for name, step in steps.items():
        try:
            trace.append((name, play_step(flow, label, name, step)))
        except (StepFailed, WaitTimeout, Cancelled) as error:
            trace.append((name, error.reason, values_of(getattr(error, "outcomes", ()))))
            if step.then == "compensate":
                play_steps(flow, label, undo, {})
            if step.then != "ignore":
                raise


def values_of(outcomes: Any) -> list[tuple]:
    return [(outcome.succeeded, outcome.value) for outcome in outcomes]


def play_run(flow: Any, label: str) -> str:
    play_steps(flow, label, *named_steps(Stage.specs[label]))
    return work(label, "end")


def play_leaf(batch: Any, label: str) -> str:
    if siblings := Stage.specs[label].siblings:
        batch.add(calls_of(f"{label}+", siblings))
    return work(label, "task")


def play_callback(batch: Any, label: str) -> str:
    Stage.delivery.trace.append((batch.succeeded, batch.failed, values_of(batch.outcomes())))
    return work(label, "callback")


@workflow
def run(flow, label):
    return play_run(flow, label)


@task(takes_context=True)
def leaf(context, label):
    return play_leaf(context.batch, label)


@task(takes_context=True)
def callback(context, label):
    return play_callback(context.batch, label)
