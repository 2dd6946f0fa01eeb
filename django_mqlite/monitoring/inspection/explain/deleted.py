"""Explain how a message that no longer exists ended."""

from dataclasses import dataclass
from typing import Any

from django.utils.translation import gettext as _

from ....store.base.rules import RECEIPT_LIFE_MS
from ....timing import iso
from ....types import Explanation
from ....utils.formatting import format_duration, format_time
from ...store.explain import LastSettlement


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedMessage:
    """The known facts about a message that no longer exists; times are in epoch milliseconds."""

    id: int
    newest_id: int
    settlement: LastSettlement | None
    enqueued_after: int | None
    enqueued_before: int | None
    ids_have_gaps: bool = False
    """True if a transaction that is rolled back or still open can have taken the id."""


def explain_deleted(deleted: DeletedMessage, *, now: int) -> Explanation:
    """Explain how a message that no longer exists ended, as far as it is known."""
    facts: dict[str, Any] = {"id": deleted.id, "queue": None, "state": None}
    words: dict[str, Any] = {}
    settlement = deleted.settlement
    if not 0 < deleted.id <= deleted.newest_id:
        code = "never_enqueued"
        text = _("there has never been a message #%(number)s; the last one is #%(newest_id)d")
        if not deleted.newest_id:
            text = _("there has never been a message #%(number)s; none has been enqueued yet")
        facts |= {"newest_id": deleted.newest_id}
        words = {"number": _printable(deleted.id)}
    elif settlement is not None and settlement.verb == "complete":
        code = "completed_and_gone"
        text = _("was completed at %(at)s, and queue %(queue)s does not keep completed messages")
        finished_at = settlement.expires_at - RECEIPT_LIFE_MS
        facts |= {"queue": settlement.queue, "finished_at": iso(finished_at)}
        words = {"at": format_time(finished_at, now=now)}
    else:
        code = "gone"
        text = _(
            "was deleted: cancelled, purged, expired, claimed with claim_and_delete(), or "
            "completed more than %(life)s ago; it was enqueued %(enqueued)s"
        )
        if deleted.ids_have_gaps:
            text = _(
                "is not stored: deleted (cancelled, purged, expired, claimed with "
                "claim_and_delete(), or completed more than %(life)s ago), or its transaction was "
                "rolled back or has not ended; its number was assigned %(enqueued)s"
            )
        facts |= {
            "enqueued_after": iso(deleted.enqueued_after),
            "enqueued_before": iso(deleted.enqueued_before),
        }
        words = {"life": format_duration(RECEIPT_LIFE_MS), "enqueued": _enqueued(deleted, now)}
    return Explanation(code=code, text=text % (facts | words), facts=facts)


def _printable(id: int) -> str:
    """Return the id as text, in hexadecimal if it is too long for Python to print in decimal."""
    try:
        return str(id)
    except ValueError:
        return hex(id)


def _enqueued(deleted: DeletedMessage, now: int) -> str:
    """Return the time span between the messages with the nearest ids."""
    latest = format_time(deleted.enqueued_before or now, now=now)
    before = _("before %(time)s") % {"time": latest}
    if deleted.enqueued_after is None:
        return before
    after = format_time(deleted.enqueued_after, now=now)
    return _("after %(after)s and %(before)s") % {"after": after, "before": before}
