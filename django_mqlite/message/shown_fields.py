"""The fields of a message that the admin's page, `mqlite show` and the commands' JSON show.

To show a new column in all three, add it to SHOWN_FIELDS. The admin shows its value to everyone who
may view the message, so a column that can quote the body also needs a row in admin/messages/rows.py
that hides it.
"""

from enum import Flag, auto
from typing import NamedTuple


class View(Flag):
    """A place that shows fields."""

    PAGE = auto()
    """The stored fields of the admin's page, which has queue, state, result and errors above."""
    TEXT = auto()
    """The lines of `mqlite show`, which prints properties, body, result and attempts apart."""
    JSON = auto()
    """The JSON of `mqlite show`, `peek` and `tail`."""
    SHOW_JSON = auto()
    """The keys that only the JSON of `mqlite show` has."""


class ShownField(NamedTuple):
    """A field of Message, with the places that show it."""

    name: str
    views: View = View.PAGE | View.TEXT | View.JSON


SHOWN_FIELDS = (
    ShownField("queue", View.TEXT | View.JSON),
    ShownField("state", View.TEXT | View.JSON),
    ShownField("blocked", View.JSON),
    ShownField("subject"),
    ShownField("priority"),
    ShownField("group_id"),
    ShownField("limit_key"),
    ShownField("cost", View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("message_id"),
    ShownField("unique_key"),
    ShownField("correlation_id"),
    ShownField("reply_to"),
    ShownField("enqueued_at"),
    ShownField("visible_at"),
    ShownField("debounce_until", View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("expires_at"),
    ShownField("delivery_count"),
    ShownField("interruptions"),
    ShownField("uncounted_retries"),
    ShownField("locked_by", View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("locked_until", View.TEXT | View.SHOW_JSON),
    ShownField("progress", View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("finished_at"),
    ShownField("dead_letter_reason"),
    ShownField("dead_letter_description"),
    ShownField("kept_until", View.PAGE),
    ShownField("body", View.PAGE),  # `data` or `body_base64` in JSON
    ShownField("properties", View.PAGE | View.JSON),
    ShownField("result", View.SHOW_JSON),
    ShownField("content_type"),
    ShownField("errors", View.JSON),
    ShownField("error_class", View.JSON),
)
"""In the order of the page and the text. The lock token is left out: it can settle the message."""


def shown_fields(view: View) -> list[str]:
    """Return the names of the fields that a place shows."""
    return [field.name for field in SHOWN_FIELDS if view in field.views]
