"""Every statement that takes a lease, against each kind of lease that is not held."""

import re
from collections.abc import Callable
from importlib import import_module
from typing import NamedTuple

import pytest
from django.db import connection

from django_mqlite import enqueue_many
from django_mqlite.models import Message
from django_mqlite.store import for_connection
from django_mqlite.store.base.rows import MessageRow
from django_mqlite.store.base.statement import Statement
from django_mqlite.store.round_trip import ClaimRequest, RoundTripResult
from django_mqlite.store.settle.continuations import Continuation
from django_mqlite.timing import now_ms
from django_mqlite.transactions import write_transaction
from django_mqlite.types import Completion, Lease
from django_mqlite.utils.foreign_code import own_wrapper
from django_mqlite.workflows.store import Row, steps_of
from tests.support.engines import execute
from tests.support.operations import claim_as_worker, reap
from tests.support.source import PACKAGE, module_of, python_files
from tests.support.statements import parameters_of, statements_of
from tests.support.tables import all_rows

pytestmark = [pytest.mark.django_db, pytest.mark.rule("3.6")]

GATHER, STEP = Row("gather", "gather", "open"), Row("step", "step", "done")


def store():
    return for_connection(connection)


def steps():
    return steps_of(connection)


def round_trip(lease, completion, watched=()):
    request = ClaimRequest([], 0, {None: 0}, "secret", None, watched)
    result = store().round_trip.complete_and_claim({lease: completion}, request, clock=now_ms())
    return isinstance(result, RoundTripResult)


class Use(NamedTuple):
    """A call that runs a statement with a lease and the time. It is false if that is refused."""

    call: Callable[[Lease, int], object]
    writes: bool = True
    has_deadline: bool = True


def read(call):
    return Use(call, writes=False, has_deadline=False)


USES = {
    "COMPLETE": Use(lambda lease, now: store().settle.complete({lease: Completion()}, now=now)),
    "RETAIN": Use(
        lambda lease, now: store().settle.complete({lease: Completion(retain_ms=9)}, now=now)
    ),
    "ABANDON": Use(
        lambda lease, now: store().settle.abandon(lease, now=now, delay=0, chance=0, error=None)
    ),
    "RETRY_UNCOUNTED": Use(
        lambda lease, now: store().settle.retry_uncounted(lease, now=now, delay=1, error=None)
    ),
    "REJECT": Use(
        lambda lease, now: store().settle.reject(
            lease, now=now, reason="Broken", description="", error=None
        )
    ),
    "DEFER": Use(lambda lease, now: store().settle.defer(lease, now=now)),
    "UNCLAIM": Use(lambda lease, now: store().settle.unclaim(lease, now=now)),
    "RENEW": Use(lambda lease, now: store().leases.renew([lease], now=now, lock_duration=99_000)),
    "SET_PROGRESS": Use(lambda lease, now: store().leases.set_progress(lease, "{}", now=now)),
    "SAVE_POSITION": Use(
        lambda lease, now: store().leases.save_position(lease, "{}", "{}", now=now) is not None
    ),
    "PUT_BACK": Use(lambda lease, now: store().settle.put_back(lease, now=now)),
    "INTERRUPT": Use(lambda lease, now: store().leases.interrupt([lease], reason="", now=now)),
    "RELEASE_LEASE": Use(
        lambda lease, now: store().leases.release_lease(lease, reason="", now=now),
        has_deadline=False,
    ),
    "UNDO_CLAIM": Use(
        lambda lease, now: store().cancellations.undo_claim(
            MessageRow(state="locked", **lease._asdict()), until=now
        ),
        has_deadline=False,
    ),
    "HELD": read(lambda lease, _: store().leases.held([lease])),
    "ENDED_LEASES": read(lambda lease, _: not store().leases.ended_leases([lease])),
    "CLAIMED_ROW": read(lambda lease, _: store().claim.claimed_rows([lease])),
    "CANCEL_STATE": read(lambda lease, _: steps().is_cancelled(lease) is not None),
    "LOCK_AND_RESET": Use(lambda lease, now: steps().lock_and_reset(lease, now=now)),
    "RECORD": Use(lambda lease, now: steps().record(lease, STEP, now=now)),
    "FINISH": Use(lambda lease, now: steps().finish(lease, GATHER, now=now)),
    "SAVE": Use(lambda lease, now: steps().save(lease, STEP, now=now)),
    "SUSPEND": Use(lambda lease, now: steps().suspend(lease, GATHER, now=now, knows_cancel=False)),
    "RESTART": Use(lambda lease, now: steps().restart(lease, b"new", now=now)),
}
ROUND_TRIPS = {
    "COMPLETE_AND_CLAIM": Use(lambda lease, _: round_trip(lease, Completion())),
    "WATCH_AND_CLAIM": Use(lambda lease, _: round_trip(lease, Continuation(), watched=["other"])),
}
ALL_USES = USES | (ROUND_TRIPS if connection.vendor == "postgresql" else {})

