"""The warnings for a change of messages that does not take effect at once."""

from collections.abc import Iterable
from itertools import islice

from django.db import connections
from django.utils.translation import gettext as _

from ...queue.delivery.cancellation_leases import awaited_cancellations
from ...store import for_connection
from ...types import State
from ...utils.formatting import printable
from .explain.message import explain

MAX_CHECKED, MAX_WARNINGS = 1_000, 5

OBSTACLES = ("behind_discarded", "behind_head", "paused")
"""The codes of the explanations for which a free worker does not start a due message."""


def delay_warnings(using: str, ids: Iterable[int]) -> list[str]:
    """Return a sentence for each message that cannot start yet, or whose code has not stopped.

    Of several messages, only those that wait for code are named: the rest of a group always waits.
    """
    connection, suspects = connections[using], set(ids)
    if len(suspects) > 1:
        running = {lease.id for lease in for_connection(connection).cancellations.stored()}
        checked = {*islice(sorted(suspects), MAX_CHECKED), *(running & suspects)}
        suspects = set(awaited_cancellations(using, checked if running else ()))
    warnings = []
    for id in sorted(suspects)[:MAX_WARNINGS]:
        explanation = explain(connection, id, quote_errors=False)
        words = {**explanation.facts, "reason": explanation.text}
        if explanation.code in OBSTACLES:
            warnings.append(_("#%(id)d cannot start yet: %(reason)s.") % words)
        elif explanation.code == State.DEAD_LETTERED and "worker" in words:
            warnings.append(_("The code of #%(id)d is still running on %(worker)s.") % words)
    return list(map(printable, warnings))
