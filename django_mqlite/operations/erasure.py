"""Delete messages, and remove the text that has selected them from the tables that outlive them."""

import json
from base64 import b64decode
from collections.abc import Collection, Iterator
from itertools import zip_longest
from typing import Any

from django.apps import apps
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.sql.where import WhereNode

from ..extensions import extensions
from ..queue.selection.texts import Containing, has_text, spellings
from ..queue.support.base import get_model
from ..store.base.rows import MessageRow
from ..transactions import write_transaction
from ..types import BulkCount
from .bulk import select
from .changes import DELETE, PURGE


def delete(messages: QuerySet[Any]) -> BulkCount:
    """Delete the messages, and erase the texts of containing() from what outlives them.

    Without another filter, that includes what is left of messages that were deleted earlier.
    """
    operation = PURGE if messages.model is get_model("DeadLetter") else DELETE
    selection, using = select(messages, operation), messages.db
    texts = list(_searched_texts(messages.query.where))
    ids = set(selection.ids) if None in texts or messages.query.is_sliced else None
    count = selection.apply()
    if ids is not None:
        ids -= {*count.kept, *count.changed}
    for text in filter(None, texts):
        _erase_records(using, text, ids)
        for extension in extensions.values():
            extension.erase(using, text, ids)
        if ids is None:
            _erase_attempts(using, text)
    return count


def _searched_texts(condition: Any) -> Iterator[str | None]:
    """Yield the text of each containing(), and None for anything that narrows its matches."""
    if isinstance(condition, WhereNode) and not condition.negated:
        if condition.connector != "OR" and len(condition.children) > 1:
            yield None
        for child in condition.children:
            yield from _searched_texts(child)
    else:
        search = getattr(condition, "lhs", None)
        yield search.text if isinstance(search, Containing) else None


def _erase_records(using: str, text: str, ids: Collection[int] | None) -> None:
    """Delete the deduplication keys and the receipts of rejections whose messages are gone."""
    is_gone = ~Exists(get_model("Message").objects.filter(pk=OuterRef("message")))
    for name, has_it in (
        ("Dedup", Q(key__startswith="id:") & has_text("key", text)),
        ("SettlementReceipt", Q(verb="reject") & has_text("arguments", text)),
    ):
        records = apps.get_model("django_mqlite", name).objects.using(using).filter(has_it, is_gone)
        for id, pk in records.values_list("message", "pk"):
            if ids is None or id in ids:
                records.filter(pk=pk).delete()


def _erase_attempts(using: str, text: str) -> None:
    """Remove matching messages from the copies with which claim_and_delete() can be repeated."""
    model = apps.get_model("django_mqlite", "ReceiveAttempt")
    attempts = model.objects.using(using).filter(deleted__isnull=False)
    for attempt in attempts:
        # Up to 0.8.0, the last columns of each row are in `leases`.
        parts = zip_longest(json.loads(attempt.deleted), json.loads(attempt.leases), fillvalue=())
        rows = [MessageRow(*first, *rest) for first, rest in parts]
        kept = [row for row in rows if not _has_text(row, text)]
        if len(kept) < len(rows):
            with write_transaction(using):
                attempts.filter(pk=attempt.pk).update(deleted=json.dumps(kept), leases="[]")


def _has_text(row: MessageRow, text: str) -> bool:
    decoded = row._replace(body=b64decode(row.body))
    parts = [decoded.body, *(value.encode() for value in decoded if isinstance(value, str))]
    return any(spelling in part for spelling in spellings(text) for part in parts)
