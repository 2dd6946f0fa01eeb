"""Commands that check the queues and their database: health and doctor."""

from argparse import ArgumentParser
from collections.abc import Iterable, Iterator
from dataclasses import asdict

from django_mqlite.checks.doctor import Diagnosis, diagnose, facts, wal_reset_bug
from django_mqlite.models import Queue
from django_mqlite.monitoring.health import health
from django_mqlite.monitoring.health.rules import Finding
from django_mqlite.monitoring.health.schedules import MAX_LISTED
from django_mqlite.monitoring.statistics.task_stats import task_stats
from django_mqlite.queue.upkeep.storage import DatabaseFile, DatabaseServer
from django_mqlite.routers import queue_alias
from django_mqlite.timing import milliseconds, now_ms
from django_mqlite.utils.formatting import format_duration, format_time, printable

from ..terminal.arguments import Options, Subcommand, seconds
from ..terminal.output import ERROR, SUCCESS, WARNING, Output, lines
from .tasks import jump_document

HEALTH = (
    "oldest_due_age", "last_poll_age", "live_workers", "wal_bytes",
    "oldest_transaction_age", "disk_free", "retrying", "recent_dead_letters", "busy_queues",
    "paused_queues", "paused_schedules", "lost_workers", "silent_subscriptions",
)  # fmt: skip


def _add_health_arguments(parser: ArgumentParser) -> None:
    text = "fail if work is stopped or slow for longer than this (default: HEALTH_MAX_AGE)"
    parser.add_argument("--max-age", type=seconds, metavar="DURATION", help=text)
    text = "also exit with 1 if a task's run time or failure rate has jumped"
    parser.add_argument("--fail-on-jumps", action="store_true", help=text)


def _health(options: Options, output: Output) -> None:
    using = options["database"] or queue_alias()
    max_age = options["max_age"]
    max_age_ms = None if max_age is None else milliseconds(max_age, "--max-age")
    result = health(using, max_age_ms=max_age_ms)
    queues = {"", *Queue.objects.using(using).values_list("name", flat=True)}
    tasks = task_stats(using, includes=lambda task, queue: queue in queues)
    jumps = [(task.name, jump) for task in tasks for jump in task.jumps]
    jumped = [f"Task {name}: {jump}." for name, jump in jumps]
    label, level = ("PROBLEM", ERROR) if options["fail_on_jumps"] else ("WARNING", WARNING)
    problems = [*result.problems, *(jumped if options["fail_on_jumps"] else ())]
    document = {
        "healthy": not problems,
        "problems": problems,
        "details": list(map(asdict, result.found)),
        "warnings": [asdict(f.details) for f in result.findings if not f.is_problem],
        **{name: getattr(result, name) for name in HEALTH},
        "task_jumps": [{"task": name, **jump_document(jump)} for name, jump in jumps],
        "task_warnings": [warning._asdict() for warning in result.task_warnings],
    }
    noun, silent = output.worded("task", "message"), result.silent_subscriptions
    verdict = ("healthy, with warnings", WARNING) if result.findings else ("healthy", SUCCESS)
    text = [
        *([] if problems else [output.colored(*verdict)]),
        *finding_lines(result.findings, output),
        *(output.colored(f"{label}: {printable(jump)}", level) for jump in jumped),
        f"oldest due {noun}: {_ago(result.oldest_due_age)}",
        f"last poll of a worker: {_ago(result.last_poll_age)}",
        f"live workers: {result.live_workers}",
        f"queues whose workers are all busy: {_some(result.busy_queues)}",
        f"paused queues: {_some(result.paused_queues)}",
        f"paused schedules: {_some(result.paused_schedules)}",
        f"workers that are gone: {printable(_some(result.lost_workers))}",
        *([f"silent subscriptions: {_some(silent)}"] if silent else []),
        f"retrying {noun}s: {result.retrying:,}",
        f"{output.dead_letter}s in the last hour: {result.recent_dead_letters:,}",
        *([] if result.disk_free is None else [f"free disk space: {result.disk_free:,} bytes"]),
    ]
    if result.wal_bytes is not None:
        text.append(f"write-ahead log: {result.wal_bytes:,} bytes")
    if result.oldest_transaction_age is not None:
        age = format_duration(result.oldest_transaction_age * 1000)
        text.append(f"oldest transaction that vacuum waits for: {age}")
    output.answer(document, "\n".join(text), failed=bool(problems))


def finding_lines(findings: Iterable[Finding], output: Output) -> list[str]:
    """Return the problems and warnings with their advice."""
    entries = []
    for _, details, is_problem in findings:
        label, level = ("PROBLEM", ERROR) if is_problem else ("WARNING", WARNING)
        entries.append((level, label, printable(details.text), printable(details.advice)))
    return list(_grouped_by_advice(entries, output))


def _grouped_by_advice(
    entries: Iterable[tuple[str, str, str, str]], output: Output
) -> Iterator[str]:
    """Yield the texts that have the same label and advice together, and then that advice once."""
    groups: dict[tuple[str, str, str], list[str]] = {}
    for level, label, text, advice in entries:
        groups.setdefault((level, label, advice), []).append(text)
    for (level, label, advice), texts in groups.items():
        yield from (output.colored(f"{label}: {text}", level) for text in texts)
        if advice:
            yield f"    {advice}"


