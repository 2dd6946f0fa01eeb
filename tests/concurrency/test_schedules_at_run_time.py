"""Processes are killed and schedules are changed during their ticks: each tick is enqueued once."""

from datetime import UTC, datetime

import pytest
from django.db import connection

from django_mqlite.models import Schedule
from django_mqlite.timing import epoch_ms, use_clock
from tests.support.workers import ALIAS

from .test_schedules import MINUTE, Simulation

NAMES = [f"s{number}" for number in range(30)]
START = datetime(2026, 3, 27, tzinfo=UTC)
ROUNDS = 8


class RuntimeSimulation(Simulation):
    """A simulation that changes a schedule each time it checks for due ticks."""

    def _has_caught_up(self) -> bool:
        schedules = Schedule.objects.db_manager(ALIAS)
        schedules.change_schedule(self.chance.choice(NAMES), data=self.chance.random())
        due_until = f"runtime-due:{self.clock.now_ms() + 1:015d}"
        sql = f"SELECT 1 FROM mqlite_meta WHERE key > 'runtime-due:' AND key < '{due_until}'"
        return not self.database.rows(sql)


@pytest.mark.django_db
@pytest.mark.rule("12.12")
def test_each_tick_is_enqueued_once_beside_kills_and_changes(database):
    simulation = RuntimeSimulation(database, {}, START, processes=3)
    with simulation.stack, use_clock(simulation.clock):
        for name in NAMES:
            Schedule.objects.db_manager(ALIAS).create_schedule(
                name, every=60, queue="jobs", catch_up="all"
            )

        for number in range(ROUNDS):
            simulation.move(MINUTE, kill=number % 2)
        simulation.move(MINUTE / 2, kill=0)  # for ticks that a change has postponed

    expected = [epoch_ms(START + MINUTE * number) for number in range(1, ROUNDS + 1)]
    assert {name: simulation.enqueued(name) for name in NAMES} == dict.fromkeys(NAMES, expected)
    assert simulation.kills == ROUNDS // 2


@pytest.mark.django_db(transaction=True)
@pytest.mark.postgresql_only("has deadlocks")
@pytest.mark.parametrize(
    "method", ["change_schedule", "delete_schedule", "pause", "resume", "rewind", "run_now"]
)
def test_change_that_loses_a_deadlock_with_a_dispatcher_is_repeated(queue, clock, method):
    Schedule.objects.create_schedule("s", every=60, queue="jobs")
    if method == "resume":
        Schedule.objects.pause("s")
    if method == "rewind":
        clock.ms -= 86_400_000
    cancelled = []

    def cancel_once(execute, sql, *arguments):
        if "runtime-failing:" in sql and sql.lstrip().startswith("DELETE") and not cancelled:
            cancelled.append(sql)
            return execute("DO $$ BEGIN RAISE deadlock_detected; END $$", None, *arguments[1:])
        return execute(sql, *arguments)

    with connection.execute_wrapper(cancel_once):
        options = {"data": 1} if method == "change_schedule" else {}
        assert getattr(Schedule.objects, method)("s", **options)

    assert cancelled
