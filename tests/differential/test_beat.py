"""`celery beat` and `celery worker -B`."""

import time

import pytest

from tests.support.waiting import PATIENCE, wait_until


@pytest.fixture(scope="module", autouse=True)
def crons(deploy, migrated):
    """Sentry monitors no interval below a minute, so this starts before the other tests."""
    schedule = {task: {"task": f"proj.tasks.{task}", "schedule": 60} for task in ("log", "fail")}
    with deploy(migrated, MONITORED=True, CELERY_BEAT_SCHEDULE=schedule) as site:
        site.start("celery -A proj beat")
        site.start_worker("-c 1")
        yield site


def every_second(task, *arguments):
    return {"task": f"proj.tasks.{task}", "schedule": 1, "args": arguments}


@pytest.mark.parametrize("is_embedded", [False, True], ids=["beat", "worker -B"])
def test_tick_is_not_doubled(site, is_embedded):
    site.settings["CELERY_BEAT_SCHEDULE"] = {"tick": every_second("note", "tick")}
    worker = site.start_worker("-c 2 -B" if is_embedded else "-c 2")
    beat = worker if is_embedded else site.start("celery -A proj beat")
    site.wait_for("beat_init")
    site.drain()

    start = time.monotonic()
    site.drain()  # earlier ticks must not count
    site.wait_for("tick", len(site.events("tick")) + 10)

    assert time.monotonic() - start > 7  # doubled ticks would take 5 s
    assert beat.popen.poll() is None
    beat.stop()


def test_worker_without_beat_sends_ticks(site):
    site.settings["CELERY_BEAT_SCHEDULE"] = {"tick": every_second("note", "tick")}
    site.start_worker("-c 1")
    site.drain()

    site.outcome(site.send("add", 0, 0, countdown=4))

    assert bool(site.events("tick")) == site.differs("`beat_schedule`", redis=False, mqlite=True)


def test_schedule_continues_after_skipped_duplicates(site):
    locking = ["once", "graceful_once", "plain_singleton"]
    schedule = {task: every_second(task, task) for task in [*locking, "note"]}
    site.settings["CELERY_BEAT_SCHEDULE"] = schedule
    site.start_worker("-P threads -c 4")
    site.start("celery -A proj beat")
    site.wait_for("note", 6)
    assert [len(site.events(task)) for task in locking] == [1, 1, 1]

    for task in locking:
        site.release(task)

    for task in locking:
        site.wait_for(task, 3)


def test_sentry_crons_gets_both_check_ins_of_a_tick(crons):
    def first_run(slug):
        payloads = [event["payload"] for event in crons.events("sentry check_in")]
        own = [payload for payload in payloads if payload["monitor_slug"] == slug]
        return [p["status"] for p in own if p["check_in_id"] == own[0]["check_in_id"]]

    wait_until(
        lambda: first_run("log")[1:] and first_run("fail")[1:], "check-ins", seconds=60 + PATIENCE
    )

    assert first_run("log") == ["in_progress", "ok"]
    assert first_run("fail") == ["in_progress", "error"]
