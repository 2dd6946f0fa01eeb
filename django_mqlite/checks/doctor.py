"""Diagnosis of a database: its queues, the system checks, the file or the server. Reads only.

This module is above the operations, because a diagnosis includes the system checks.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from django.core.checks import run_checks

from ..monitoring.health import rules
from ..monitoring.health.survey import Survey
from ..operations.database_file import find_damage, unused_bytes
from ..queue.upkeep.storage import DatabaseFile, DatabaseServer, storage
from ..sqlite3.driver import has_wal_reset_bug
from ..transactions.schema_check import check_schema
from ..utils.formatting import printable
from . import checking

DAMAGE_ADVICE = (
    "Stop all workers and web processes, keep a copy of the file and its -wal, and restore the "
    "last backup. `sqlite3 FILE .recover` saves what can still be read."
)


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem, with advice on how to solve it. `level` is "error" or "warning"."""

    level: str
    id: str
    text: str
    advice: str


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The findings, errors first, and facts about the database.

    `checked` is True if the whole file was read to find damage, and `unused` is None without that.
    """

    findings: tuple[Finding, ...]
    storage: DatabaseFile | DatabaseServer
    unused: int | None
    checked: bool
    paused_schedules: tuple[str, ...] = ()

    @property
    def healthy(self) -> bool:
        """True unless a finding is an error; warnings are advice."""
        return not any(finding.level == "error" for finding in self.findings)


def diagnose(
    using: str, *, thorough: bool = True, announce: Callable[[int], None] | None = None
) -> Diagnosis:
    """Return all findings. `thorough` reads the whole file to find damage and unused bytes.

    `announce` is called with its size before that. On a server, `thorough` has no effect.
    """
    database, survey = storage(using), Survey(using)
    survey.database = database
    check_schema(survey.connection)
    unchecked = (rule for rule in rules.RULES if rule.code != "mounted_file")  # mqlite.W049
    findings = [*_check_findings(using), *map(_finding, rules.examine(survey, unchecked))]
    thorough = thorough and isinstance(database, DatabaseFile) and not database.address
    if thorough and announce:
        announce(database.size)
    for damage in find_damage(using) if thorough else ():
        text = f"The file is damaged: {damage}"
        findings.append(Finding("error", "damaged", text, DAMAGE_ADVICE))
    findings.sort(key=lambda finding: finding.level)
    unused = unused_bytes(using) if thorough else None
    return Diagnosis(tuple(findings), database, unused, thorough, survey.schedules.paused)


def wal_reset_bug(file: DatabaseFile) -> bool:
    """Return whether this SQLite has the WAL-reset bug."""
    major, minor, patch = file.sqlite_version.split(".")[:3]
    return has_wal_reset_bug((int(major), int(minor), int(patch)))


def _check_findings(using: str) -> Iterator[Finding]:
    """Run this app's system checks, except those that the project has silenced."""
    with checking(using):
        messages = run_checks(tags=["mqlite"], databases=[using])
    for message in messages:
        if not message.is_silenced():
            level = "error" if message.is_serious() else "warning"
            yield Finding(level, str(message.id), str(message.msg), str(message.hint or ""))


def _finding(finding: rules.Finding) -> Finding:
    rule, details, is_problem = finding
    id = "unhealthy" if is_problem and rule.scope != rules.PROJECT else rule.code
    level = "error" if rule.kind == rules.FATAL else "warning"
    return Finding(level, id, printable(details.text), printable(details.advice))


def facts(diagnosis: Diagnosis) -> dict[str, Any]:
    """Return the facts as JSON values; sizes are in bytes, ages in seconds."""
    database = diagnosis.storage
    if isinstance(database, DatabaseServer):
        document = {"location": database.location, "size": database.size} | database.facts._asdict()
    else:
        document = {
            **({"location": database.address} if database.address else {}),
            "path": None if database.path is None else str(database.path),
            "size": database.size,
            "free": database.free,
            "unused": diagnosis.unused,
            "wal_size": database.wal_size,
            "incremental_vacuum": database.incremental,
            "journal_mode": database.journal_mode,
            "synchronous": database.synchronous,
            "sqlite_version": database.sqlite_version,
            "sqlite_source": database.sqlite_source,
            "wal_reset_bug": wal_reset_bug(database),
            "integrity_checked": diagnosis.checked,
        }
    return {**document, "paused_schedules": list(diagnosis.paused_schedules)}
