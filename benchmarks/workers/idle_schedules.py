"""What does an idle worker cost beside 10 and 10,000 schedules that were created at run time?"""

from threading import Event

import psutil

from benchmarks.measure import Row
from benchmarks.processes import count_workers, running_worker, wait_until
from benchmarks.workers.idle import SECONDS, cost
from django_mqlite.models import Queue, Schedule


def run() -> list[Row]:
    Queue.objects.create_queue("noop")
    rows: list[Row] = []
    with running_worker("--queues=noop") as worker:
        wait_until(count_workers, worker)
        process = psutil.Process(worker.pid)
        for numbers in (range(10), range(10, 10_000)):
            for number in numbers:
                Schedule.objects.create_schedule(f"s{number}", every="5000w", queue="noop")
            Event().wait(1.0)
            used = cost(process)[0]
            Event().wait(SECONDS)
            percent = (cost(process)[0] - used) * 100 / SECONDS
            rows.append({"name": f"{numbers.stop:,} schedules", "CPU %": round(percent, 2)})
    return rows
