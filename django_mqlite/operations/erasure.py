"""Delete the messages that mention a text, and remove it from the tables that outlive them."""

import json
import re
from base64 import b64decode
from collections import deque
from collections.abc import Collection
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from typing import Any

from django.apps import apps
from django.db.models import Exists, OuterRef, Q, QuerySet

from ..extensions import extensions
from ..extensions.base import ErasureScope
from ..handlers.middleware import scope_of
from ..message.attempt_logs import stored_entries
from ..queue.selection.mentions import candidates, may_mention, mentioning
from ..queue.selection.texts import checked_search
from ..queue.support.base import get_model, parsed
from ..queue.support.conditions import HasId
from ..store import for_connection
from ..store.base.rows import MessageRow
from ..tenants.conditions import has_own_filters, schema_of
from ..tenants.schemas import SCHEMA
from ..transactions import write_transaction
from ..types import BulkCount, State
from ..utils.words import Words
from .bulk import Selection, select
from .changes import DISCARD, deleting

KEY_OF_ID = re.compile(r"(in(@[0-9a-f]+)*:)?id:")
"""The deduplication key of a `message_id`. A query cannot test it, because libSQL lacks REGEXP."""


def erase(messages: QuerySet[Any], text: str) -> BulkCount:
    """Erase the text. Without a filter, that includes what is left of messages deleted earlier.

    Receipts and the copies of claim_and_delete() name no tenant, so a tenant leaves them to expire.
    """
    words, using = Words(checked_search(text)), messages.db
    scope = ErasureScope(has_own_filters(messages) or messages.query.is_sliced, schema_of(messages))
    delete = deleting(messages.model)
    if messages.query.is_sliced:
        messages = messages.model.unscoped.using(using).filter(HasId(m.pk for m in messages))
    every = replace(delete, states=tuple(State), check=None)
    read = select(messages.filter(candidates(words)), every).ids
    ids = sorted(mentioning(using, list(read), words), reverse=True)
    # Each batch searches again, because a debounced call can get other arguments meanwhile.
    test = partial(mentioning, using, words=words)
    first = Selection(using, delete, deque(ids), test=test).apply()
    # Only what is left is discarded, because discarding a run also discards other people's calls.
    left = sorted(mentioning(using, ids, words), reverse=True)
    Selection(using, DISCARD, deque(left), test=test).apply()
    count = Selection(using, delete, deque(left), test=test).apply()
    count = count.plus(BulkCount(first, changed=sorted({*first.changed} - {*left})))
    erased = set(ids) - {*count.kept, *count.changed}
    _erase_logs(messages, words)
    _erase_records(using, words, erased, scope)
    for extension in extensions.values():
        extension.erase(using, words, erased, scope)
    if not (scope.is_filtered or scope.schema):
        _erase_attempts(using, words)
    return count


def _erase_logs(messages: QuerySet[Any], words: Words) -> None:
    """Remove the logs but keep their calls: the log of one call often names many people."""
    for id in messages.filter(may_mention("log", words)).order_by().values_list("pk", flat=True):
        with write_transaction(messages.db) as (connection, _):
            logs = for_connection(connection).logs
            logs.lock_messages([id])
            entries = stored_entries(parsed(logs.read([id]).get(id)))
            lines = (line for entry in entries for line in entry.lines)
            if words.are_in(f"{line.logger} {line.text}" for line in lines):
                logs.write([id], None)


def _erase_records(using: str, words: Words, erased: Collection[int], scope: ErasureScope) -> None:
    """Delete the deduplication keys, mail records and receipts whose messages are gone.

    In those of an erased message, the words need not stand alone: `welcome-ann@example.com`.
    """
    digest = scope_of({SCHEMA: scope.schema}) if scope.schema else ""
    is_gone = ~Exists(get_model("Message").unscoped.filter(pk=OuterRef("message")))
    for name, kind, column in (
        ("Dedup", Q(key__contains="id:"), "key"),
        ("Dedup", Q(key__startswith="mail"), "data_sha256"),  # the id of a Celery task
        ("SettlementReceipt", Q(verb="reject"), "arguments"),
    ):
        records = apps.get_model("django_mqlite", name).objects.using(using).filter(kind, is_gone)
        read = records.filter(may_mention(column, words)).values_list("message", "pk", column)
        for id, pk, text in read:
            if column == "key" and not KEY_OF_ID.match(text):
                continue
            is_own = id in erased or (not scope.is_filtered and digest in text)
            if (id in erased and words.are_part_of(text)) or (is_own and words.are_in_stored(text)):
                records.filter(pk=pk).delete()


def _erase_attempts(using: str, words: Words) -> None:
    """Remove matching messages from the copies with which claim_and_delete() can be repeated."""
    model = apps.get_model("django_mqlite", "ReceiveAttempt")
    attempts = model.objects.using(using).filter(deleted__isnull=False)
    for attempt in attempts:
        # Up to 0.8.0, the last columns of each row are in `leases`.
        parts = zip_longest(json.loads(attempt.deleted), json.loads(attempt.leases), fillvalue=())
        rows = [MessageRow(*first, *rest) for first, rest in parts]
        kept = [row for row in rows if not _has_words(row, words)]
        if len(kept) < len(rows):
            with write_transaction(using):
                attempts.filter(pk=attempt.pk).update(deleted=json.dumps(kept), leases="[]")


def _has_words(row: MessageRow, words: Words) -> bool:
    decoded = row._replace(body=b64decode(row.body))
    return any(words.are_in_stored(value) for value in decoded if isinstance(value, str | bytes))
