"""A worker of an earlier release shares its queues and groups with one of this release."""

import time
from itertools import pairwise

import pytest

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from tests.releases.releases import FORMAT_1, RELEASES, check_out, manage, releases_since, restored
from tests.releases.test_running_workers import handled_by
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("subprocesses", "routed")]

BACKLOG = [Draft(None, group_id=f"mixed {number % 40}") for number in range(400)]


@pytest.mark.parametrize(
    ("commit", "pool"),
    [
        *((commit, ()) for commit in RELEASES if commit != FORMAT_1),
        *((commit, ("--processes=2",)) for commit in releases_since(4)),
        *((commit, ("--pool=processes", "--processes=2")) for commit in releases_since(4)),
    ],
    ids=str,
)
def test_workers_of_two_releases_deliver_each_message_once_and_in_order(commit, pool, tmp_path):
    code = check_out(commit, tmp_path)
    with restored(commit, tmp_path) as database:
        assert manage(database, "migrate").ended_well()
        Queue.objects.configure("groups", retain_completed=3_600)
        command = ("runworker", "--queues=groups", *pool)
        workers = [manage(database, *command, code=code), manage(database, *command)]
        for worker in workers:
            worker.wait_ready()
        messages = Message.objects.filter(group_id__startswith="mixed").order_by("group_id", "pk")
        ids, deadline = [], time.monotonic() + PATIENCE
        while any(len(set(handled_by(worker)) & set(ids)) < 50 for worker in workers):
            assert time.monotonic() < deadline
            ids += [message.pk for message in enqueue_many("groups", BACKLOG)]
            ids += [enqueue("groups", None, group_id=f"mixed {n}").pk for n in range(40)]
            wait_until(lambda: not messages.exclude(state="completed").exists(), "an empty queue")
        for worker in workers:
            worker.stop()
        neighbors = [(a, b) for a, b in pairwise(messages) if a.group_id == b.group_id]

    assert sorted(id for worker in workers for id in handled_by(worker) if id >= ids[0]) == ids
    assert all(earlier.finished_at <= later.locked_at for earlier, later in neighbors)
    assert not any("database failed" in worker.output for worker in workers)


OLD_SENDER = """
from django.core.management import call_command
from django_mqlite import enqueue_many
from django_mqlite.models import Message
assert [m.data for m in Message.objects.claim_and_delete("limited", attempt_id="a")] == ["taken"]
enqueue_many("limited", range(150))
enqueue_many("limited", range(20), group_id="g")
call_command("check", databases=["default"])  # fails if the schema has drifted
"""


@pytest.mark.parametrize("commit", [commit for commit in RELEASES if commit != FORMAT_1])
@pytest.mark.parametrize("releases", [("old",), ("old", "new"), ("new",)], ids=" and ".join)
def test_queue_with_limits_per_key_loses_nothing_to_an_earlier_release(commit, releases, tmp_path):
    code = {"old": check_out(commit, tmp_path), "new": ROOT}
    with restored(commit, tmp_path) as database:
        assert manage(database, "migrate").ended_well()
        database.rows("DELETE FROM mqlite_queues WHERE name = 'limited'")
        Queue.objects.create_queue("limited", fair=True, max_in_flight_per_key=2)
        first = enqueue("limited", "taken", limit_key="0").pk + 1
        Message.objects.claim_and_delete("limited", attempt_id="a")
        enqueue_many("limited", [Draft(None, limit_key=str(n % 5)) for n in range(200)])
        assert manage(database, "shell", "-c", OLD_SENDER, code=code["old"]).ended_well()
        last = enqueue("limited", None, unique_key="k", debounce=0.1).pk

        command = ("runworker", "--queues=limited")
        workers = [manage(database, *command, code=code[name]) for name in releases]
        wait_until(lambda: not Message.objects.filter(queue="limited").exists(), "an empty queue")
        for worker in workers:
            worker.wait_ready().stop()

    assert sorted(id for w in workers for id in handled_by(w)) == list(range(first, last + 1))
    assert not any("database failed" in worker.output for worker in workers)
