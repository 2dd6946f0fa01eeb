"""Tasks that are revoked while `celery worker` runs them."""

import pytest

from django_mqlite.models import Message
from tests.support.waiting import HOUR, PATIENCE, wait_until

from .project import add, insist, notes


@pytest.mark.rule("15.11")
@pytest.mark.parametrize(
    "limit",
    [
        {"ordering_mode": "strict_fifo"},
        pytest.param({"max_in_flight": 1}, marks=pytest.mark.exhaustive),
    ],
    ids=" ".join,
)
def test_terminated_task_keeps_its_place_until_it_has_stopped(database, celery, long_grace, limit):
    database.queue("celery", lock_duration=HOUR, **limit)
    old, new = insist.delay(), add.delay(1, 2)
    id = Message.objects.get(correlation_id=new.id).pk
    celery("worker", "-c2")
    database.wait_started()

    old.revoke(terminate=True)
    wait_until(
        lambda: Message.objects.explain(id).code == "behind_discarded" or notes() != ["insist"],
        "the next task to be claimed",
    )
    assert new.state == "PENDING"
    database.go_on()

    assert new.get(timeout=PATIENCE) == 3
    assert notes() == ["insist", "insisted", "add 1 2"]
