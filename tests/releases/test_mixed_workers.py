"""A worker of the previous release shares its queues and groups with one of this release."""

import re
import time
from itertools import pairwise

import pytest

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.progress.tokens import ProgressToken
from tests.releases.project.tasks import add
from tests.releases.releases import PREVIOUS, check_out, manage, restored
from tests.releases.test_running_workers import handled_by
from tests.support.backlogs import mqlite_output
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("subprocesses", "routed")]

BACKLOG = [Draft(None, group_id=f"mixed {number % 40}") for number in range(400)]


@pytest.mark.parametrize(
    "pool", [(), ("--processes=2",), ("--pool=processes", "--processes=2")], ids=str
)
def test_workers_of_two_releases_deliver_each_message_once_and_in_order(pool, tmp_path):
    code = check_out(PREVIOUS, tmp_path)
    with restored(PREVIOUS, tmp_path) as database:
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


@pytest.mark.parametrize("releases", [("old",), ("old", "new"), ("new",)], ids=" and ".join)
def test_queue_with_limits_per_key_loses_nothing_to_the_previous_release(releases, tmp_path):
    code = {"old": check_out(PREVIOUS, tmp_path), "new": ROOT}
    with restored(PREVIOUS, tmp_path) as database:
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


NEW_SENDER = """
from celery import chord
from django_mqlite.models import Schedule
from django_mqlite.workflows import Call, batch
from tests.releases.project.canvas import collect, double
from tests.releases.project.flows import add_all, report
from tests.releases.project.tasks import add

def pickled(task, *args):
    return task.s(*args).set(queue="pages", serializer="pickle")

add, report = add.using(queue_name="pages"), report.using(queue_name="pages")
batch([Call(add, 1, 2), Call(add, 3, 4)], then=Call(report.using(message_id="members")))
add_all.using(queue_name="pages", message_id="gather").enqueue(2)
chord([pickled(double, (1,)), pickled(double, (2,))], pickled(collect)).delay()
(pickled(double, (3,)) | pickled(double)).delay()
Schedule.objects.create_schedule("new", every=1, queue="ticks", max_attempts=4)
"""


def test_previous_release_runs_the_work_that_this_release_stores(tmp_path):
    with restored(PREVIOUS, tmp_path) as database:
        assert manage(database, "migrate").ended_well()
        assert manage(database, "shell", "-c", NEW_SENDER).ended_well()
        unfinished = Message.objects.filter(queue="pages").exclude(state="completed")
        ticks = Message.objects.filter(queue="ticks").values_list("max_delivery_count", flat=True)

        command = ("runworker", "--queues=pages,default")
        old = manage(database, *command, code=check_out(PREVIOUS, tmp_path)).wait_ready()
        wait_until(lambda: ticks.exists() and not unfinished.exists(), "the work to end")
        old.stop()

        results = map(add.get_backend().get_result, ("members", "gather"))
        assert [result.return_value for result in results] == [[{"sum": 3}, {"sum": 7}], [1, 2]]
        assert set(ticks.all()) == {4}
    assert sorted(re.findall(r"^celery (.*)", old.output, re.MULTILINE)) == [
        "collect [[1, 1], [2, 2]]", "double (1,)", "double (2,)", "double (3, 3)", "double (3,)",
    ]  # fmt: skip


OLD_READER = """
from django.core.management import call_command
from django_mqlite.models import Message
from django_mqlite.progress.tokens import ProgressToken

(message,) = Message.objects.claim_and_delete("taken", attempt_id="new")
print("read:", message.data, message.limit_key, ProgressToken.unsign({token!r}).number)
call_command("mqlite", "import", {export!r}, "--into=taken")
"""


def test_previous_release_reads_an_attempt_a_token_and_an_export(tmp_path, settings):
    settings.SECRET_KEY = "not a secret"
    token = ProgressToken(17, 1, 2, None, show_result=False, show_error=False).sign()
    export = tmp_path / "failed.jsonl"
    with restored(PREVIOUS, tmp_path) as database:
        assert manage(database, "migrate").ended_well()
        enqueue("taken", "again", limit_key="b")
        Message.objects.claim_and_delete("taken", attempt_id="new")
        lines = mqlite_output("export", "jobs").replace('"cost": 1, ', "")  # as the changelog says
        export.write_text(lines, encoding="utf-8")

        program = OLD_READER.format(token=token, export=str(export))
        old = manage(database, "shell", "-c", program, code=check_out(PREVIOUS, tmp_path))

        assert old.ended_well()
        assert "read: again b 17" in old.output
        assert Message.objects.get(queue="taken").correlation_id == "rejected"
