"""Diagnosis of a database: its queues, the system checks, the file or the server. Reads only.

This module is above the operations, because a diagnosis includes the system checks.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from django.core.checks import run_checks

from ..conf import Settings
from ..monitoring.health import health, refusal_problems
from ..monitoring.health.problems import (
    BROKEN_CODE,
    COPY,
    LOW_DISK_SPACE,
    OLD_TRANSACTION,
    SEQUENCE_BEHIND,
    WAL_TOO_LARGE,
    Problem,
)
from ..monitoring.health.storage import LOW_DISK
from ..monitoring.inspection.task_warnings import LONG_RUNNING, UNKNOWN_TASK, UNUSED_EVENT
from ..operations.database_file import find_damage, unused_bytes
from ..queue.upkeep.storage import DatabaseFile, DatabaseServer, storage
from ..sqlite3.driver import has_wal_reset_bug
from ..types import TaskWarning
from ..utils.formatting import printable
from . import checking, settings_are_valid

FREE_PAGES_RATIO = 0.25
LARGE_FILE = 64 * 1024 * 1024
"""Bytes: free pages of a smaller file are not worth a warning."""

MANY_DEAD_ROWS = 100_000
"""Autovacuum removes fewer dead rows soon, and they cost little."""
DEAD_ROWS_RATIO = 0.5
CONNECTIONS_RATIO = 0.9


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A problem, with advice on how to solve it. `level` is "error" or "warning"."""

    level: str
    id: str
    text: str
    advice: str


@dataclass(frozen=True, slots=True, kw_only=True)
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


def diagnose(using: str, *, thorough: bool = True) -> Diagnosis:
    """Return all findings. `thorough` reads the whole file to find damage and unused bytes.

    On a server, `thorough` has no effect.
    """
    database = storage(using)
    current = health(
        using, max_age_ms=None if settings_are_valid() else Settings().health_max_age_ms
    )
    problems = [problem for problem in current.found if problem.code not in (COPY, SEQUENCE_BEHIND)]
    problems = [*refusal_problems(using, thorough=True), *problems]
    named = {problem.message for problem in problems}
    findings = [
        *_check_findings(using),
        *(_finding(problem, database) for problem in problems),
        *(_warning(warning) for warning in current.task_warnings if warning.id not in named),
    ]
    thorough = thorough and isinstance(database, DatabaseFile) and not database.address
    if isinstance(database, DatabaseServer):
        findings += _server_findings(database)
    elif not database.address:
        findings += [
            *(_damage_findings(using) if thorough else ()),
            *_page_findings(database),
            *_disk_findings(database, current.disk_free),
        ]
    return Diagnosis(
        findings=tuple(sorted(findings, key=lambda finding: finding.level)),
        storage=database,
        unused=unused_bytes(using) if thorough else None,
        checked=thorough,
        paused_schedules=current.paused_schedules,
    )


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
            yield Finding(
                level="error" if message.is_serious() else "warning",
                id=str(message.id),
                text=str(message.msg),
                advice=str(message.hint or ""),
            )


def _finding(problem: Problem, database: DatabaseFile | DatabaseServer) -> Finding:
    """Return the finding of a problem. It is an error only if no worker can overcome it."""
    is_error = problem.code in (COPY, SEQUENCE_BEHIND, LOW_DISK_SPACE, BROKEN_CODE)
    has_own_id = is_error or problem.code in (WAL_TOO_LARGE, OLD_TRANSACTION)
    path = database.path if isinstance(database, DatabaseFile) else None
    is_expected = problem.code == WAL_TOO_LARGE and path is not None and _has_litestream(path)
    return Finding(
        level="error" if is_error else "warning",
        id=problem.code if has_own_id else "unhealthy",
        text=printable(problem.text),
        advice=LITESTREAM_ADVICE if is_expected else printable(problem.advice),
    )


