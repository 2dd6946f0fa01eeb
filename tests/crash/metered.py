"""A worker that sends each message to the stub of a metered API on this machine."""

import json
import logging
import os
import sys
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any

from tests.support.files import set_up_django
from tests.support.machines import be_on_machine
from tests.support.waiting import PATIENCE


def main(port: str, queue: str) -> None:
    set_up_django()
    from django_mqlite import Retry  # noqa: PLC0415 - after setup
    from django_mqlite.handlers import Handler  # noqa: PLC0415
    from django_mqlite.worker.options import WorkerOptions  # noqa: PLC0415
    from django_mqlite.worker.processes.process import run_worker_process  # noqa: PLC0415
    from django_mqlite.worker.shutdown import Shutdown  # noqa: PLC0415

    def handle(message: Any) -> None:
        claimed_at = round(message.locked_at.timestamp() * 1_000)
        facts = [message.pk, message.limit_key, message.data, os.getpid(), claimed_at]
        with closing(HTTPConnection("127.0.0.1", int(port), timeout=PATIENCE)) as connection:
            connection.request("POST", "/", json.dumps(facts))
            if connection.getresponse().status == HTTPStatus.TOO_MANY_REQUESTS:
                raise Retry(delay=3, counts=False, pause="key")

    be_on_machine()
    logging.disable()
    options = WorkerOptions(using="default", queues=(queue,), threads=6)
    run_worker_process(options, {queue: Handler(queue=queue, function=handle)}, Shutdown())


if __name__ == "__main__":
    main(*sys.argv[1:])