def _some(names: tuple[str, ...]) -> str:
    """Return the first names, because there can be thousands; the JSON has all of them."""
    others = f" and {len(names) - MAX_LISTED:,} more" if len(names) > MAX_LISTED else ""
    return ", ".join(names[:MAX_LISTED]) + others or "none"


def _ago(age: float | None) -> str:
    return "none" if age is None else f"{format_duration(round(age * 1000))} ago"


SYNCHRONOUS = ("OFF", "NORMAL", "FULL", "EXTRA")

LARGE_FILE = 10_000_000
"""The file size, in bytes, at which `doctor` announces its integrity check."""


def _add_doctor_arguments(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--quick", action="store_true", help="skip the integrity check of a SQLite file"
    )


def _doctor(options: Options, output: Output) -> None:
    def announce(size: int) -> None:
        if size >= LARGE_FILE:
            output.note(f"Checking the integrity of {size / 1e6:,.0f} MB; --quick skips this.")

    using = options["database"] or queue_alias()
    diagnosis = diagnose(using, thorough=not options["quick"], announce=announce)
    document = {
        "healthy": diagnosis.healthy,
        "findings": [asdict(finding) for finding in diagnosis.findings],
        "facts": facts(diagnosis),
    }
    text = [*_findings(diagnosis, output), *_facts(diagnosis)]
    output.answer(document, "\n".join(text), failed=not diagnosis.healthy)


def _findings(diagnosis: Diagnosis, output: Output) -> Iterator[str]:
    entries = []
    for finding in diagnosis.findings:
        level = ERROR if finding.level == "error" else WARNING
        label = f"{level} ({finding.id})"
        entries.append((level, label, lines(finding.text), lines(finding.advice)))
    yield from _grouped_by_advice(entries, output)
    if not diagnosis.findings:
        yield output.colored("No problems found.", SUCCESS)


def _facts(diagnosis: Diagnosis) -> Iterator[str]:
    database = diagnosis.storage
    if isinstance(database, DatabaseServer):
        yield from _server_facts(database)
    elif database.address:
        yield f"libSQL server with SQLite {database.sqlite_version}"
        yield f"database: {database.address}, {database.size:,} bytes"
        yield f"synchronous: {SYNCHRONOUS[database.synchronous]}"
        yield "integrity: not checked on a server"
    else:
        yield from _file_facts(database, diagnosis)
    yield f"paused schedules: {_some(diagnosis.paused_schedules)}"


def _file_facts(file: DatabaseFile, diagnosis: Diagnosis) -> Iterator[str]:
    avoided = "has the WAL-reset bug, which the package's engine avoids"
    bug = avoided if wal_reset_bug(file) else "without the WAL-reset bug"
    free = 100 * file.free / file.size if file.size else 0
    yield f"SQLite {file.sqlite_version}, {bug}; {file.sqlite_source}"
    yield f"file: {file.path or 'none, in memory'}, {file.size:,} bytes, {free:.0f} % free pages"
    if diagnosis.unused is not None:
        yield f"fragmentation: {diagnosis.unused:,} bytes are unused inside the queue's pages"
    yield f"write-ahead log: {file.wal_size:,} bytes"
    yield f"journal mode: {file.journal_mode}, synchronous: {SYNCHRONOUS[file.synchronous]}"
    if not diagnosis.checked:
        yield "integrity: not checked (--quick)"


def _server_facts(server: DatabaseServer) -> Iterator[str]:
    facts = server.facts
    vacuumed = (
        "never" if facts.vacuumed_at is None else format_time(facts.vacuumed_at, now=now_ms())
    )
    yield f"PostgreSQL {facts.version}"
    yield (
        f"database: {server.location}, {server.size:,} bytes; {facts.queue_size:,} in the queue's "
        "tables and indexes"
    )
    yield (
        f"queue table: {facts.live_rows:,} live and {facts.dead_rows:,} dead rows (estimated), "
        f"last vacuum: {vacuumed}"
    )
    yield f"autovacuum: {'on' if facts.autovacuum else 'off'}"
    yield (
        "oldest transaction that vacuum waits for: "
        f"{format_duration(facts.oldest_transaction * 1000)}"
    )
    yield f"connections: {facts.connections} of {facts.max_connections}"
    if kind := facts.limited_by:
        yield f"connections of the {kind}: {facts.limited_connections} of {facts.connection_limit}"
    yield (
        f"isolation: {facts.isolation}, synchronous_commit: {facts.synchronous_commit}, fsync: "
        f"{'on' if facts.fsync else 'off'}"
    )
    yield "integrity: not checked; pg_amcheck does it"


# fmt: off
SUBCOMMANDS = (
    Subcommand("health", "Name the work that has stopped, and why; exit with 1 if any has.",
        _health, _add_health_arguments, "mqlite health --max-age 5m"),
    Subcommand("doctor", "Check settings, database, disk and workers, and suggest solutions.",
        _doctor, _add_doctor_arguments, "mqlite doctor --quick"),
)
# fmt: on
