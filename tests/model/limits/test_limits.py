"""Every limit holds for random arrivals, costs, changes and pauses, and holds back no more."""

from collections import Counter

import pytest

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from tests.model.limits.scenario import Scenario
from tests.model.sizes import sizes
from tests.support.operations import activate
from tests.support.workers import IS_POSTGRESQL

pytestmark = pytest.mark.django_db(transaction=IS_POSTGRESQL)

STEPS = 100
SHORT, LONG = 9, 45 if IS_POSTGRESQL else 120

SITUATIONS = {
    *("its time", "its group", "CostRefused", "CostTooHigh", "a pause of the group"),
    *(
        f"{reason} the {owner}"
        for reason in (
            "max_in_flight of",
            "a rate of",
            "a cost rate of",
            "a pause of",
            "a task pauses",
        )
        for owner in ("queue", "key")
    ),
}


@pytest.mark.rule("17.2")
@pytest.mark.rule("17.3")
@pytest.mark.rule("17.11")
@pytest.mark.rule("17.12")
@pytest.mark.rule("17.13")
@pytest.mark.rule("17.14")
@pytest.mark.rule("27.9")
@pytest.mark.rule("27.13")
@pytest.mark.parametrize("scenarios", sizes(SHORT, LONG))
def test_claims_start_exactly_what_the_limits_allow(clock, caplog, capsys, scenarios):
    caplog.set_level("CRITICAL", logger="django_mqlite")
    reached = Counter()

    for seed in range(scenarios):
        capsys.readouterr()
        print("seed", seed)
        Scenario(seed, clock, reached).run(STEPS)

    assert set(reached) == SITUATIONS


COST_RATE = "10/s"
OPTIONS = {
    "of the queue": {"cost_rate": COST_RATE},
    "of a fair queue": {"cost_rate": COST_RATE, "fair": True},
    "with slots per key": {"cost_rate": COST_RATE, "max_in_flight_per_key": 1},
    "with a rate per key": {"cost_rate": COST_RATE, "rate_per_key": "2/s"},
    "of the key": {"cost_rate_per_key": COST_RATE},
    "of both": {"cost_rate": COST_RATE, "cost_rate_per_key": COST_RATE},
}


@pytest.mark.rule("17.12")
@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
def test_stream_of_cheap_calls_does_not_starve_an_expensive_one(clock, options, group):
    """Cheap calls arrive faster than the rate allows, so it is never unused by chance."""
    Queue.objects.create_queue("jobs", **options)
    started = []

    for step in range(20):
        if step == 1:
            expensive = enqueue("jobs", None, cost=10, limit_key="a", group_id=group)
        enqueue_many("jobs", [Draft(None, cost=2, limit_key=key) for key in "ab"])
        activate()
        started += (messages := Message.objects.claim("jobs", limit=9))
        Message.objects.complete_many(messages)
        clock.advance(0.15)

    assert expensive in started
