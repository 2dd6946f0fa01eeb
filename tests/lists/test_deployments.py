"""An atomic bulk task in real workers that are killed and replaced."""

from itertools import batched, pairwise

import pytest

from tests.support.waiting import wait_until

from . import jobs, real_workers
from .real_workers import cases, each_pool_with
from .support import enqueue

site = real_workers.site

EVENTS = ["kill", "term", "kill in a list", "term in a list"] * 2


def stop_at(database, item):
    """Make lists from this item on wait in their transactions; return the test for that."""
    (link := database.beside / "new").symlink_to(str(item))
    link.replace(database.beside / "stop-at")
    return (database.beside / f"stopped-at-{item}").exists


def run_a_little(database, mark):
    """Return while the worker is at full speed, unless it has reached the mark already."""
    count = "SELECT count(*) FROM worker_app_effect"
    goal, has_stopped = database.scalar(count) + 200, stop_at(database, mark)
    wait_until(lambda: database.scalar(count) >= goal or has_stopped(), "further lists")


@pytest.mark.parametrize(
    ("pool", "size"), cases("threads 3000", among=each_pool_with("3000", "100000"))
)
def test_each_item_is_written_once_through_kills_and_deployments(site, database, pool, size):
    total, events = int(size), EVENTS if size == "100000" else EVENTS[:4]
    items = [*range(total)]
    for number in range(10):
        items.insert(total * number // 10 + 57, "raise")
    for part in batched(items, 10_000, strict=False):
        enqueue(jobs.import_rows, part)

    marks = [total * step // (len(events) + 1) for step in range(1, len(events) + 2)]
    for event, (mark, next_mark) in zip(events, pairwise(marks), strict=True):
        has_stopped = stop_at(database, mark)
        worker = site.start(pool, "--shutdown-timeout=0", module="jobs").wait_ready()
        wait_until(has_stopped, f"item {mark}", seconds=300)
        if not event.endswith("in a list"):
            run_a_little(database, next_mark)
        if event.startswith("term"):
            worker.stop()
        else:
            database.end_workers()
    stop_at(database, total)
    worker = site.start(pool, module="jobs")
    database.wait_empty(seconds=300)
    worker.stop()

    assert sorted(database.handled()) == [*range(total)]
    failures = database.dead_letters()
    assert [letter.data["args"] for letter in failures] == [["raise"]] * 10
    assert site.column("state").count("completed") == total
    assert database.is_sound()
