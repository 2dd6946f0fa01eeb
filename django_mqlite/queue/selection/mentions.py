"""Select the messages that mention some words.

SQL only narrows the rows down, because the databases know neither the words nor the case of every
script, and parts of a mail are stored as base64.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from django.db.models import Q, QuerySet, Value

from ...extensions.app_hooks import workflow_hooks
from ...message import CELERY, TASK
from ...message.mail import MAIL, texts_of_mail
from ...message.task_properties import has_workflow_role
from ...utils.words import Words, parsed, texts_in
from ..support.base import get_model
from ..support.batches import BATCH, first_within_bytes
from ..support.conditions import HasId
from .documents import Condition, any_of
from .texts import BOOKKEEPING, COLUMNS

DOCUMENTS = ("errors", "progress", "properties")

GENERATED = ("message_id", "reply_to", "subject")
"""The columns that a task has from the package, or also in its properties."""

FRAME = re.compile(r'^([ |]*)  File ".*", line \d+.*(?:\n\1    .*)*', re.MULTILINE)
"""The lines of a traceback that are about code: its path, its line number and its source."""

MAX_PARTS = 3
"""Maximum parts of the words that SQL looks for."""


class HasAscii(Condition):
    """HasAscii(column, text): it contains these lowercase letters and digits, in any case."""

    sqlite = "instr(lower(CAST($0 AS TEXT)), $1) > 0"
    postgresql = """position($1 IN lower($0::text COLLATE "C")) > 0"""


class BodyHasAscii(HasAscii):
    """The same for bytes, which need not be text."""

    postgresql = """position($1 IN lower(encode($0, 'escape') COLLATE "C")) > 0"""


def may_mention(column: str, words: Words) -> Q:
    """Return a condition that is true for at least the rows whose column has the words."""
    search = BodyHasAscii if column == "body" else HasAscii
    parts = (search(column, Value(part)) for part in words.ascii_parts[:MAX_PARTS])
    return Q(*parts, **{f"{column}__isnull": False})


def candidates(words: Words) -> Q:
    """Return a condition that is true for at least the messages that mention the words."""
    columns = (*COLUMNS, *DOCUMENTS, *GENERATED, "unique_key", "body")
    unsearchable = Q(content_type=MAIL) | workflow_hooks().runs_condition("all")
    return any_of([unsearchable, *(may_mention(column, words) for column in columns)])


def mentioning(using: str, ids: Sequence[int], words: Words) -> set[int]:
    """Return those of the messages that mention the words, or need a step that does."""
    messages: QuerySet[Any] = get_model("Message").unscoped.using(using)
    matches, runs, start = set(), [], 0
    while batch := first_within_bytes(using, ids[start : start + BATCH]):
        start += len(batch)
        for message in messages.filter(HasId(batch)):
            if words.are_in(_texts_of(message)):
                matches.add(message.pk)
            elif has_workflow_role(message):
                runs.append(message.pk)
    return matches | (workflow_hooks().mentioning(using, runs, words) if runs else set())


def _texts_of(message: Any) -> Iterator[str]:
    yield from texts_in([getattr(message, column) for column in COLUMNS])
    for column in DOCUMENTS:
        yield from _strings_in(getattr(message, column))
    if message.content_type not in (TASK, CELERY, MAIL):
        yield from texts_in([getattr(message, column) for column in GENERATED])
    if message.unique_key and (message.content_type != TASK or ": " in message.unique_key):
        yield message.unique_key  # otherwise it is a hash
    body = bytes(message.body)
    yield from texts_of_mail(body) if message.content_type == MAIL else texts_in(parsed(body))


def _strings_in(document: object) -> Iterator[str]:
    """Yield the texts of an object, or of a list of them, except those that the package made up."""
    for entry in document if isinstance(document, list) else [document]:
        for key, value in entry.items() if isinstance(entry, dict) else [("", entry)]:
            if key not in BOOKKEEPING and not isinstance(value, int | float):
                yield from texts_in(FRAME.sub("", str(value)) if key == "traceback" else value)
