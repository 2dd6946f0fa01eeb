"""A healthy task runs once: kinds of work × disturbances × pools, with real workers.

Two cases are left out because they are real failures: an atomic task whose open transaction loses
its connection, and a task whose own query raises an error.
"""

import pytest

from tests.disturbances.disturbances import (
    dropped_connections,
    frozen_in_chord,
    frozen_in_workflow,
    frozen_main_process,
    idle_session_timeout,
    killed_main_process,
    lock_of,
    lost_replies,
    outage,
    outside_lock,
    restarts_under_load,
    stall,
    stuck_neighbor,
    undisturbed,
)
from tests.disturbances.scenario import GROUPS, MAX_IN_FLIGHT, POOLS, Scenario

BOTH = []
SQLITE = [pytest.mark.sqlite_only("one writer blocks all others")]
SERVER = [pytest.mark.postgresql_only("needs a server")]
ROW_LOCKS = [pytest.mark.postgresql_only("on SQLite, a frozen writer is an outside lock")]


def row(name, marks, disturb, *arguments, ci=None, pools=POOLS, **options):
    """Return a case for each pool. CI runs the pool `ci`, and `make test-all` the others."""
    return [
        pytest.param(
            lambda scenario: disturb(scenario, *arguments, **options),
            pool,
            id=f"{name}-{pool}",
            marks=marks if pool == ci else [*marks, pytest.mark.exhaustive],
        )
        for pool in pools
    ]


def long_stall(name, marks, *cause, seconds, pools):
    return row(name, marks, stall, *cause, work_ends="during", seconds=seconds, pools=pools)


CASES = [
    *row("undisturbed", BOTH, undisturbed),
    *row("outside_lock", SQLITE, stall, outside_lock, work_ends="during"),
    *row("outside_lock_outlasted", SQLITE, stall, outside_lock, work_ends="after"),
    *row("task_lock", SQLITE, stall, lock_of, "task", work_ends="during", ci="children"),
    *row("celery_lock_outlasted", SQLITE, stall, lock_of, "celery", work_ends="after"),
    *row("atomic_task_lock", SQLITE, stall, lock_of, "atomic task", work_ends="during"),
    *row("atomic_step_lock", SQLITE, stall, lock_of, "atomic step", work_ends="during"),
    *row("outage", SERVER, stall, outage, work_ends="during", ci="threads"),
    *row("outage_outlasted", SERVER, stall, outage, work_ends="after"),
    *row("restarts_under_load", SERVER, restarts_under_load),
    *row("dropped_connections", SERVER, dropped_connections),
    *row("idle_session_timeout", SERVER, idle_session_timeout),
    *row("lost_claim_reply", SERVER, lost_replies, "claim", ci="threads"),
    *row("lost_settle_reply", SERVER, lost_replies, "settle"),
    *row("lost_step_reply", SERVER, lost_replies, "step"),
    *row("stuck_task", BOTH, stuck_neighbor, "task", timeout=1, ci="children"),
    *row("stuck_celery_task", BOTH, stuck_neighbor, "celery", time_limit=1),
    *row("discarded_task", BOTH, stuck_neighbor, "task"),
    *row("revoked_task", BOTH, stuck_neighbor, "celery"),
    *row("discarded_batch", BOTH, stuck_neighbor, "batch"),
    *row("killed_main_process", BOTH, killed_main_process),
    *row("frozen_main_process", BOTH, frozen_main_process),
    *row("frozen_in_chord", ROW_LOCKS, frozen_in_chord),
    *row("frozen_in_step", ROW_LOCKS, frozen_in_workflow, "first"),
    *row("frozen_in_call", ROW_LOCKS, frozen_in_workflow, "child"),
    *long_stall("default_lock_35s", SQLITE, lock_of, "task", seconds=35, pools=POOLS),
    *long_stall("default_lock_130s", SQLITE, lock_of, "celery", seconds=130, pools=["threads"]),
    *long_stall("default_outage_30s", SERVER, outage, seconds=30, pools=["threads", "processes"]),
    *long_stall("default_outage_300s", SERVER, outage, seconds=300, pools=["children"]),
]


@pytest.mark.rule("10.9")
@pytest.mark.parametrize(("disturb", "pool"), CASES)
def test_healthy_task_starts_once_and_succeeds(site, disturb, pool):
    scenario = Scenario(site, pool)

    disturb(scenario)
    scenario.finish()

    once = dict.fromkeys(scenario.healthy, 1)
    assert scenario.healthy_counts("start") == once
    assert scenario.healthy_counts("end") == once
    assert scenario.rows() == dict.fromkeys(scenario.writers, 10)
    assert scenario.retried_messages() == []
    assert {site.call("celery_state", name) for name in scenario.celery_ids} == {"SUCCESS"}
    assert len(site.database.dead_letters()) == scenario.dead_letters
    assert set(site.ledger.counts("start", "neighbor").values()) <= scenario.neighbor_starts
    assert scenario.peak_in_flight() == MAX_IN_FLIGHT
    for group in GROUPS:
        assert scenario.history_of(group) == ["start 1", "end 1", "start 2", "end 2"]
    assert scenario.worker_may_exit or scenario.worker.popen.poll() is None
