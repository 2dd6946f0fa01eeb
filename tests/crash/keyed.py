"""A worker of queues with keys. It retries every message until the file `finish` exists."""

import logging
import random
import sys
import time
from pathlib import Path
from typing import Any

from tests.support.files import set_up_django
from tests.support.machines import be_on_machine


def main(finish: str, seed: str, *queues: str) -> None:
    set_up_django()
    from django_mqlite import Retry  # noqa: PLC0415 - after setup
    from django_mqlite.handlers import Handler  # noqa: PLC0415
    from django_mqlite.worker.options import WorkerOptions  # noqa: PLC0415
    from django_mqlite.worker.processes.process import run_worker_process  # noqa: PLC0415
    from django_mqlite.worker.shutdown import Shutdown  # noqa: PLC0415

    def handle(message: Any) -> None:
        time.sleep(random.random() / 30)
        if not Path(finish).exists():
            raise Retry(delay=random.choice([0, 0, 0.01]))

    random.seed(seed)
    be_on_machine()
    logging.disable()
    options = WorkerOptions(using="default", queues=queues, threads=12, round_robin=True)
    handlers = {queue: Handler(queue=queue, function=handle) for queue in queues}
    run_worker_process(options, handlers, Shutdown())


if __name__ == "__main__":
    main(*sys.argv[1:])
