"""The names of the pages and of their rows, in the words of the project."""

from collections.abc import Mapping
from typing import Any

from django.db.models import Model
from django.utils import translation
from django.utils.translation import gettext_lazy as _

from ..handlers.vocabulary import has_plain_messages, worded, worded_lazy
from ..models import AccessKey, DeadLetter, Message, Queue, Schedule, Subscription, Task
from ..utils.formatting import TASK_TYPES
from ..utils.task_terms import NAMES, name_for_task, text_for_task
from .formatting import displayable, grouped

TITLES: Mapping[type[Model], object] = {
    Queue: _("Overview"),
    Message: worded_lazy(_("Calls"), _("Messages")),
    DeadLetter: worded_lazy(_("Failed tasks"), _("Dead letters")),
    Schedule: _("Schedules"),
    Task: _("Statistics"),
    Subscription: _("Subscriptions"),
    AccessKey: _("Access keys"),
}
"""The title of each list. `apps.py` gives the menu the same names."""

FAILED = worded_lazy(_("Failed"), _("Dead letters"))

REASONS = {
    "NotRetried": "not retried",
    "TaskFailed": "not retried by Celery",
    "StepFailed": "a step failed",
}
"""The words for reasons that follow an error class, where they would look like a second one."""


def has_task_words(message: Message | None = None) -> bool:
    """Return whether to say "failed" and "retry". A task has these words in any project."""
    return bool(message and message.content_type in TASK_TYPES) or not has_plain_messages()


def shown_name(name: str | None, message: Message | None = None) -> str:
    """Return a stored reason or error class in the words of the project, or of the message."""
    return displayable(name_for_task(name or "") if has_task_words(message) else name or "")


def stored_names(text: str) -> list[str]:
    """Return the reasons or error classes that are shown as this text."""
    return [text, *(name for name, shown in (NAMES | REASONS).items() if shown == text)]


def shown_text(text: str, message: Message) -> str:
    """Return a stored description or error text, which may follow its class, in the same words."""
    name, colon, stored = text.rpartition(": ")
    shown = text_for_task(stored)
    is_reworded = shown != stored and has_task_words(message)
    return name_for_task(name) + colon + shown if is_reworded else text


class Plural:
    """A text that `text % {"count": 2}` translates and fills in; `noun` is "calls" or "messages".

    Django's ngettext_lazy() is similar, but creates two classes for each text at import.
    """

    def __init__(self, singular: str, plural: str) -> None:
        self.forms = singular, plural

    def __mod__(self, values: Mapping[str, Any]) -> str:
        count = values["count"]
        noun = worded(_("call"), _("message")) if count == 1 else worded(_("calls"), _("messages"))
        text = translation.ngettext(*self.forms, count).replace("%(count)d", grouped(count))
        return text % {"noun": noun, **values}


ngettext_lazy = Plural
"""The name by which makemessages finds these texts."""
