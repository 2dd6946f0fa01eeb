"""Decide which problems have begun or ended. A row holds those that have been announced."""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from typing import NamedTuple

from django.db import connections

from ... import timing
from ...transactions import write_transaction
from ..store.health import health_store
from .problems import Problem

MAX_ALERTS = 200
"""Further problems are announced when earlier ones have ended."""

MAX_QUIET_MS = 30_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """An announced problem. `gone_at` is 0 while checks still find it."""

    problem: Problem
    began_at: int
    gone_at: int = 0


class Changes(NamedTuple):
    began: list[Alert]
    ended: list[Alert]


def update_alerts(using: str, problems: Iterable[Problem], *, max_age_ms: int) -> Changes:
    """Store the changes, and return them unless another process was faster. Else only reads.

    A problem ends when it has stayed away for a while, so that one which flickers is one alert.
    """
    before = health_store(connections[using]).alerts()
    alerts, now = _parsed(before), timing.now_ms()
    current: dict[str, Problem] = {}
    for problem in problems:
        current.setdefault(problem.key, problem)
    quiet_since = now - min(max_age_ms // 2, MAX_QUIET_MS)
    kept = {
        key: replace(alert, gone_at=0 if key in current else min(alert.gone_at or now, now))
        for key, alert in alerts.items()
        if key in current or not 0 < alert.gone_at <= quiet_since
    }
    new = [key for key in current if key not in alerts][: MAX_ALERTS - len(kept)]
    began = {key: Alert(problem=current[key], began_at=now) for key in new}
    if kept | began == alerts:
        return Changes([], [])
    text = json.dumps({key: asdict(alert) for key, alert in (kept | began).items()})
    with write_transaction(using) as (connection, now):
        if not health_store(connection).replace_alerts(text, before=before, now=now):
            return Changes([], [])
    return Changes(list(began.values()), [alerts[key] for key in alerts if key not in kept])


def _parsed(text: str | None) -> dict[str, Alert]:
    """Return the alerts by key; none if another program has damaged them."""
    try:
        return {
            key: Alert(
                problem=Problem(**row["problem"]),
                began_at=int(row["began_at"]),
                gone_at=int(row["gone_at"]),
            )
            for key, row in json.loads(text or "{}").items()
        }
    except (AttributeError, LookupError, TypeError, ValueError):
        return {}
