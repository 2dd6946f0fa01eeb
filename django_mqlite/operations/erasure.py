"""Remove a text from the tables that outlive messages, after its matches were deleted."""

import json
from base64 import b64decode
from itertools import zip_longest
from typing import Any

from django.apps import apps
from django.db.models import Exists, OuterRef, QuerySet

from ..extensions import extensions
from ..queue.selection.texts import Containing, has_text, spellings
from ..queue.support.base import get_model
from ..store.base.rows import MessageRow
from ..transactions import write_transaction


def erase_leftovers(deleted: QuerySet[Any]) -> None:
    """Erase the text of containing(), unless the query set has only some of its matches."""
    where = deleted.query.where
    match [getattr(condition, "lhs", None) for condition in where.children]:
        case [Containing(text=text)] if not (where.negated or deleted.query.is_sliced):
            _erase_keys(deleted.db, text)
            _erase_attempts(deleted.db, text)
            for extension in extensions.values():
                extension.erase(deleted.db, text)


def _erase_keys(using: str, text: str) -> None:
    """Delete the deduplication keys of messages that are gone."""
    keys = (
        apps.get_model("django_mqlite", "Dedup").objects.using(using).filter(key__startswith="id:")
    )
    is_stored = Exists(get_model("Message").objects.filter(pk=OuterRef("message")))
    keys.filter(has_text("key", text), ~is_stored).delete()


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
