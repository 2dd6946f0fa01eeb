"""Enqueue into a few groups, with the code of either release."""

import sys
import time
from collections.abc import Callable, Iterator
from itertools import count

from django_mqlite import Draft, enqueue, enqueue_many


def produce(is_done: Callable[[], bool]) -> Iterator[int]:
    """Yield the ids of new messages. Producers contend for the same groups and unique keys."""
    for number in count():
        if is_done():
            return
        drafts = [Draft(None, group_id=f"new {n}", unique_key=f"new {n}") for n in range(3)]
        messages = [enqueue("groups", None, group_id=f"new {number % 5}")]
        messages += enqueue_many("groups", drafts)
        yield from (message.pk for message in messages if not message.duplicate)
        time.sleep(0.02)


def report(is_done: Callable[[], bool]) -> None:
    for id in produce(is_done):
        sys.stdout.write(f"enqueued #{id}\n")
        sys.stdout.flush()
