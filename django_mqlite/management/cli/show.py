"""Commands about a single message: show and why."""

import json
from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from itertools import chain, zip_longest
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError

from django_mqlite.exceptions import MqliteError
from django_mqlite.handlers.periodic import import_errors
from django_mqlite.message.mail import MAIL, masked_mail
from django_mqlite.message.opaque import describe_result, shown_envelope
from django_mqlite.message.shown_fields import View, shown_fields
from django_mqlite.message.task_properties import (
    ADVANCED_AT,
    FIRST_MESSAGE,
    POSITION,
    SCOPE,
    STORES_STARTS,
    WORKFLOW_ROLE,
    has_workflow_role,
)
from django_mqlite.models import Message, Schedule
from django_mqlite.monitoring.health.rules import FATAL, Problem, examine
from django_mqlite.monitoring.health.survey import Survey
from django_mqlite.monitoring.inspection.plain_states import attach_waits
from django_mqlite.monitoring.inspection.task_warnings import Stack, stack_of
from django_mqlite.routers import queue_alias
from django_mqlite.task_facts import shown_result
from django_mqlite.tenants.schemas import current_schema
from django_mqlite.timing import epoch_ms, iso, now_ms
from django_mqlite.types import AttemptLog, Explanation, ScheduleStatus, State
from django_mqlite.utils.error_text import is_interruption, stored_failures
from django_mqlite.utils.formatting import (
    TASK_TYPES,
    attempts_of,
    debounce_limit,
    format_cause,
    format_progress,
    format_time,
    is_debounced,
    listed_state_label,
    printable,
)
from django_mqlite.utils.local_time import aware_time
from django_mqlite.utils.task_terms import name_for_task, text_for_task
from django_mqlite.utils.validation import MAX_TEXT, checked_id

from ..terminal.arguments import Options, Subcommand, add_id, sequence_number
from ..terminal.output import Output, cell, lines
from . import schedules
from .health import finding_lines
from .hooks import command_hooks
from .message_formats import document, explanation_document

MAX_BODY = 4_000

ONE_LINE = 98

INTERNAL_PROPERTIES = (
    *("backend", "first_queue", "timeout_ms", "traceparent"),
    *(WORKFLOW_ROLE, STORES_STARTS, SCOPE, POSITION, ADVANCED_AT, FIRST_MESSAGE),
)
"""The properties of a task that only the JSON has."""


def _show(options: Options, output: Output) -> None:
    messages = Message.objects.db_manager(options["database"])
    id = sequence_number(messages, options["id"])
    message = messages.using(messages.database).filter(pk=id).first()
    explanation = messages.explain(id)
    if message is None:
        raise CommandError(_explained(id, explanation))
    full_document = {
        **document(message),
        "max_delivery_count": explanation.facts.get("max_delivery_count"),
        **{name: getattr(message, name) for name in shown_fields(View.SHOW_JSON)},
        "why": explanation_document(explanation),
        "logs": [_log_document(log) for log in message.logs()],
    }
    attach_waits(messages.database, [message])
    text = list(_full_text(message, explanation))
    if has_workflow_role(message) and (app := command_hooks()):
        keys, more = app.show(message)
        full_document |= keys
        text += more
    output.answer(full_document, "\n".join(text))


def _add_why_arguments(parser: ArgumentParser) -> None:
    text = "task number, result id, or name of a recurring schedule"
    parser.add_argument("id", metavar="ID", help=text)


