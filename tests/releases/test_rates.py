"""A rate of the previous release holds across the upgrade, if the two never claim together."""

import json
import re

import pytest

from django_mqlite import Draft, enqueue_many
from django_mqlite.models import Message, Queue
from tests.concurrency.test_limits import exceeds
from tests.releases.project.rates import PERIOD_MS, QUEUES
from tests.releases.releases import PREVIOUS, check_out, manage
from tests.support.source import ROOT
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.rule("11.4"),
    pytest.mark.parametrize("release", [PREVIOUS]),
    pytest.mark.usefixtures("subprocesses"),
]


def starts_of(database, code, *statements):
    program = "\n".join(["from tests.releases.project.rates import *", *statements])
    process = manage(database, "shell", "-c", program, code=code)
    assert process.ended_well()
    return json.loads(re.findall("^starts (.*)", process.output, re.MULTILINE)[0])


def test_sliding_periods_take_over_the_count_of_a_token_bucket(stored, migrate, tmp_path):
    old = starts_of(stored, check_out(PREVIOUS, tmp_path), "create_queues()", "consume(-25, 0)")
    migrate()

    new = starts_of(stored, ROOT, "consume(0, 26)")

    for name, (_, count, _) in QUEUES.items():
        assert old[name]
        assert not exceeds(old[name] + new[name], count, PERIOD_MS), name
        assert len(new[name]) >= count, name


COUNT, SECONDS = 30, 6
RATES = {"limited": "rate", "customers": "rate_per_key"}


def start_times(queue):
    completed = Message.objects.filter(queue=queue, state="completed", subject="rated")
    return sorted(round(message.locked_at.timestamp() * 1_000) for message in completed)


def wait_for_starts(count):
    goals = {name: len(start_times(name)) + count for name in RATES}
    wait_until(lambda: all(len(start_times(name)) >= goals[name] for name in RATES), "starts")


def test_real_workers_keep_the_rates_if_the_queues_are_paused_for_the_change(
    stored, migrate, tmp_path
):
    migrate()
    for name, option in RATES.items():
        stored.rows(f"DELETE FROM mqlite_queues WHERE name = '{name}'")
        Queue.objects.create_queue(name, retain_completed=3_600, **{option: (COUNT, SECONDS)})
        enqueue_many(name, [Draft(None, limit_key="a", subject="rated")] * 1_000)
    command = ("runworker", f"--queues={','.join(RATES)}")
    old = manage(stored, *command, code=check_out(PREVIOUS, tmp_path))
    wait_for_starts(COUNT // 2)

    for queue in Queue.objects.filter(name__in=RATES):
        queue.pause()
    new = manage(stored, *command).wait_ready()
    old.stop()
    for queue in Queue.objects.filter(name__in=RATES):
        queue.resume()
    wait_for_starts(COUNT)
    new.stop()

    for name in RATES:
        assert not exceeds(start_times(name), COUNT, SECONDS * 1_000), name
