"""Run a message alone after two deaths of its worker, so that it cannot kill other deliveries.

For the last attempt of a call that runs in lists, one death is enough: the bad item and its former
neighbors would otherwise have their last attempts side by side.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from django.db import Error

from ...handlers.lists import QueueRules
from ...message import TASK
from ...models import Message, Queue
from ...queue.delivery.positions import has_advanced_since
from ...queue.delivery.settle import NotStarted, Settlement
from ...types import Abandonment
from ...utils.error_text import DEATHS, ErrorDetails, is_interruption, stored_failures

MAX_WAIT = 60.0
"""Seconds that a worker waits for its handlers; after that, a poison candidate runs beside them."""

FIRST_CANDIDATE_DELIVERY = 3
"""The earliest delivery that can follow two deaths."""


def is_poison_candidate(message: Message) -> bool:
    """Return True if the worker died during each of the message's last two deliveries.

    It is also True after isolate_last_attempts() has chosen the message.
    """
    if message.delivery_count >= FIRST_CANDIDATE_DELIVERY and _has_died(message, times=2):
        return True
    return message.delivery.claim.needs_own_process


def isolate_last_attempts(messages: Sequence[Message], lists: Mapping[str, QueueRules]) -> None:
    """Make a poison candidate of each call that has its last attempt after its list has died."""
    for message in messages:
        delivery = message.delivery
        if message.delivery_count <= 1 or delivery.members or delivery.claim.read_error is not None:
            continue
        subject = message.subject if message.content_type == TASK else None
        deaths = (error.get("class") in DEATHS for error in stored_failures(message.errors))
        if subject in lists.get(message.queue, ()) and any(deaths) and _may_be_last(message):
            delivery.claim.isolate()


def _may_be_last(message: Message) -> bool:
    limit = 0
    # The message is claimed, so it has to start or be given back.
    with suppress(Error, Queue.DoesNotExist):
        queue = Queue.objects.using(message._state.db).filter(name=message.queue)
        limit = message.max_delivery_count or queue.get().max_delivery_count
    return bool(message.delivery_count >= limit)


def _has_died(message: Message, *, times: int) -> bool:
    if message.delivery.claim.read_error is not None:
        return False
    failures = [error for error in stored_failures(message.errors) if not is_interruption(error)]
    if [error.get("class") in DEATHS for error in failures[-times:]] != [True] * times:
        return False
    # A loop that advances is not what kills at once, and alone it would block a worker for hours.
    return not has_advanced_since(message, failures[-1].get("started_at"))


def crashed(message: Message, reason: str) -> Settlement:
    """Return the settlement after a child's death. The second in a row gets the queue's backoff."""
    retry = Abandonment(delay_ms=None if _has_died(message, times=1) else 0)
    details = ErrorDetails(kind=DEATHS[0], message=reason, traceback="", short=reason)
    return Settlement(message, retry, reason, details)


def give_back(candidate: Message) -> Settlement:
    """Return the settlement that postpones a poison candidate without counting its delivery."""
    uncounted = NotStarted(delay_ms=round(MAX_WAIT * 1_000))
    times = "" if candidate.delivery.claim.needs_own_process else " twice"
    reason = f"its worker has died{times}, so it waits until it can run alone"
    return Settlement(candidate, uncounted, reason)


class PoisonMessages:
    """Run each *poison candidate* alone in a worker without children: its worker has died twice.

    If other handlers are running, the candidate is given back with a delay of MAX_WAIT, so that it
    stops no other worker. This one stops claiming and, once idle, makes the candidate due again.
    If the candidate waited under its lease, another handler's crash would count against it.
    """

    def __init__(self) -> None:
        self.waiting: list[Message] = []
        self.runs_alone = False
        self._until = 0.0
        self._waited_in_vain: set[int] = set()

    def blocks_claims(self, *, is_busy: bool) -> bool:
        """Return True if the worker must claim nothing but a poison candidate."""
        self.runs_alone = self.runs_alone and is_busy
        if self.waiting and time.monotonic() >= self._until:  # any worker can claim them again
            if is_busy and not self.runs_alone:
                self._waited_in_vain = {message.pk for message in self.waiting}
            self.waiting = []
        return self.runs_alone or bool(self.waiting)

    def set_aside(self, messages: Sequence[Message], *, is_busy: bool) -> list[Message]:
        """Return those of the claimed messages that must not start now."""
        candidates = [message for message in messages if is_poison_candidate(message)]
        if candidates and not is_busy and len(candidates) == len(messages):
            self.runs_alone = True
            candidates = candidates[1:]
        elif candidates:
            in_vain, self._waited_in_vain = self._waited_in_vain, set()
            last = [m for m in candidates if m.pk in in_vain and m.delivery.claim.needs_own_process]
            candidates = [message for message in candidates if message.pk not in in_vain] + last[1:]
        if candidates and not self.waiting:
            self._until = time.monotonic() + MAX_WAIT
        self.waiting += candidates
        return candidates

    def next_candidate(self) -> Message | None:
        """Return the poison candidate that an empty worker recalls, if one waits."""
        return self.waiting.pop(0) if self.waiting else None
