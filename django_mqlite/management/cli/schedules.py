"""The command for recurring schedules: list, show, run, pause, resume and delete."""

from argparse import ArgumentParser
from collections.abc import Callable
from typing import Any

from django.core.management.base import CommandError

from django_mqlite import timing
from django_mqlite.handlers.periodic import all_schedules, import_errors
from django_mqlite.managers import ScheduleManager
from django_mqlite.models import Schedule
from django_mqlite.schedules.runtime import cron_warnings
from django_mqlite.types import ScheduleStatus
from django_mqlite.utils.formatting import format_ticks, printable

from ..terminal.arguments import Options, Subcommand, count
from ..terminal.output import ERROR, WARNING, Marked, Output, age, ago, as_command_error, cell
from ..terminal.table import text_column
from .message_formats import explanation_document

NO_SCHEDULES = (
    "There are no recurring schedules. Declare them in MQLITE['SCHEDULES'] or with @periodic."
)
PAGE = 100
COLUMNS = (
    "schedule", "status", "next run", "last run", text_column("last outcome"),
    text_column("ticks"), text_column("enqueues"),
)  # fmt: skip


LEVELS = {
    "failing": ERROR, "due": WARNING, "changed": WARNING, "paused": WARNING, "skipping": WARNING,
    "clock_set_back": WARNING,
}  # fmt: skip
"""The colors of the codes for which a schedule does not run in time."""


def _add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", metavar="NAME", help="default: all of them")
    parser.add_argument("action", nargs="?", choices=tuple(ACTIONS), help="default: show it")
    add = parser.add_argument
    add("--search", default="", metavar="TEXT", help="only names that contain this text")
    add(
        "--limit",
        type=count,
        metavar="N",
        help=f"per page (default: {PAGE}, plus the declared ones)",
    )
    add("--after", default="", metavar="NAME", help="show the page after this name")


def _schedules(options: Options, output: Output) -> None:
    schedules = Schedule.objects.db_manager(options["database"])
    name, action = options["name"], options["action"]
    with as_command_error(TypeError, ValueError):
        if action:
            ACTIONS[action](schedules, name, output)
        elif name:
            _show(schedules.status(name), output)
        else:
            _list(schedules, options, output)


def _list(schedules: ScheduleManager[Schedule], options: Options, output: Output) -> None:
    search, after = options["search"], options["after"]
    limit = options["limit"] or PAGE + len(all_schedules())
    statuses = schedules.statuses(search=search, after=after, limit=limit + 1)
    page = statuses[:limit]
    last = page[-1].name if len(statuses) > limit else None
    output.answer_table(
        {"schedules": [document(status) for status in page], "next": last},
        COLUMNS,
        [_row(status, output) for status in page],
        empty="There are no such schedules." if search or after else NO_SCHEDULES,
    )
    for error in () if output.as_json else import_errors():
        output.note(f"Schedules may be missing. {printable(error)}")
    for status in () if output.as_json else page:
        for warning in cron_warnings(status):
            output.note(warning)
    if last is not None and not output.as_json:
        output.note(f"For the next page, add --after {last}")


def _row(status: ScheduleStatus, output: Output) -> list[object]:
    outcome = status.last_outcome
    state = outcome and (outcome.facts["state"] or outcome.code.replace("_", " "))
    last = f"#{status.last_message} {output.state(state)}" if state else None
    code = status.explanation.code
    is_overdue = status.next_run and timing.epoch_ms(status.next_run) <= timing.now_ms()
    return [
        status.name,
        Marked(code.replace("_", " "), LEVELS.get(code, "")),
        f"due {ago(status.next_run)}" if is_overdue else age(status.next_run),
        ago(status.last_run),
        last,
        format_ticks(status.definition),
        status.target,
    ]


def document(status: ScheduleStatus) -> dict[str, Any]:
    """Return a schedule as JSON."""
    outcome = status.last_outcome
    return {
        "schedule": status.name,
        "definition": status.definition,
        "target": status.target,
        "declared": status.options is None,
        "properties": dict(status.properties),
        "paused": status.paused,
        "next_run": status.next_run,
        "last_run": status.last_run,
        "last_message": status.last_message,
        "last_outcome": outcome and {"code": outcome.code, "text": outcome.text},
        "why": explanation_document(status.explanation),
    }


def _show(status: ScheduleStatus, output: Output) -> None:
    facts = {
        "ticks": format_ticks(status.definition),
        "enqueues": status.target,
        "catch up": status.explanation.facts["catch_up"],
        "overlap": status.explanation.facts["overlap"],
        "next run": status.next_run,
        "last run": status.last_run,
        **{f"property {cell(name)}": value for name, value in status.properties.items()},
    }
    text = [explained(status), *(f"  {name}: {cell(value)}" for name, value in facts.items())]
    if status.last_outcome:
        text.append(f"  #{status.last_message}: {printable(status.last_outcome.text)}")
    output.answer(document(status), "\n".join(text))
    for warning in cron_warnings(status):
        output.note(warning)


def explained(status: ScheduleStatus) -> str:
    """Return the explanation of a schedule with its subject."""
    return printable(f"schedule {status.name}: {status.explanation.text}")


def _run(schedules: ScheduleManager[Schedule], name: str, output: Output) -> None:
    message = schedules.run_now(name)
    if message is None:
        facts = schedules.status(name).explanation.facts
        reason = 'its overlap is "skip"' if facts["overlap"] == "skip" else "its task is unique"
        unfinished = f"#{facts['last_message']} is unfinished"
        raise CommandError(f"Schedule {name} not run: {unfinished}, and {reason}.")
    output.answer(
        {"schedule": name, "id": message.pk, "queue": message.queue},
        f"#{message.pk} enqueued in queue {message.queue} for schedule {name}.",
    )


def _pause(schedules: ScheduleManager[Schedule], name: str, output: Output) -> None:
    changed = schedules.pause(name)
    _answer(name, output, changed, paused=True, text="paused" if changed else "was already paused")


def _resume(schedules: ScheduleManager[Schedule], name: str, output: Output) -> None:
    if schedules.rewind(name):
        text = "resumed. Ticks that ran while the clock was ahead will run again"
        _answer(name, output, True, paused=False, text=text)
        return
    changed = schedules.resume(name)
    _answer(name, output, changed, paused=False, text="resumed" if changed else "was not paused")


def _delete(schedules: ScheduleManager[Schedule], name: str, output: Output) -> None:
    if not schedules.delete_schedule(name):
        raise CommandError(f"There is no schedule {name!r}. `mqlite schedules` lists the names.")
    output.answer({"schedule": name, "deleted": True}, f"Schedule {name} deleted.")


def _answer(name: str, output: Output, changed: bool, *, paused: bool, text: str) -> None:
    document = {"schedule": name, "paused": paused, "changed": changed}
    output.answer(document, f"Schedule {name} {text}.")


ACTIONS: dict[str, Callable[[ScheduleManager[Schedule], str, Output], None]] = {
    "run": _run,
    "pause": _pause,
    "resume": _resume,
    "delete": _delete,
}

SUBCOMMANDS = (
    Subcommand(
        "schedules",
        "List recurring schedules, or show, run, pause, resume or delete one.",
        _schedules,
        _add_arguments,
        "mqlite schedules nightly-report run",
    ),
)
