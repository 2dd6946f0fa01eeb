"""Select the messages that contain a text."""

import json
import re
from typing import Any

from django.db.models import F, Q, Value

from ...extensions.app_hooks import workflow_hooks
from ...message import CELERY, TASK
from ...message.mail import MAIL
from ...message.task_properties import (
    ADVANCED_AT,
    FIRST_MESSAGE,
    POSITION,
    STORES_STARTS,
    WORKFLOW_ROLE,
)
from ...utils.foreign_code import safe_repr
from ...utils.validation import encode_text
from .documents import BodyContains, Condition, Contains, If, InDocument, any_of, readable

MAX_SEARCH_LENGTH = 1_000

COLUMNS = (
    *("result", "dead_letter_reason", "dead_letter_description"),
    *("correlation_id", "group_id", "limit_key"),
)

BOOKKEEPING = (
    *("worker", "backend", "first_queue", "timeout_ms", "run_after", "scheduled_for"),
    *("traceparent", WORKFLOW_ROLE, STORES_STARTS, POSITION, ADVANCED_AT, FIRST_MESSAGE),
)
"""The keys in `errors` and `properties` whose texts the package has made up."""


class HasString(Condition):
    """HasString(column, bytes): a string in its JSON object, or in a list of them, has the text."""

    sqlite = f"""EXISTS (
        SELECT 1 FROM json_tree({readable("$0")})
         WHERE type = 'text' AND key NOT IN {BOOKKEEPING} AND instr(CAST(atom AS BLOB), $1))"""
    postgresql = f"""EXISTS (
        SELECT 1 FROM jsonb_path_query({readable("$0::text")}::jsonb, '$[*].keyvalue()', '{{}}',
                                       true) AS pair
         WHERE jsonb_typeof(pair -> 'value') = 'string' AND pair ->> 'key' NOT IN {BOOKKEEPING}
           AND position($1::bytea IN convert_to(pair ->> 'value', 'UTF8')) > 0)"""


class Envelope(Condition):
    """The first line of a mail, as bytes. A sent mail has no line feed."""

    sqlite = "substr($0, 1, coalesce(nullif(instr($0, x'0a'), 0), length($0)))"
    postgresql = "substr($0, 1, coalesce(nullif(position(chr(10)::bytea IN $0), 0), length($0)))"


class HasRecipient(Condition):
    """HasRecipient(text): a recipient in the envelope contains it, ignoring case."""

    sqlite = """EXISTS (
        SELECT 1 FROM json_each(document, '$.recipients') WHERE atom GLOB $0)"""
    postgresql = """EXISTS (
        SELECT 1 FROM jsonb_path_query(document, '$.recipients[*]') AS name
         WHERE name #>> '{}' ~ $1)"""

    def __init__(self, text: str) -> None:
        # Neither database knows the case of letters beyond ASCII in every installation.
        letters = ["".join({c, *(o for o in (c.lower(), c.upper()) if len(o) == 1)}) for c in text]
        glob = "".join(c if c in "^]" else f"[{c}]" for c in letters)
        regex = "".join(f"[{c}]" if len(c) > 1 else re.escape(c) for c in letters)
        super().__init__(Value(f"*{glob}*"), Value(regex))


class Whole(Condition):
    """A condition that neither a negation nor an index takes apart."""

    sqlite = postgresql = "$0"


def containing(text: str) -> Condition:
    """Return the condition of containing()."""
    return Whole(_matches(checked_search(text)))


def checked_search(text: object) -> str:
    """Return a text to search for. Raises TypeError or ValueError."""
    if not isinstance(text, str):
        raise TypeError(f"text must be a str, not {safe_repr(text)}")
    check_search_length(text, "text")
    if not encode_text(text, "text"):
        raise ValueError("text must not be empty: every message contains it.")
    return text


def check_search_length(text: str, name: str) -> None:
    if len(text) > MAX_SEARCH_LENGTH:
        raise ValueError(
            f"{name} has {len(text):,} characters: search for at most {MAX_SEARCH_LENGTH:,}."
        )


def spellings(text: str) -> list[bytes]:
    """Return the text as JSON has it, with and without escapes beyond ASCII, and as it is."""
    escaped = (json.dumps(text, ensure_ascii=is_ascii)[1:-1] for is_ascii in (True, False))
    return [spelling.encode() for spelling in dict.fromkeys([*escaped, text])]


def has_text(column: Any, text: str, search: type[Condition] = Contains) -> Q:
    """Return the condition that the column contains the text, in any of its spellings."""
    return any_of(search(column, Value(spelling)) for spelling in spellings(text))


def _matches(text: str) -> Q:
    matches = [has_text(column, text) for column in COLUMNS]
    for column in ("errors", "progress", "properties"):
        # The options in `properties` are JSON within JSON.
        may_match = any_of(has_text(column, spelling.decode()) for spelling in spellings(text))
        has_string = has_text(column, text.replace("\0", "\uffff"), HasString)
        matches.append(Q(If(may_match, has_string, False)))
    # A task has these from the package, or also in its properties.
    generated = any_of(has_text(c, text) for c in ("message_id", "reply_to", "subject"))
    matches.append(~Q(content_type__in=(TASK, CELERY, MAIL)) & generated)
    is_hash = Q(content_type=TASK) & ~has_text("unique_key", ": ")
    matches.append(~is_hash & has_text("unique_key", text))
    recipient = InDocument(Envelope(F("body")), HasRecipient(text.replace("\0", "\uffff")))
    in_body = has_text("body", text, BodyContains)  # a search must not reveal a mail
    matches.append(Q(If(Q(content_type=MAIL), recipient, in_body)))
    return any_of([*matches, workflow_hooks().containing(text)])
