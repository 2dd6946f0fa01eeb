"""The position of an action on many messages, which its pages carry between requests."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import Any, Self

from django.conf import settings
from django.core import signing
from django.core.exceptions import BadRequest

from ... import timing
from ...models import Message
from ...operations import bulk
from ..words import ngettext_lazy
from .actions import SUSPENDED, Action

MAX_SELECTED, MAX_FIELD_BYTES = 1_000_000, 500_000
"""Limits of the ids in one confirmation. By default, nginx refuses a request of more than 1 MB."""

SALT = "django_mqlite.admin.bulk_actions"

NUMBERS = ("until", "due", "done", "entry", "unfit", "running", "changed", "discarded", "suspended")


@dataclass(frozen=True, slots=True, kw_only=True)
class BulkProgress:
    """The messages that were counted, and the position in them; hidden fields between requests.

    A count would not be enough, because other messages may match by the time the user answers.
    Forged numbers grant nothing beyond the permission.
    """

    ids: Sequence[int]
    """The messages that are left."""
    until: int
    """The time up to which dead letters are handled, so that one that fails again is left out."""
    due: int
    """The time of the question, or the due time of the next message with a rate."""
    done: int = 0
    entry: int = 0
    """The id of the action's entry in the admin log; 0 before the first batch."""
    unfit: int = 0
    """The number of messages that were skipped because the action is not for their state."""
    running: int = 0
    """The number of running messages that were skipped, if the action is for all that wait."""
    changed: int = 0
    """The number of messages that were skipped because they changed after they were shown."""
    discarded: int = 0
    """The number of discarded messages that a retry of all matches leaves alone."""
    suspended: int = 0
    """The number of workflow runs that were skipped because they would only wait again."""

    @classmethod
    def start(cls, ids: Sequence[int]) -> Self:
        """Begin with as many of the messages as fit into a request."""
        now, ids = timing.now_ms(), ids[:MAX_SELECTED]
        room = min((settings.DATA_UPLOAD_MAX_MEMORY_SIZE or math.inf) / 2, MAX_FIELD_BYTES)
        while len(ids) > 1 and len(_encoded(ids)) > room:
            ids = ids[: len(ids) // 2]
        return cls(ids=ids, until=bulk.time_of_selection(Message.objects.database), due=now)

    @classmethod
    def from_post(cls, data: Mapping[str, Any]) -> Self:
        """Read the hidden fields; raise BadRequest for values that no page contains."""
        try:
            numbers = {name: int(data[f"progress_{name}"]) for name in NUMBERS}
            ids = list(accumulate(signing.loads(data["progress_ids"], salt=SALT)))
        except (KeyError, ValueError, signing.BadSignature) as error:
            raise BadRequest("invalid progress of an action") from error
        if not all(0 <= number < 2**53 for number in numbers.values()):
            raise BadRequest("invalid progress of an action")
        return cls(ids=ids, **numbers)

    @property
    def left(self) -> int:
        return len(self.ids)

    def hidden(self) -> list[tuple[str, object]]:
        numbers = [(f"progress_{name}", getattr(self, name)) for name in NUMBERS]
        return [("progress_ids", _encoded(self.ids)), *numbers]

    def after(self, count: int, rate: float | None) -> Self:
        """Return the progress after so many more messages were changed."""
        due = self.due + int(count * 1000 / rate) if rate else self.due
        return replace(self, done=self.done + count, due=due)


def _encoded(ids: Sequence[int]) -> str:
    """Return the ids as one short text: the differences between neighbors compress well."""
    return signing.dumps([b - a for a, b in pairwise([0, *ids])], salt=SALT, compress=True)


def skip_notes(action: Action, progress: BulkProgress) -> list[str]:
    """Return a sentence for each reason for which messages are skipped."""
    unfit = ngettext_lazy(
        "%(count)d %(noun)s skipped: it is not %(expected)s.",
        "%(count)d %(noun)s skipped: they are not %(expected)s.",
    )
    running = ngettext_lazy(
        "%(count)d %(noun)s skipped: it is running.",
        "%(count)d %(noun)s skipped: they are running.",
    )
    changed = ngettext_lazy(
        "%(count)d %(noun)s skipped: it has changed or was deleted in the meantime.",
        "%(count)d %(noun)s skipped: they have changed or were deleted in the meantime.",
    )
    discarded = ngettext_lazy(
        "%(count)d discarded %(noun)s left alone. To run it again, select it in the list.",
        "%(count)d discarded %(noun)s left alone. To run them again, select them in the list.",
    )
    counts = {running: progress.running, unfit: progress.unfit}
    counts |= {changed: progress.changed, discarded: progress.discarded}
    counts[SUSPENDED] = progress.suspended
    return [
        text % {"count": count, "expected": action.expected}
        for text, count in counts.items()
        if count
    ]
