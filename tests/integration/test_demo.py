"""The demo accounts for every order and reports each one that is missing."""

import os
import re
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from example_project.demo.accounts import Evidence, Fulfillment, TaskFact, audit
from example_project.demo.customers import Answer, Plan, Wish
from tests.support.shop import MANAGE
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE

TEAPOT, UNICORN = 1, 3
PLAN = Plan(orders=3, poisonous=1, sold_out=1)


def run_demo(*arguments: str) -> tuple[int, str]:
    """Run the demo; return its exit code and output. TERM lets it end its own processes."""
    process = subprocess.Popen(
        [sys.executable, "-m", "example_project.demo", *arguments],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        output, _ = process.communicate(timeout=300)
    except subprocess.TimeoutExpired:
        process.send_signal(signal.SIGTERM)
        output, _ = process.communicate(timeout=30)
    return process.returncode, output


def numbers_of(output: str) -> dict[str, int]:
    """Return the rows of the last table: a name between bars, then a number."""
    rows = re.findall(r"^\| ([a-z -]+?) +\| +([\d,]+) \|$", output, flags=re.MULTILINE)
    return {name: int(number.replace(",", "")) for name, number in rows}


@pytest.mark.parametrize(
    ("kind", "lazy_imports"),
    [
        ("sqlite", "all"),  # .ci/run also runs `make demo`, with the default
        pytest.param("postgresql", "normal", marks=pytest.mark.postgresql_only("starts a server")),
    ],
)
def test_demo_accounts_for_every_order(subprocesses, monkeypatch, kind, lazy_imports):
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", lazy_imports)

    code, output = run_demo("--orders", "120", "--database", kind)

    assert code == 0, output
    numbers = numbers_of(output)
    del numbers["handled twice"]  # a task runs at least once: any number is right
    assert numbers == {
        "placed": 120,
        "rolled back": 4,
        "handled": 120,
        "failed": 2,
        "retried": 2,
        "shipped": 12,
        "refunded": 2,
        "lost": 0,
        "tasks without an order": 0,
    }


def test_demo_with_too_few_orders_is_refused(subprocesses):
    code, output = run_demo("--orders", "3")

    assert code == 2
    assert "--orders" in output


@pytest.mark.exhaustive
def test_own_tests_of_the_shop_pass(subprocesses, tmp_path):
    environment = {**os.environ, "SHOP_DATABASE": str(tmp_path / "shop.sqlite3")}
    del environment["DJANGO_SETTINGS_MODULE"]
    command = [sys.executable, *MANAGE, "test", "example_project"]

    process = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, timeout=PATIENCE, check=False
    )

    assert process.returncode == 0, process.stderr
    assert b"Ran 17 tests" in process.stderr


def answer(reference: str, *, order: int, card: str = "valid", status: int = 201) -> Answer:
    article = TEAPOT if status == 201 else UNICORN
    wish = Wish(reference=reference, customer=1, article=article, card=card)
    return Answer(wish=wish, status=status, order=order, task=reference)


@pytest.fixture
def evidence() -> Evidence:
    """The evidence of a run without faults."""
    return Evidence(
        plan=PLAN,
        answers=[
            answer("a", order=1),
            answer("unicorn", order=2, status=409),
            answer("b", order=2),  # the id that was rolled back is given again
            answer("poison", order=3, card="declined"),
        ],
        unexpected_errors=[],
        order_ids={"a": 1, "b": 2, "poison": 3},
        payments=["a", "b", "poison"],
        tasks=[
            TaskFact(reference="a", order=1, state="completed"),
            TaskFact(reference="b", order=2, state="completed"),
            TaskFact(reference="poison", order=3, state="completed"),
        ],
        handlings={"a": ["one", "two"], "b": ["two"], "poison": ["two"]},
        fulfillments={
            "a": Fulfillment("shipped", "scheduled"),
            "b": Fulfillment("cancelled", "completed", is_refunded=True),
            "poison": Fulfillment("accepted", "scheduled"),
        },
        taken_from_stock=2,
        victim="one",
        run_by_victim={"a"},
        failed_tasks={"poison": ["example_project.shop.payment.CardDeclined"]},
        retried=1,
        packed={"a"},
        cancelled={"b"},
    )


@pytest.mark.sample
def test_audit_of_a_good_run_reports_no_faults(evidence):
    account = audit(evidence)

    assert account.faults == []
    assert account.placed == account.handled == 3
    assert account.handled_twice == account.rolled_back == account.failed == 1
    assert account.lost == account.tasks_without_order == 0


def without(mapping: dict, key: str) -> dict:
    return {k: v for k, v in mapping.items() if k != key}


def stray(reference: str, order: int) -> TaskFact:
    return TaskFact(reference=reference, order=order, state="completed")


FALSIFIED = {
    "an accepted order is gone": lambda e: {"order_ids": without(e.order_ids, "a")},
    "an order was never handled": lambda e: {"handlings": without(e.handlings, "b")},
    "an order was not charged": lambda e: {"payments": ["a", "poison"]},
    "an order was charged twice": lambda e: {"payments": [*e.payments, "a"]},
    "a task is gone": lambda e: {"tasks": e.tasks[1:]},
    "a task is there twice": lambda e: {"tasks": [*e.tasks, e.tasks[0]]},
    "a task is unfinished": lambda e: {
        "tasks": [*e.tasks[:2], replace(e.tasks[2], state="scheduled")]
    },
    "a rolled-back task is left, with another order's id": lambda e: {
        "tasks": [*e.tasks, stray("unicorn", 2)]
    },
    "a rolled-back order is left": lambda e: {"order_ids": {**e.order_ids, "unicorn": 4}},
    "an order is nobody's": lambda e: {"order_ids": {**e.order_ids, "c": 4}},
    "too few were placed": lambda e: {"answers": e.answers[:-1]},
    "nothing was sold out": lambda e: {"answers": [e.answers[0], *e.answers[2:]]},
    "refused before anything was written": lambda e: {
        "answers": [replace(e.answers[1], task=""), e.answers[0], *e.answers[2:]]
    },
    "an effect happened twice": lambda e: {"taken_from_stock": 4},
    "a cancelled order kept its stock": lambda e: {"taken_from_stock": 3},
    "a customer saw an error": lambda e: {"unexpected_errors": ["500"]},
    "a failed task is missing": lambda e: {"failed_tasks": {}, "retried": 0},
    "a good order is a failed task": lambda e: {
        "failed_tasks": {**e.failed_tasks, "b": ["example_project.shop.payment.CardDeclined"]},
        "retried": 2,
    },
    "a failed task without its error": lambda e: {"failed_tasks": {"poison": []}},
    "a failed task was not retried": lambda e: {"retried": 0},
    "the killed worker held nothing": lambda e: {"run_by_victim": set()},
    "no worker took over": lambda e: {"handlings": {**e.handlings, "a": ["one"]}},
    "an order has no run": lambda e: {"fulfillments": without(e.fulfillments, "poison")},
    "a packed order was not shipped": lambda e: {"packed": {"a", "poison"}},
    "an order was shipped without a parcel": lambda e: {"packed": set()},
    "a cancelled order was not refunded": lambda e: {
        "fulfillments": {**e.fulfillments, "b": Fulfillment("cancelled", "completed")}
    },
    "only one worker": lambda e: {
        "handlings": {reference: ["two"] for reference in e.handlings},
    },
}


@pytest.mark.parametrize("falsify", FALSIFIED.values(), ids=FALSIFIED.keys())
def test_audit_reports_a_fault(evidence, falsify):
    assert audit(replace(evidence, **falsify(evidence))).faults