def _why(options: Options, output: Output) -> None:
    if (status := _schedule(options)) is not None:
        why = explanation_document(status.explanation)
        name, last = status.name, status.last_message or 0
        keys, text = _findings(options, output, lambda p: p.schedule == name or p.message == last)
        text.insert(0, schedules.explained(status))
        output.answer({"schedule": name, **why, **keys}, "\n".join(text))
        return
    messages = Message.objects.db_manager(options["database"])
    other_names = ", and no recurring schedule has this name"
    if not options["id"].isdecimal() and (errors := _import_errors()):
        other_names += f" unless a broken module declares it. {printable(errors[0])}"
    id = sequence_number(messages, options["id"], other_names=other_names)
    explanation = messages.explain(id)
    rows = messages.using(messages.database).filter(pk=checked_id(id))
    keys, text = {"problems": [], "warnings": []}, []
    if row := rows.exclude(state=State.COMPLETED).values_list("queue", "subject").first():
        subjects = [row, (row[0], "")]
        keys, text = _findings(options, output, lambda p: (p.queue, p.task) in subjects)
    answer = {"id": id, **explanation_document(explanation), **keys}
    text.insert(0, _explained(id, explanation))
    if explanation.facts["state"] == State.LOCKED and (stack := _stack(messages.database, id)):
        answer["stack"] = {"text": stack.text, "sampled_at": iso(stack.sampled_at)}
        at = format_time(stack.sampled_at, now=now_ms())
        text += [f"Stack at {at}, most recent call last:", lines(stack.text)]
    output.answer(answer, "\n".join(text))


def _findings(
    options: Options, output: Output, applies: Callable[[Problem], bool]
) -> tuple[dict[str, Any], list[str]]:
    """Return the findings that apply, and those that stop all work, as JSON and as text."""
    findings = examine(Survey(options["database"] or queue_alias()))
    findings = [f for f in findings if f.rule.kind == FATAL or applies(f.details)]
    if current_schema():  # a finding can be about any tenant's calls
        own = Message.objects.db_manager(options["database"])
        findings = [f for f in findings if not (id := f.details.message) or own.filter(pk=id)]
    document = {
        "problems": [asdict(finding.details) for finding in findings if finding.is_problem],
        "warnings": [asdict(finding.details) for finding in findings if not finding.is_problem],
    }
    return document, finding_lines(findings, output)


def _import_errors() -> list[str]:
    try:
        return import_errors(of_any_module=True)
    except MqliteError as error:
        return [str(error)]


def _stack(using: str, id: int) -> Stack | None:
    message = Message.objects.using(using).filter(pk=id).only("locked_by", "lock_token").first()
    return stack_of(using, message.locked_by, message.lease_fingerprint) if message else None


def _schedule(options: Options) -> ScheduleStatus | None:
    """Return the schedule of this name, unless a message has the name as its id."""
    name, using = options["id"], options["database"]
    if (name.isascii() and name.isdecimal()) or len(name) > MAX_TEXT:
        return None
    messages = Message.objects.db_manager(using)
    if messages.using(messages.database).filter(message_id=name).exists():
        return None
    with suppress(MqliteError, ImproperlyConfigured):
        return Schedule.objects.db_manager(using).status(name)
    return None


def _explained(id: int, explanation: Explanation) -> str:
    """Return the explanation with its subject, unless it names the message itself."""
    return printable(
        explanation.text if explanation.code == "never_enqueued" else f"#{id}: {explanation.text}"
    )


def _full_text(message: Message, explanation: Explanation) -> Iterator[str]:
    """Yield the last attempt first, then the stored facts, and then the earlier attempts."""
    yield _explained(message.pk, explanation)
    attempts = _attempts(message)
    if message.result is not None:
        yield from _block("result", describe_result(message) or _pretty(shown_result(message)))
    yield from next(attempts, ())
    yield "stored fields:"
    for name in shown_fields(View.TEXT):
        value = _fact(name, message)
        if value not in (None, ""):
            yield f"  {_fact_label(name, message)}: {cell(value)}"
    if isinstance(message.properties, dict):
        internal = INTERNAL_PROPERTIES if message.content_type in TASK_TYPES else ()
        for name, value in message.properties.items():
            if name not in internal:
                yield f"  property {cell(name)}: {cell(value)}"
    elif message.properties is not None:
        yield from _block("properties", _pretty(message.properties))
    yield from _body_text(message)
    yield from chain.from_iterable(attempts)


