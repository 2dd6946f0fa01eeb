"""Find the runs that wait and the batches with failures, for lists, counts and warnings."""

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Any

from django.db import OperationalError, ProgrammingError, connections
from django.db.models import BigIntegerField, BooleanField, Q, TextField
from django.db.models.expressions import RawSQL
from django.db.models.functions import Cast
from django.db.models.lookups import Contains, In
from django.utils.translation import gettext as _

from ...columns import Stored
from ...message import TASK
from ...message.task_properties import WORKFLOW_ROLE
from ...models import Message
from ...monitoring.inspection.privacy import quoted
from ...monitoring.inspection.task_warnings import MAX_CHECKED, UNUSED_EVENT
from ...transactions.schema_check import missing_app_table
from ...types import BatchCounts, RunWait, TaskWarning
from ...utils.validation import MAX_INTEGER
from ..models import Step
from ..store import BATCH, steps_of, waiting
from .timeline import Quote, awaited_events


def runs_condition(reason: str, event: str = "") -> Q:
    """Return the condition for the runs that wait for `event`, or else for one of RUN_REASONS."""
    if event:
        return Q(pk__in=RawSQL(waiting.AWAITING, [event, json.dumps(event)]))  # noqa: S611
    if reason in waiting.RUN_IDS:
        return Q(pk__in=RawSQL(waiting.RUN_IDS[reason], []))  # noqa: S611
    # As text, because the JSON operators of both databases raise errors for some stored values.
    text, has_role = Cast(Stored("properties"), TextField()), Q()
    for role in ('"run"', '"batch"', ' "run"', ' "batch"'):  # libSQL has no regular expressions
        has_role |= Q(Contains(text, f'"{WORKFLOW_ROLE}":{role}'))
    return Q(content_type=TASK) & has_role


def _rows(using: str, read: Callable[[Any], Iterable[Any]]) -> list[Any]:
    """Return no rows until `migrate` has created the table, so that `doctor` can report that."""
    try:
        return list(read(connections[using]))
    except OperationalError, ProgrammingError:
        if missing_app_table(connections[using]) is None:
            raise
        return []


def _open_steps(using: str, ids: Collection[int]) -> dict[int, Step]:
    steps = Step.objects.using(using).filter(
        RawSQL(waiting.OPEN_STEPS, [], BooleanField()),  # noqa: S611
        In(RawSQL("run + 0", [], BigIntegerField()), list(ids)),
    )
    return {step.run: step for step in _rows(using, lambda connection: steps)}


def waits_of(using: str, quotes: Mapping[int, Quote]) -> dict[int, RunWait]:
    """Return what each of these suspended runs waits for."""
    return {
        run: RunWait(_subject_of(step, quotes[run]), is_sleep=step.kind == "sleep")
        for run, step in _open_steps(using, quotes).items()
    }


def _subject_of(step: Step, quote: Quote) -> str:
    if step.kind == "sleep":
        return _("the end of the sleep “%(step)s”") % {"step": quote(step.name)}
    if step.name == BATCH:
        return _("the calls of its batch")
    if step.kind == "gather":
        return _("the calls of step “%(step)s”") % {"step": quote(step.name)}
    events = _("” or “").join(map(quote, awaited_events(step)))
    return _("the event “%(events)s”") % {"events": events}


def incomplete_batches(using: str, ids: Collection[int]) -> dict[int, BatchCounts]:
    """Return the counts of the batches among these with a member that has not succeeded."""
    batches = _rows(using, lambda connection: steps_of(connection).member_counts(ids).items())
    return {
        id: BatchCounts(total=sum(counts), failed=counts.failed, pending=counts.open)
        for id, counts in batches
        if counts.failed or counts.open
    }


def count_timed_waits(using: str, *, limit: int) -> dict[str | None, int]:
    """Count the first runs that wait for an event: by queue if scheduled, or else under None."""
    return dict(_rows(using, partial(waiting.TIMED_WAITS.all, limit=limit)))


def unused_events(using: str, id: int | None = None) -> Iterator[TaskWarning]:
    """Warn about the runs, or this one, that wait for an event while another one is unread."""
    read = partial(
        waiting.UNUSED_EVENTS.all, first=id or 0, last=id or MAX_INTEGER, limit=MAX_CHECKED
    )
    unread: dict[int, set[str]] = {}
    for run, event in _rows(using, read):
        unread.setdefault(run, set()).add(event)
    steps = _open_steps(using, unread)
    runs = Message.unscoped.using(using).filter(pk__in=steps).order_by("pk")
    text = _("has received the event “%(unused)s”, but waits for “%(events)s”")
    for run, queue, task in runs.values_list("pk", "queue", "subject"):
        awaited = awaited_events(steps[run])
        if awaited and unread[run].isdisjoint(awaited):  # otherwise it is about to continue
            unused, *events = (quoted(name, TASK, task) for name in [min(unread[run]), *awaited])
            words = {"unused": unused, "events": _("” or “").join(events)}
            yield TaskWarning(UNUSED_EVENT, run, queue, task or "", text % words)
