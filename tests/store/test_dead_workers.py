"""Workers that died remain visible to monitoring after their registration is removed."""

import pytest

from django_mqlite.models import Message, MetaEntry
from django_mqlite.verbs.health import health
from django_mqlite.verbs.statistics import workers
from django_mqlite.verbs.statistics.workers import register, registered_workers, unregister
from django_mqlite.worker.upkeep.registry import release_dead_workers
from tests.integration.worker.upkeep.test_registry import ELSEWHERE, NO_PID, record
from tests.support.sessions import Caller
from tests.support.verbs import overwrite, state_of

pytestmark = pytest.mark.usefixtures("db", "clock")


def lost() -> tuple[str, ...]:
    return health("default").lost_workers


def die(name: str) -> None:
    register("default", record(worker=name, pid=NO_PID))
    release_dead_workers("default")


def test_dead_worker_is_reported_for_an_hour(clock):
    die("w1")

    assert registered_workers("default") == []
    clock.advance(3_600)
    assert (lost(), health("default").live_workers) == (("w1",), 0)
    clock.advance(1)
    assert lost() == ()


@pytest.mark.postgresql_only("a transaction locks a single row")
@pytest.mark.django_db(transaction=True)
def test_lease_in_use_is_released_by_the_next_check(queue):
    message = Message.objects.enqueue(queue.name, {})
    Message.objects.claim(queue.name, worker="w1")
    other = Caller()
    other.inside(lambda: Message.objects.select_for_update().get())
    try:
        die("w1")
    finally:
        other.commit()
    assert state_of(message) == "locked"

    release_dead_workers("default")

    assert (state_of(message), registered_workers("default"), lost()) == ("active", [], ("w1",))


def test_silent_worker_elsewhere_is_reported_until_it_is_back(clock):
    register("default", record(**ELSEWHERE))
    clock.advance(61)

    release_dead_workers("default")

    assert (registered_workers("default"), lost()) == ([], ("w2",))
    register("default", record(**ELSEWHERE))
    assert lost() == ()


def test_worker_that_removed_itself_is_not_reported():
    register("default", record())
    unregister("default", "w2")

    unregister("default", "w2", died=True)  # as its supervisor does

    assert lost() == ()


def test_only_the_most_recent_deaths_are_kept(monkeypatch):
    monkeypatch.setattr(workers, "MAX_DEATHS", 2)

    for name in ("c", "a", "b"):
        die(name)

    assert lost() == ("a", "b")


@pytest.mark.parametrize("text", ["{", '{"w": 1}', '{"w": [1, 2, 3]}'])
def test_damaged_deaths_are_left_out(text):
    die("w1")
    overwrite(MetaEntry.objects.filter(key="deaths"), value=text)

    die("w2")

    assert lost() == ("w2",)
