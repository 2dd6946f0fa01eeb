"""The queue behaves like the reference model in random sequences of operations."""

from collections import Counter

import pytest
from django.db import connection
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule, run_state_machine_as_test

from django_mqlite.models import DeadLetter, Queue
from tests.model.changes import Changes
from tests.model.keys import Keys
from tests.model.reference import MAX_UNCOUNTED
from tests.model.sizes import sizes
from tests.model.strategies import indexes, lengths, queues
from tests.support.workers import IS_POSTGRESQL

SHORT, LONG = (10, 30) if IS_POSTGRESQL else (25, 200)
"""Examples of 50 steps each: for a few seconds, and for a minute."""

SHORT_WITH_KEYS, LONG_WITH_KEYS = (3, 30) if IS_POSTGRESQL else (8, 120)

SITUATIONS = {
    "saturated key",
    "holders named",
    "token wait",
    "key passed over",
    "options changed with a backlog",
    "body replaced",
    "debounce_max reached",
}
"""Even the simplest example reaches each of these."""


class QueueMachine(Changes):
    """Every operation, the passing of time, and transactions of the caller."""

    @rule(queue=queues)
    def look(self, queue: str) -> None:
        self.both(
            lambda: [m.pk for m in DeadLetter.objects.peek(queue, limit=99)],
            lambda: [m.id for m in self.model.dead(queue)],
        )
        counts = next(stats.counts for stats in Queue.objects.stats() if stats.queue == queue)
        assert Counter(counts) == self.model.counts(queue)

    # Time

    @rule(by=lengths)
    def advance(self, by: int) -> None:
        self.clock.ms += by

    @rule(index=indexes, off=st.sampled_from([0, 0, -1]))
    def advance_to_a_deadline(self, index: int, off: int) -> None:
        """Advance to a time at which something ends, or to the millisecond before."""
        times = [at for at in self.model.deadlines() if at > self.clock.ms]
        if times:
            self.clock.ms = times[index % len(times)] + off

    # Transactions of the caller

    @precondition(lambda self: len(self.world.open) < 2)
    @rule()
    def begin(self) -> None:
        self.world.begin()

    @precondition(lambda self: self.world.open)
    @rule(commit=st.booleans())
    def end(self, commit: bool) -> None:
        self.world.end(commit=commit)


class KeysMachine(Keys, QueueMachine):
    """The same in queues that are fair or have limits per key."""


@pytest.fixture
def run(transactional_db, clock, caplog, monkeypatch):
    """Return a function that runs a machine and returns the situations that it has reached."""
    monkeypatch.setattr("django_mqlite.store.settle.common.MAX_UNCOUNTED_RETRIES", MAX_UNCOUNTED)
    caplog.set_level("CRITICAL", logger="django_mqlite")  # every dead letter is logged
    if connection.vendor == "sqlite":
        with connection.cursor() as cursor:
            cursor.execute("PRAGMA synchronous=OFF")  # power loss is no part of the model

    def run(machine: type[QueueMachine], examples: int) -> Counter[str]:
        reached: Counter[str] = Counter()
        run_state_machine_as_test(
            lambda: machine(clock, reached), settings=settings(max_examples=examples)
        )
        return +reached

    yield run
    connection.close()


@pytest.mark.rule("6.4")
@pytest.mark.parametrize("examples", sizes(SHORT, LONG))
def test_queue_behaves_like_the_model(run, examples):
    run(QueueMachine, examples)


@pytest.mark.rule("27.1")
@pytest.mark.rule("27.2")
@pytest.mark.rule("27.3")
@pytest.mark.rule("27.4")
@pytest.mark.rule("27.5")
@pytest.mark.rule("27.7")
@pytest.mark.rule("27.8")
@pytest.mark.rule("27.9")
@pytest.mark.rule("27.10")
@pytest.mark.rule("27.11")
@pytest.mark.parametrize("examples", sizes(SHORT_WITH_KEYS, LONG_WITH_KEYS))
def test_keys_and_debouncing_behave_like_the_model(run, examples):
    reached = run(KeysMachine, examples)

    assert set(reached) == SITUATIONS, reached