def _damage_findings(using: str) -> Iterator[Finding]:
    for damage in find_damage(using):
        yield Finding(
            level="error",
            id="damaged",
            text=f"The file is damaged: {damage}",
            advice="Stop all workers and web processes, keep a copy of the file and its -wal, and "
            "restore the last backup. `sqlite3 FILE .recover` saves what can still be read.",
        )


LITESTREAM_ADVICE = (
    "Litestream controls the checkpoints of this file, and by default lets the log grow to about "
    "500 MB. To truncate it earlier, set `truncate-page-n: 20000` for this database in "
    "litestream.yml. If it keeps growing, check Litestream's output."
)


def _has_litestream(path: Path) -> bool:
    """Return whether Litestream's working directory is beside the file.

    Its tables would prove less, because every restored copy has them too.
    """
    names = (path, path.resolve())
    return any(name.with_name(f".{name.name}-litestream").is_dir() for name in names)


def _page_findings(file: DatabaseFile) -> Iterator[Finding]:
    if file.size > LARGE_FILE and file.free > file.size * FREE_PAGES_RATIO:
        command = "`manage.py mqlite vacuum`"
        if not file.incremental:
            command = "`manage.py mqlite vacuum --full` (blocks writers)"
        yield Finding(
            level="warning",
            id="free_pages",
            text=f"{file.free:,} of {file.size:,} bytes are free pages.",
            advice=f"SQLite reuses them. If you need the disk space: {command}.",
        )


def _disk_findings(file: DatabaseFile, free: int | None) -> Iterator[Finding]:
    if free is not None and LOW_DISK <= free < file.size:
        yield Finding(
            level="warning",
            id="low_disk_space",
            text=f"The disk has {free:,} bytes left; the file has {file.size:,} bytes.",
            advice="Free disk space: a full disk makes every enqueue fail, and a backup or a full "
            "vacuum needs as much space as the file.",
        )


def _server_findings(server: DatabaseServer) -> Iterator[Finding]:
    facts = server.facts
    if not facts.autovacuum:
        yield Finding(
            level="warning",
            id="no_autovacuum",
            text="The server runs without autovacuum: the space of deleted messages is not reused.",
            advice="Set autovacuum to on, or run VACUUM mqlite_messages every few minutes.",
        )
    if facts.dead_rows > MANY_DEAD_ROWS and server.dead_ratio > DEAD_ROWS_RATIO:
        yield Finding(
            level="warning",
            id="dead_rows",
            text=f"{server.dead_ratio:.0%} of the rows of mqlite_messages are dead "
            f"({facts.dead_rows:,}), so claims read more pages than they need.",
            advice="Look for long transactions and for autovacuum in the server's log; "
            "`VACUUM mqlite_messages` removes dead rows now.",
        )
    if facts.connections > facts.max_connections * CONNECTIONS_RATIO:
        yield Finding(
            level="warning",
            id="few_connections",
            text=f"{facts.connections} of {facts.max_connections} connections are in use.",
            advice="Each thread of a worker needs one: use fewer threads, a pooler, or a larger "
            "max_connections.",
        )


ADVICE = {
    LONG_RUNNING: "`manage.py mqlite why` shows where it is. A `timeout` would end such calls.",
    UNKNOWN_TASK: "Restart the workers with code that has the task, or discard its calls. If you "
    "have renamed a Django task, list its old name in `former_names`.",
    UNUSED_EVENT: "If the sender has misspelled the name, correct it and use `manage.py mqlite "
    "send-event`. An event for a later step needs no action.",
}
"""The advice for each warning about a call."""


def _warning(warning: TaskWarning) -> Finding:
    text = printable(str(warning))
    return Finding(level="warning", id=warning.code, text=text, advice=ADVICE[warning.code])


def facts(diagnosis: Diagnosis) -> dict[str, Any]:
    """Return the facts as JSON values; sizes are in bytes, ages in seconds."""
    database = diagnosis.storage
    if isinstance(database, DatabaseServer):
        document = {
            "location": database.location,
            "size": database.size,
            **database.facts._asdict(),
        }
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
