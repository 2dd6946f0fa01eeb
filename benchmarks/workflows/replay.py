"""How much CPU time does a run of steps and sleeps take, as a loop and with flow.restart()?

The run is delivered in this process, and a fake clock skips its sleeps.
"""

import statistics
import time
from typing import Any

from benchmarks.measure import ROUNDS, Row
from django_mqlite.testing import FakeClock
from django_mqlite.verbs.upkeep.sweeps import activate_due
from django_mqlite.worker.inline.worker import claim, deliver


def run() -> list[Row]:
    from benchmarks.workflows.tasks import loops, restarts  # noqa: PLC0415 - they need the app

    rows: list[Row] = []
    for count in (40, 400):
        pairs = [(seconds(loops, count), seconds(restarts, count)) for _ in range(ROUNDS)]
        loop, restart = (round(statistics.median(side), 2) for side in zip(*pairs, strict=True))
        rows.append({"name": f"{count} rounds", "loop, s": loop, "flow.restart(), s": restart})
    return rows


def seconds(workflow: Any, count: int) -> float:
    with FakeClock() as clock:
        result, started = workflow.enqueue(count), time.process_time()
        while messages := claim("default", "default", worker="benchmark"):
            deliver(messages[0], {}, "default")
            if messages[0].state == "scheduled":
                clock.advance(1)
                activate_due("default", limit=1)
        spent = time.process_time() - started
        result.refresh()
    if result.status != "SUCCESSFUL":
        raise SystemExit(f"{workflow.name}({count}) has not succeeded.")
    return spent
