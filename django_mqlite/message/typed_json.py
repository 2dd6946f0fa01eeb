"""The stored form of a task's call or result that contains values that JSON lacks.

    {"$mqlite.types": [[["args", 0], "date", null]], "value": {"args": ["2026-01-31"], …}}

`value` is plain JSON, and each note gives the path, the type and a detail of one of its parts,
innermost first. No tag is mixed into the data, so data cannot be mistaken for one. A document
without notes is its plain value, unless that has the key TYPES itself.
"""

from typing import Any, NamedTuple

TYPES = "$mqlite.types"


class Note(NamedTuple):
    """The type of the value at a path. The meaning of `detail` depends on the type."""

    path: list[Any]
    type: str
    detail: Any


def document_of(value: Any, notes: list[Note]) -> Any:
    """Return the document for a plain value and its notes."""
    return {TYPES: notes, "value": value} if notes or has_notes(value) else value


def has_notes(document: object) -> bool:
    """Return whether the document is more than its plain value."""
    return type(document) is dict and TYPES in document


def plain_value(document: Any) -> Any:
    """Return the value without its types: a date as text, a model instance as its key."""
    return document.get("value", document) if has_notes(document) else document
