"""A worker or a reaper that dispatches schedules by a clock which the test moves.

The clock is the first eight bytes of a file that all processes map.
"""

import json
import logging
import sys
from pathlib import Path

import django

from tests.support.worker_app.conditions import SharedClock

POLL_INTERVAL = 0.005
"""The clock of the test is much faster than that of the machine, so waits are short."""


def main(kind: str, clock: str, schedules: str) -> None:
    django.setup()
    logging.disable()
    from django.conf import settings  # noqa: PLC0415 - after setup

    from django_mqlite.handlers import Handler  # noqa: PLC0415
    from django_mqlite.schedules.dispatcher import Dispatcher  # noqa: PLC0415
    from django_mqlite.timing import use_clock  # noqa: PLC0415
    from django_mqlite.worker.options import WorkerOptions  # noqa: PLC0415
    from django_mqlite.worker.processes.process import run_worker_process  # noqa: PLC0415
    from django_mqlite.worker.shutdown import Shutdown  # noqa: PLC0415
    from django_mqlite.worker.upkeep import reaper  # noqa: PLC0415

    settings.MQLITE = {"SCHEDULES": json.loads(schedules)}
    reaper.MAX_POLL_INTERVAL = reaper.STANDALONE_POLL_INTERVAL = POLL_INTERVAL
    with use_clock(SharedClock(Path(clock))):
        if kind == "reaper":
            reaper.Reaper("default", Dispatcher.of_project("default")).run(Shutdown())
        options = WorkerOptions(using="default", queues=("jobs",), threads=1)
        handler = Handler(queue="jobs", function=lambda message: None)
        run_worker_process(options, {"jobs": handler}, Shutdown())


if __name__ == "__main__":
    main(*sys.argv[1:])
