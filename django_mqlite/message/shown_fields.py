"""The fields of a message that the admin's page, `mqlite show` and the commands' JSON show.

To show a new column in all three, add it to SHOWN_FIELDS. The admin shows its value to everyone who
may view the message, so a column that can quote the body also needs a row in admin/messages/rows.py
that masks it.
"""

from enum import Enum, Flag, auto
from typing import NamedTuple


class Section(Enum):
    """A section of a message's page in the admin."""

    FAILURES = auto()
    CONTENT = auto()
    MESSAGE = auto()
    DELIVERY = auto()
    OUTCOME = auto()


class View(Flag):
    """A place that shows fields."""

    PAGE = auto()
    """The page of a message in the admin."""
    TEXT = auto()
    """The lines of `mqlite show`, which prints properties, body, result and errors below them."""
    JSON = auto()
    """The JSON of `mqlite show`, `peek` and `tail`."""
    SHOW_JSON = auto()
    """The keys that only the JSON of `mqlite show` has."""


class ShownField(NamedTuple):
    """A field of Message, with its section on the page and the places that show it."""

    name: str
    section: Section
    views: View = View.PAGE | View.TEXT | View.JSON


SHOWN_FIELDS = (
    ShownField("queue", Section.MESSAGE),
    ShownField("state", Section.MESSAGE),
    ShownField("blocked", Section.MESSAGE, View.JSON),
    ShownField("subject", Section.MESSAGE),
    ShownField("priority", Section.MESSAGE),
    ShownField("group_id", Section.MESSAGE),
    ShownField("limit_key", Section.MESSAGE),
    ShownField("message_id", Section.MESSAGE),
    ShownField("unique_key", Section.MESSAGE),
    ShownField("correlation_id", Section.MESSAGE),
    ShownField("reply_to", Section.MESSAGE),
    ShownField("enqueued_at", Section.DELIVERY),
    ShownField("visible_at", Section.DELIVERY),
    ShownField("debounce_until", Section.DELIVERY, View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("expires_at", Section.DELIVERY),
    ShownField("delivery_count", Section.DELIVERY),
    ShownField("interruptions", Section.DELIVERY),
    ShownField("uncounted_retries", Section.DELIVERY),
    ShownField("locked_by", Section.DELIVERY, View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("locked_until", Section.DELIVERY, View.TEXT | View.SHOW_JSON),
    ShownField("progress", Section.DELIVERY, View.PAGE | View.TEXT | View.SHOW_JSON),
    ShownField("finished_at", Section.OUTCOME),
    ShownField("dead_letter_reason", Section.OUTCOME),
    ShownField("dead_letter_description", Section.OUTCOME),
    ShownField("kept_until", Section.OUTCOME, View.PAGE),
    ShownField("body", Section.CONTENT, View.PAGE),  # `data` or `body_base64` in JSON
    ShownField("properties", Section.CONTENT, View.PAGE | View.JSON),
    ShownField("result", Section.CONTENT, View.PAGE | View.SHOW_JSON),
    ShownField("content_type", Section.CONTENT),
    ShownField("errors", Section.FAILURES, View.PAGE | View.JSON),
    ShownField("error_class", Section.FAILURES, View.JSON),
)
"""In the order of the page and the text. The lock token is left out: it can settle the message."""


def shown_fields(view: View, section: Section | None = None) -> list[str]:
    """Return the names of the fields that a place shows, or those of one section."""
    return [
        field.name
        for field in SHOWN_FIELDS
        if view in field.views and section in (None, field.section)
    ]