def _attempts(message: Message) -> Iterator[list[str]]:
    """Yield the lines of each attempt, the last one first. A traceback is printed only once."""
    later_traceback = None
    for error, log in reversed([*zip_longest(stored_failures(message.errors), message.logs())]):
        text: list[str] = []
        if error is not None:
            traceback = str(error.get("traceback") or "")
            heading = _failure(error, is_task=message.content_type in TASK_TYPES)
            text += _block(heading, "" if traceback == later_traceback else traceback)
            later_traceback = traceback
        if log.lines:
            shared = f", shared by its list of {log.list_size:,}" if log.list_size > 1 else ""
            text += _block(f"log of attempt {log.attempt}{shared}", str(log))
        yield text


def _log_document(log: AttemptLog) -> dict[str, Any]:
    records = [
        line._asdict() | {"time": iso(epoch_ms(aware_time(line.time)))} for line in log.lines
    ]
    facts = {"attempt": log.attempt, "list_size": log.list_size, "missing": log.missing}
    return facts | {"lines": records}


def _fact(name: str, message: Message) -> object:
    value = getattr(message, name)
    match name:
        case "state":
            return listed_state_label(message)
        case "delivery_count":
            return attempts_of(message)
        case "cost":
            return None if value == 1 else value
        case "progress":
            return format_progress(value)
        case "debounce_until":
            return (debounce_limit(message) or "no limit") if is_debounced(message) else None
        case "dead_letter_reason" if value and message.content_type in TASK_TYPES:
            return name_for_task(value)
        case "dead_letter_description" if value and message.content_type in TASK_TYPES:
            return text_for_task(value)
        case _:
            return value


def _fact_label(name: str, message: Message) -> str:
    """Return the label of a column; a completed message has no lease, but keeps its last holder."""
    if name == "locked_by" and message.state == State.COMPLETED:
        return "completed by"
    if message.content_type in TASK_TYPES:
        name = name.replace("dead_letter", "failure").replace("message_id", "task_id")
    return "attempts" if name == "delivery_count" else name.replace("_", " ")


def _body_text(message: Message) -> Iterator[str]:
    body = bytes(message.body)
    try:
        data = masked_mail(body) if message.content_type == MAIL else message.data
        text = data if isinstance(data, str) else _pretty(shown_envelope(message) or data)
    except TypeError, ValueError, RecursionError:
        text = body[: MAX_BODY // 3].hex(" ")
    cut = f", truncated to {MAX_BODY:,} characters" if len(text) > MAX_BODY else ""
    yield from _block(f"body, {len(body):,} bytes{cut}", text[:MAX_BODY])


def _pretty(value: object) -> str:
    """Return the value as JSON: on one line if it is short, or else with a line for each key."""
    dumps = partial(json.dumps, ensure_ascii=False)
    if len(text := dumps(value)) <= ONE_LINE or not isinstance(value, dict):
        return text
    pairs = (f"  {dumps(key)}: {dumps(item)}" for key, item in value.items())
    return "{\n" + ",\n".join(pairs) + "\n}"


def _failure(error: Mapping[str, Any], *, is_task: bool) -> str:
    worker = error.get("worker") or "an unnamed worker"
    ended = "was interrupted" if is_interruption(error) else "failed"
    cause = format_cause(error.get("class"), error.get("message"), is_task=is_task)
    return cell(f"attempt {error.get('delivery', '?')} {ended}, {worker}: {cause}")


def _block(heading: str, text: str) -> Iterator[str]:
    yield heading + ":" if text else heading
    if text:
        yield "\n".join(f"  {line}" for line in lines(text).split("\n"))


# fmt: off
SUBCOMMANDS = (
    Subcommand("show", "Show one task, with its errors, logs and arguments.",
        _show, add_id, "mqlite show 17"),
    Subcommand("why", "Explain why a task or a schedule has not run.",
        _why, _add_why_arguments, "mqlite why 17"),
)
# fmt: on