UNFENCED = {
    "REMEMBER_ATTEMPT": "stores the leases that its transaction has granted",
    "WRITE_COMMIT_RECEIPT": "its token names a transaction",
    "IN_USE_TO_UPDATE": "reports the locks on a row, even if the lease has ended",
    "IN_USE_TO_DELETE": "reports the locks on a row, even if the lease has ended",
}
"""The statements that take a token for another purpose."""

each_use = pytest.mark.parametrize("use", ALL_USES.values(), ids=ALL_USES)


class Leases(NamedTuple):
    """The lease of a message, the one that it had before, and that of another message."""

    held: Lease
    previous: Lease
    neighbor: Lease


@pytest.fixture
def claim_twice(clock, queue, make_queue):
    """Claim two new messages, let their leases be released, and claim them again."""
    make_queue("other")

    def claim_twice(claim=claim_as_worker) -> Leases:
        enqueue_many("jobs", [1, 2], ttl=3_600)
        previous, _ = claim("jobs", limit=2)
        clock.advance(queue.lock_duration)
        reap()
        held, neighbor = claim("jobs", limit=2)
        assert held.pk == previous.pk
        for message in (held, neighbor):
            steps().reach(message.pk, GATHER)
        return Leases(held.lease, previous.lease, neighbor.lease)

    return claim_twice


def run(use, lease):
    with write_transaction("default") as (_, now):
        return use.call(lease, now)


def assert_accepted(use, leases):
    before, neighbor = all_rows(), Message.objects.values().get(pk=leases.neighbor.id)
    result = run(use, leases.held)
    assert (all_rows() != before) if use.writes else result
    assert Message.objects.values().get(pk=leases.neighbor.id) == neighbor


@each_use
@pytest.mark.parametrize("claim", [claim_as_worker, Message.objects.claim], ids=["worker", "claim"])
def test_statement_accepts_only_the_held_lease(claim_twice, use, claim):
    held, previous, neighbor = leases = claim_twice(claim)
    wrong = {
        "token": held._replace(lock_token=f"{held.lock_token}0"),
        "message": held._replace(id=neighbor.id),
        "queue": held._replace(queue="other"),
        "claimed since": previous,
    }
    before = all_rows()

    for fault, lease in wrong.items():
        assert not run(use, lease), fault
        assert all_rows() == before, fault

    assert_accepted(use, leases)


@each_use
def test_statement_refuses_an_expired_lease_if_the_deadline_applies(clock, queue, claim_twice, use):
    leases = claim_twice(Message.objects.claim)
    clock.advance(queue.lock_duration)
    before = all_rows()

    if use.has_deadline:
        assert not run(use, leases.held)
        assert all_rows() == before
    else:
        assert_accepted(use, leases)


@pytest.mark.rule("10.10")
@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_statement_accepts_the_late_lease_of_a_worker(clock, queue, claim_twice, use):
    leases = claim_twice()

    clock.advance(queue.lock_duration)

    assert_accepted(use, leases)


def statements_with_a_lease() -> dict[Statement, str]:
    """Return this database's statements that are given a token, from the whole package."""
    paths = [path for path in python_files(PACKAGE) if "Statement" in path.read_text("utf-8")]
    modules = [import_module(module_of(path)) for path in paths]
    classes = [cls for m in modules for cls in vars(m).values() if isinstance(cls, type)]
    other = "SQLite" if connection.vendor == "postgresql" else "PostgreSQL"
    return {
        statement: name
        for owner in (*modules, *classes)
        if not owner.__name__.startswith(other)
        for name, statement in statements_of(owner).items()
        if type(statement) is Statement  # each database has its own copy of a Template
        if any(re.search("token|lease|places", word) for word in parameters_of(statement))
    }


def test_table_runs_every_statement_that_takes_a_lease(claim_twice):
    executed = set()

    @own_wrapper  # it reads the named form of the statements
    def record(execute, sql, *arguments):
        executed.add(Statement(sql))
        return execute(sql, *arguments)

    for use in ALL_USES.values():
        leases = claim_twice()
        with connection.execute_wrapper(record):
            run(use, leases.previous)
            run(use, leases.held)
        execute(connection, "DELETE FROM mqlite_messages")

    names = statements_with_a_lease()
    assert {"UNCLAIM", "SET_PROGRESS", "SUSPEND"} <= set(names.values())
    assert {names[statement] for statement in names.keys() - executed} <= UNFENCED.keys()
