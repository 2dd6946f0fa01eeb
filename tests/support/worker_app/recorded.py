"""A handler that records its runs in a file, so that it needs no database."""

import json
import os
import random
import socket
import time
from pathlib import Path
from typing import Any

from django.dispatch import receiver

from django_mqlite import Retry, handler
from django_mqlite.models import Message
from django_mqlite.signals import message_completed

from .waiting import wait_for_condition

DIRECTORY = "MQLITE_TEST_RECORDS"
"""The variable with the directory of the records, and of the files that hold redeliveries."""


@handler("recorded")
def work(message: Message) -> None:
    """Work for up to 50 ms, and fail one in ten first deliveries.

    A redelivery does not end while the file `hold-<id>` exists.
    """
    chance = random.Random(message.pk)
    token = message.lease.lock_token
    record("started", id=message.pk, token=token)
    time.sleep(chance.uniform(0.01, 0.05))
    if message.delivery_count > 1:
        hold = Path(os.environ[DIRECTORY], f"hold-{message.pk}")
        wait_for_condition(lambda: not hold.exists())
    elif chance.random() < 0.1:
        raise Retry("once", delay=0)
    record("succeeded", id=message.pk, token=token, at=time.time_ns() // 10**6)


@receiver(message_completed)
def record_completion(id: int, **_: Any) -> None:
    record("reported", id=id)


def record(kind: str, **facts: Any) -> None:
    with Path(os.environ[DIRECTORY], kind).open("a") as records:
        records.write(json.dumps({"host": socket.gethostname(), **facts}) + "\n")
