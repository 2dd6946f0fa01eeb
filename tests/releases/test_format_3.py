"""The workflows, chords and limit keys that 0.2.0 or a later release left unfinished continue."""

import re

import pytest

from django_mqlite.models import Message
from django_mqlite.workflows import send
from tests.releases.project.flows import order
from tests.releases.releases import RELEASES, manage, optional_apps
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.rule("11.4"),
    pytest.mark.parametrize("release", list(filter(optional_apps, RELEASES))),
]


def test_runs_and_chord_finish_without_repeating_a_step(stored, codes):
    unfinished = Message.objects.filter(queue__in=["flows", "celery"]).exclude(state="completed")

    workers = [manage(stored, "runworker", "--queues=flows,celery", code=code) for code in codes]
    assert send("waiting", "packed", 42)
    wait_until(lambda: not unfinished.exists(), "the runs and the chord to finish")
    for worker in workers:
        worker.wait_ready().stop()

    output = "".join(worker.output for worker in workers)
    calls = sorted(re.findall(r"^(?:step|celery) .*", output, re.MULTILINE))
    assert calls == ["celery collect [2, 4]", "celery double 2", "step report"]
    results = map(order.get_backend().get_result, ("waiting", "sleeping", "batch"))
    assert [result.return_value for result in results] == [
        ["charge waiting", 42],
        ["charge sleeping", None],
        [{"sum": 3}, {"sum": 7}],
    ]


def test_limit_keys_keep_their_slots(stored, migrate, clock):
    migrate()
    (holder,) = Message.objects.claim("customers", attempt_id="slot")

    assert [message.data for message in Message.objects.claim("customers", limit=9)] == ["b1"]
    holder.complete()
    assert [message.data for message in Message.objects.claim("customers", limit=9)] == ["a1"]
