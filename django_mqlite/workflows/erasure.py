"""Find a text in the steps of runs, and remove the outcomes of deleted children.

A run is deleted with its own steps. A child's outcome is replaced instead, so that the counts stay
true. But a replay needs it, so an unfinished workflow that has the text in one is itself a match.
"""

import json
from collections.abc import Collection, Sequence
from typing import Any

from django.db import connections
from django.db.models import Case, Exists, OuterRef, Q, Value, When

from ..extensions.base import ErasureScope
from ..message.task_properties import REPLY_TO
from ..message.typed_json import document_of
from ..models import Message
from ..queue.selection.mentions import may_mention
from ..queue.selection.texts import has_text
from ..queue.support.batches import BATCH as CHUNK
from ..queue.support.conditions import among
from ..tenants.conditions import has_properties
from ..tenants.schemas import SCHEMA
from ..transactions import write_transaction
from ..types import State
from ..utils.words import Words
from .models import Step
from .store import steps_of
from .store.rows import BATCH, CANCEL, STATE
from .values import DELETED, UNSTORED_NOTE

OWN_NAMES = Q(name__in=(BATCH, CANCEL, STATE))


def containing(text: str) -> Q:
    """Return the condition for the runs that cannot do without a step that has the text."""
    steps = Step.objects.filter(run=OuterRef("pk")).exclude(OWN_NAMES)
    return Q(Exists(steps.filter(has_text("name", text) | has_text("value", text) & _is_needed())))


def mentioning(using: str, ids: Sequence[int], words: Words) -> set[int]:
    """Return those of the runs that cannot do without a step that has the words."""
    runs = set()
    for start in range(0, len(ids), CHUNK):
        steps = Step.objects.using(using).filter(run__in=ids[start : start + CHUNK])
        for column, condition in (("name", Q()), ("value", _is_needed())):
            read = steps.filter(~OWN_NAMES, may_mention(column, words), condition)
            runs |= {run for run, s in read.values_list("run", column) if words.are_in_stored(s)}
    return runs


def _is_needed() -> Q:
    """Return the condition that a replay may read the value. That of a gather has digests."""
    return ~Q(kind="gather") & (Q(child=None) | ~_of_completed_run())


def erase(using: str, words: Words, ids: Collection[int], scope: ErasureScope) -> None:
    """Remove the outcomes with these words from all batches and from completed workflows."""
    rows = Step.objects.using(using).filter(may_mention("value", words), child__isnull=False)
    if scope.schema is not None and not scope.is_filtered:
        own = has_properties("properties", {SCHEMA: scope.schema})
        rows = rows.filter(Exists(Message.unscoped.filter(*own, pk=OuterRef("run"))))
    spare = rows.filter(Q(name=BATCH) | _of_completed_run()).values_list("child", "value")
    children = [child for child, value in spare if words.are_in_stored(value)]
    _remove_outcomes(using, [child for child in children if not scope.is_filtered or child in ids])


def on_purge(using: str, ids: Sequence[int]) -> None:
    """Remove the outcomes of these children from completed runs."""
    children = among(Message.unscoped.using(using).filter(reply_to__startswith=REPLY_TO), ids)
    if ids := list(children.values_list("pk", flat=True)):
        _remove_outcomes(using, steps_of(connections[using]).with_spare_outcomes(ids))


def _of_completed_run() -> Q:
    return Q(Exists(Message.unscoped.filter(pk=OuterRef("run"), state=State.COMPLETED)))


def _remove_outcomes(using: str, ids: Sequence[Any]) -> None:
    rows = Step.objects.using(using).exclude(state="open")
    removed = Case(
        When(state="done", then=Value(json.dumps(document_of(DELETED, [UNSTORED_NOTE])))),
        default=Value('{"reason": "Deleted"}'),
    )
    for start in range(0, len(ids), CHUNK):
        with write_transaction(using):
            rows.filter(child__in=ids[start : start + CHUNK]).update(value=removed)
