"""The timeline of a run in `mqlite show`, and the hooks of the commands that act on a run."""

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from django.core.paginator import Paginator

from ...management.cli.hooks import CommandHooks
from ...management.terminal.output import cell
from ...message.typed_json import plain_value
from ...models import Message
from ...types import State
from ...utils.formatting import format_cause, shortened
from ..events import cancel, send
from ..models import Step
from ..recovery.doubts import doubts_of
from ..recovery.resuming import resume
from ..runs import is_run
from ..store import Counts
from .retry_advice import next_action
from .timeline import (
    MAX_LISTED,
    Timeline,
    awaited_events,
    can_resume,
    name_of,
    outcome_of,
    parent_of,
    status_of,
)

PAGE = 1_000
"""Maximum steps whose children one query reads."""


def show(message: Message) -> tuple[dict[str, Any], list[str]]:
    """Return the keys `parent` of a child, `steps` of a run and `can_resume`, and their text."""
    keys: dict[str, Any] = {}
    text = []
    if parent := parent_of(message):
        keys["parent"] = {"run": parent.run, "step": parent.name}
        text.append(f"child of #{parent.run}, step {cell(parent.name)}")
    if is_run(message):
        keys["steps"] = steps = list(_steps(message))
        text += [
            "steps:" if steps else "no steps yet",
            *(line for step in steps for line in _lines(step)),
        ]
        if warning := Timeline(str(message._state.db), message.pk).state().warning:
            keys["warning"] = warning
            text.append(f"Warning: {cell(warning)}")
        if message.state == State.DEAD_LETTERED:
            keys["can_resume"] = can_resume(message)
            if doubts := doubts_of(message):
                keys["in_doubt"] = [doubt._asdict() for doubt in doubts]
                names = cell(", ".join(map(str, doubts[:MAX_LISTED])))
                text.append(f"In doubt: {names}. Check the effect, and use `mqlite resume-run`.")
        if advice := next_action(message):
            text.append(advice)
    return keys, text


def _steps(run: Message) -> Iterator[dict[str, Any]]:
    timeline = Timeline(str(run._state.db), run.pk)
    for page in Paginator(timeline.steps(), PAGE):
        counts, children = timeline.counts(list(page)), timeline.first_children(list(page))
        for step in page:
            document: dict[str, Any] = {
                "name": name_of(step),
                "kind": step.kind,
                "deadline": step.due,
            }
            if step.kind == "receive":
                document["events"] = awaited_events(step)
            if count := counts.get(step.name):
                document["counts"] = {"total": sum(count), "succeeded": count.done}
                document["counts"] |= {"failed": count.failed, "pending": count.open}
                document["children"] = [
                    {"id": child.child, **_outcome(child, run)} for child in children[step.name]
                ]
            yield document | _outcome(step, run, count)


def _outcome(step: Step, run: Message, children: Counts | None = None) -> dict[str, Any]:
    value, error = outcome_of(step)
    times = {"started_at": step.started_at, "finished_at": step.finished_at}
    status = status_of(step, run, children)
    return {"status": status, **times, "value": plain_value(value), "error": error}


def _lines(step: dict[str, Any]) -> Iterator[str]:
    kind = step["kind"] + (f", deadline {cell(step['deadline'])}" if step["deadline"] else "")
    yield f"  {cell(step['started_at'])}  {cell(step['name'])} ({kind}): {_text(step)}"
    if events := step.get("events"):
        yield f"    events: {cell(', '.join(events))}"
    if counts := step.get("counts"):
        yield "    " + ", ".join(f"{count:,} {name}" for name, count in counts.items())
        yield from (f"    #{child['id']}: {_text(child)}" for child in step["children"])


def _text(step: dict[str, Any]) -> str:
    value = None if step["value"] is None else json.dumps(step["value"], ensure_ascii=False)
    error = step["error"]
    detail = shortened(format_cause(error["class"], error["message"]) if error else value, 200)
    at = f" at {cell(step['finished_at'])}" if step["finished_at"] else ""
    return f"{step['status'].replace('_', ' ')}{at}" + (f", {cell(detail)}" if detail else "")


class RunCommandHooks(CommandHooks):
    show = staticmethod(show)
    send_event = staticmethod(send)
    cancel_run = staticmethod(partial(cancel, resume=True))
    doubts_of = staticmethod(doubts_of)
    resume_run = staticmethod(resume)
