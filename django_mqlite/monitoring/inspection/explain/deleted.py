"""Explain how a message that no longer exists ended."""

from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _

from ....store import for_connection
from ....store.base.rules import RECEIPT_LIFE_MS
from ....timing import iso
from ....types import Explanation
from ....utils.formatting import format_duration, format_time
from ...store.explain import explain_store


def explain_deleted(connection: BaseDatabaseWrapper, id: int, *, now: int) -> Explanation:
    """Explain how a message that no longer exists ended, as far as it is known."""
    facts: dict[str, Any] = {"id": id, "queue": None, "state": None}
    words: dict[str, Any] = {}
    store, newest_id = explain_store(connection), for_connection(connection).lookup.newest_id()
    if not 0 < id <= newest_id:
        code = "never_enqueued"
        text = _("there has never been a #%(number)s; the last one is #%(newest_id)d")
        if not newest_id:
            text = _("there has never been a #%(number)s; none has been enqueued yet")
        facts |= {"newest_id": newest_id}
        words = {"number": _printable(id)}
    elif copy := store.edited_as(id):
        code = "edited"
        text = _("was edited and enqueued again as #%(copy)d")
        facts |= {"copy": copy}
    elif (settlement := store.last_settlement(id)) and settlement.verb == "complete":
        code = "completed_and_gone"
        text = _("was completed at %(at)s, and queue %(queue)s does not keep completed work")
        finished_at = settlement.expires_at - RECEIPT_LIFE_MS
        facts |= {"queue": settlement.queue, "finished_at": iso(finished_at)}
        words = {"at": format_time(finished_at, now=now)}
    else:
        code = "gone"
        text = _(
            "was deleted: for example cancelled, purged, expired, or completed more than %(life)s "
            "ago; it was enqueued %(enqueued)s"
        )
        if store.IDS_HAVE_GAPS:
            text = _(
                "is not stored: deleted (for example cancelled, purged, expired, or completed more "
                "than %(life)s ago), or its transaction was rolled back or has not ended; its "
                "number was assigned %(enqueued)s"
            )
        after, before = store.neighbours(id)
        facts |= {"enqueued_after": iso(after), "enqueued_before": iso(before)}
        span = _("before %(time)s") % {"time": format_time(before or now, now=now)}
        if after is not None:
            times = {"after": format_time(after, now=now), "before": span}
            span = _("after %(after)s and %(before)s") % times
        words = {"life": format_duration(RECEIPT_LIFE_MS), "enqueued": span}
    return Explanation(code=code, text=text % (facts | words), facts=facts)


def _printable(id: int) -> str:
    """Return the id as text, in hexadecimal if it is too long for Python to print in decimal."""
    try:
        return str(id)
    except ValueError:
        return hex(id)
