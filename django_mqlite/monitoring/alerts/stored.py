"""The announced problems, in a row of mqlite_meta, so that no worker repeats one."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import NamedTuple

from django.db import connections

from ... import timing
from ...transactions import write_transaction
from ..health.rules import Problem
from ..store.health import ALERTS, MAILED, health_store

MAX_ERRORS = 10
"""The most ERROR records of one check, because each can become a mail. The others are warnings."""

MAX_ALERTS = 200
"""Further problems are announced when earlier ones have ended."""

MAX_QUIET_MS = 30_000

MAIL_INTERVAL_MS = 3_600_000
"""The least time between two mails about one problem. Meanwhile, it is logged as a warning."""

ANSWER_TIMEOUT_MS = 120_000
"""The least time until a mail is repeated because its server is silent or its process has died."""

MAX_RETRY_DELAY_MS = 300_000
"""The longest time until a refused mail is repeated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """An announced problem. `gone_at` is 0 while checks still find it."""

    problem: Problem
    began_at: int
    gone_at: int = 0
    awaits_mail: bool = False
    retry_at: int = 0
    """The time at which to repeat the mail; 0 once a server has accepted it."""


class Changes(NamedTuple):
    """The events to announce. The problems `to_retry` are only mailed, and not logged again."""

    began: Sequence[Problem] = ()
    ended: Sequence[Alert] = ()
    to_mail: Sequence[Problem] = ()
    to_retry: Sequence[Problem] = ()


def retry_time(began_at: int, *, now: int, is_refused: bool = False) -> int:
    """Return when to repeat a mail. The delay grows with the age of the problem."""
    delay = abs(now - began_at) // 4
    if is_refused:
        return now + min(delay, MAX_RETRY_DELAY_MS)
    return now + min(max(delay, ANSWER_TIMEOUT_MS), MAIL_INTERVAL_MS)


def update_alerts(using: str, problems: Iterable[Problem], *, max_age_ms: int) -> Changes:
    """Store the changes, and return them unless another process was faster. Else only reads.

    A problem ends when it has stayed away for a while, so that one which flickers is one alert.
    """
    store = health_store(connections[using])
    before = store.record(ALERTS)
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
    kept |= {key: Alert(problem=current[key], began_at=now, awaits_mail=True) for key in new}
    due = [current[key] for key in current if key in kept and kept[key].awaits_mail]
    mailed = store.times(MAILED) if due else {}
    due = [p for p in due if abs(now - mailed.get(_mail_key(p), 0)) >= MAIL_INTERVAL_MS]
    kept |= {problem.key: replace(kept[problem.key], awaits_mail=False) for problem in due}
    to_retry = [current[key] for key in current if key in kept and _needs_retry(kept[key], now)]
    for key in (problem.key for problem in (*due[:MAX_ERRORS], *to_retry)):
        kept[key] = replace(kept[key], retry_at=retry_time(kept[key].began_at, now=now))
    if kept == alerts:
        return Changes()
    with write_transaction(using) as (_connection, now):
        if not store.replace(ALERTS, _serialized(kept), before=before, now=now):
            return Changes()
        store.add_times(MAILED, map(_mail_key, due), now=now)
    ended = [alerts[key] for key in alerts if key not in kept]
    return Changes([current[key] for key in new], ended, due[:MAX_ERRORS], to_retry)


def _needs_retry(alert: Alert, now: int) -> bool:
    """Return whether the retry is due, or so far away that the clock must have been set back."""
    return alert.retry_at > 0 and not now < alert.retry_at <= now + MAIL_INTERVAL_MS


def record_mail(using: str, problem: Problem, *, is_accepted: bool) -> None:
    """Store the mail server's answer. Only an accepted mail delays the next one by an hour."""
    with write_transaction(using) as (connection, now):
        store, is_stored = health_store(connection), False
        while not is_stored:
            alerts = _parsed(before := store.record(ALERTS))
            if (alert := alerts.get(problem.key)) and alert.retry_at:
                at = 0 if is_accepted else retry_time(alert.began_at, now=now, is_refused=True)
                alerts[problem.key] = replace(alert, retry_at=at)
            is_stored = store.replace(ALERTS, _serialized(alerts), before=before, now=now)
        if is_accepted:
            store.add_times(MAILED, [_mail_key(problem)], now=now)
        else:
            store.remove_time(MAILED, _mail_key(problem), now=now)


def _mail_key(problem: Problem) -> str:
    """Include the code, so that a backlog that has ended delays no mail about a lost worker."""
    return f"{problem.code} {problem.key}"


def _serialized(alerts: Mapping[str, Alert]) -> str:
    return json.dumps({key: asdict(alert) for key, alert in alerts.items()})


def _parsed(text: str | None) -> dict[str, Alert]:
    """Return the alerts by key; none if another program has damaged them."""
    try:
        return {
            key: Alert(
                problem=Problem(**row["problem"]),
                began_at=int(row["began_at"]),
                gone_at=int(row["gone_at"]),
                awaits_mail=bool(row.get("awaits_mail")),
                retry_at=int(row.get("retry_at", 0)),
            )
            for key, row in json.loads(text or "{}").items()
        }
    except AttributeError, LookupError, TypeError, ValueError:
        return {}
