"""Call a worker's round_trip, and count its round trips."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest
from django.db import connection

from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.types import Completion


def round_trip(messages: Sequence[Message] = (), queues: Sequence[str] = ("jobs",), **options):
    """Complete the messages and claim, as a worker does."""
    settlements = [Settlement(message, Completion()) for message in messages]
    options = {"limit": 8, "worker": "worker", **options}
    return settle_and_claim("default", settlements, queues, **options)


def states() -> list[str]:
    return list(Message.objects.order_by("pk").values_list("state", flat=True))


@contextmanager
def round_trips() -> Iterator[list[object]]:
    """Collect the driver's waits for the server. Django does not notice this observer."""
    driver_class, waits = connection.Database.Connection, []
    wait = driver_class.wait

    def counted(driver, *arguments, **options):
        waits.append(driver)
        return wait(driver, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(driver_class, "wait", counted)
        yield waits
