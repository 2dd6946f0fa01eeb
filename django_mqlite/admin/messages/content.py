"""The content of messages as a user may see it: bodies, results, progress, errors and logs.

Errors, logs and progress belong to it because they can quote the body. Without the
permission `view_body`, the content is hidden. MQLITE["ADMIN_MASKED_KEYS"] and a task's
sensitive_variables() mask it by key, and then MQLITE["ADMIN_BODY"] masks or formats it.

Keys, ids, reasons and the names of steps can derive from the body in ways that no mask finds. They
are shown only to a user who sees the whole body; a reason or a name also if it is fixed.

The ADMIN_BODY function receives indented JSON or text, and its result is escaped and truncated. A
list calls it for each row, where reading `message.body` costs a query. A body that is not UTF-8 is
replaced by a notice, so the function has to decode `message.body` itself. The call of a task is
built from the masked body, and has no arguments if that is no longer JSON.

The arguments of an opaque call are unknown, so no mask can find them in a text. Either setting
therefore hides all that can quote them: Celery's reprs, errors, progress and a JSON result.
"""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any, Literal

from django.db.models import Model
from django.utils.translation import gettext, ngettext

from ...conf import get_settings
from ...message import CELERY, decode
from ...message.mail import LABEL_PROPERTY, MAIL, label_of, masked_mail, recipients_of
from ...message.opaque import describe_result, shown_envelope
from ...message.task_properties import CELERY_OWN, REPLY_TO
from ...message.typed_json import plain_value
from ...models import Message
from ...monitoring.inspection.privacy import has_masks, hidden, is_fixed, masks_any, sensitive_names
from ...monitoring.inspection.shown_calls import format_call
from ...queue.support.task_names import function_of, import_task_of
from ...task_facts import is_task, shown_result
from ...types import AttemptLog
from ...utils.foreign_code import call_guarded, get_logger
from ...utils.formatting import TASK_TYPES, format_progress
from ..formatting import displayable, grouped, readable_body, readable_json
from ..words import shown_text
from .masking import CELERY_REPRS, MASK, KeyMask

logger = get_logger("django_mqlite.admin")

Part = Literal["body", "result", "progress", "error"]
"""The part of a message that a text comes from."""

CELERY_TASK = re.compile(rb'"task": ?"([^"]+)"')
"""The task of a Celery message, or of a signature in it."""

CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f]")
"""Characters that mark a body as binary, although it is valid UTF-8."""


class ContentView:
    """The content of one message as one user may see it. None means that a text is hidden."""

    def __init__(self, message: Message, *, permitted: bool) -> None:
        self._message = message
        self._permitted = permitted
        import_task_of(message)

    @property
    def is_unmasked(self) -> bool:
        """True if the user may see the content as it is stored."""
        return self._permitted and not self._is_masked

    def shows(self, text: str) -> bool:
        """Return whether the user may learn that the stored content has this text."""
        if self.is_unmasked and not self.hides_label:
            return True
        return text in (body := self.body() or "") or text in format_call(self._message, body)

    def may_show(self, text: str) -> bool:
        """Return whether the user may see a text that can derive from the body, such as a key."""
        if self._may_have_masked_parent:
            return False
        return self.is_unmasked or (self._is_whole and self._shown_text(text) == text)

    @cached_property
    def hides_label(self) -> bool:
        """True for a mail whose label can derive from arguments that the user may not see."""
        if not label_of(self._message):
            return False
        return not self._permitted or masks_any(Message.objects.database)

    def key(self, text: str | None) -> str:
        """Return a key or an id for a page, or "hidden"."""
        return displayable(text or "") if self.may_show(text or "") else gettext("hidden")

    def may_name(self, text: str) -> bool:
        """Return whether the user may see a reason, or the name of a step or an event."""
        message = self._message
        name = message.subject if message.content_type in TASK_TYPES else message.queue
        return self.is_unmasked or is_fixed(text, message.content_type, name) or self.may_show(text)

    def name(self, text: str) -> str:
        """Return a reason, or the name of a step or an event, or else "(hidden)"."""
        return text if self.may_name(text) else hidden()

    @property
    def reason(self) -> str:
        """The reason of a dead letter as name() shows it, or ""."""
        reason = self._message.dead_letter_reason
        return self.name(reason) if reason else ""

    def body(self) -> str | None:
        """Return the body as indented JSON, as text or, if nothing is masked, as a hex dump."""
        if self.is_unmasked and self._message.content_type != MAIL and not self.opaque_call:
            return readable_body(bytes(self._message.body), self._message.content_type)
        return self._shown(self._masked_body, "body")

    def recipients(self) -> list[str]:
        """Return the recipients of a mail as its body shows them; [] if it does not."""
        return recipients_of(self.body())

    def result(self) -> str | None:
        if description := describe_result(self._message):
            return description if self._permitted else None
        result = plain_value(shown_result(self._message))
        return self._shown_if_maskable(lambda: readable_json(self._masked(result)), "result")

    def value(self, name: str, value: Any) -> str | None:
        """Return the value of a workflow's step like a result; its name counts as a key."""
        named = {name: plain_value(value)}
        return self._shown(lambda: readable_json(self._masked(named)[name]), "result")

    def error(self, text: str) -> str | None:
        """Return the text or the traceback of an error, or the description of a dead letter."""
        letter = self._message
        is_advice = (  # written before anything was decoded
            letter.dead_letter_reason == "ContentDisallowed"
            and text.removeprefix("ContentDisallowed: ") == letter.dead_letter_description
        )
        show = self._shown if is_advice else self._shown_if_maskable
        return show(lambda: self._masked(shown_text(text, letter)), "error")

    def log(self, log: AttemptLog) -> str | None:
        """Return the log of an attempt as text, masked like a traceback."""
        if self._permitted and self._is_masked and log.list_size > 1:
            return gettext("Not shown: it can quote other calls, whose values cannot be masked.")

        def masked() -> str:
            lines = (
                line._replace(logger=self._masked(line.logger), text=self._masked(line.text))
                for line in log.lines
            )
            return replace(log, lines=tuple(lines)).format(lambda n: f"… {missing_lines(n)} …")

        return self._shown_if_maskable(masked, "error")

    def stack(self, text: str) -> str | None:
        """Return the stack of the running handler, which quotes code but no values."""
        return self._shown_text(text)

    def progress(self) -> str | None:
        """Return the progress; its percentage is shown to everyone."""
        stored = self._message.progress
        progress = stored if isinstance(stored, dict) else {"text": stored}
        text = progress.get("text")
        shown = (
            self._shown_if_maskable(lambda: self._masked(str(text)), "progress") if text else None
        )
        return format_progress({**progress, "text": shown})

    def properties(self) -> str:
        """Return the properties masked by key, without the options if those can have keys."""
        properties = self._message.properties
        is_report = self._message.reply_to in CELERY_OWN  # its properties quote an error
        if not self._permitted or (is_report and not self.is_unmasked):
            return gettext("hidden")
        options = isinstance(properties, dict) and properties.get("options")
        if options and not self.may_show(str(options)):
            properties = properties | {"options": MASK}
        if self.hides_label:
            properties = properties | {LABEL_PROPERTY: MASK}
        return _unless_too_deep(lambda: readable_json(self._masked(properties)))

    @cached_property
    def _sensitive(self) -> set[str]:
        """The names that the task marks, or one that follows it if the body has been read."""
        message = self._message
        tasks = {message.subject}
        if message.content_type == CELERY and "body" in vars(message):
            names = {name.decode(errors="replace") for name in CELERY_TASK.findall(message.body)}
            # Without a signature in the body, an unknown name is only a value of an argument.
            has_signature = b'"subtask_type"' in bytes(message.body)
            tasks |= {name for name in names if has_signature or function_of(name, CELERY)}
        return {name for task in tasks for name in sensitive_names(message.content_type, task)}

    @cached_property
    def _may_have_masked_parent(self) -> bool:
        """True for a child whose keys can derive from masked arguments of its parent."""
        is_child = (self._message.reply_to or "").startswith(REPLY_TO)
        return is_child and masks_any(Message.objects.database)

    @property
    def _has_keys(self) -> bool:
        return bool(get_settings().admin_masked_keys or self._sensitive)

    @property
    def _is_masked(self) -> bool:
        return has_masks() or bool(self._sensitive)

    @cached_property
    def _is_whole(self) -> bool:
        """True if the user sees the body, and the masks find nothing in it."""
        if not self._permitted or self.opaque_call or (self._has_keys and self._mask.has_secrets):
            return False
        return not get_settings().admin_body or self.body() == _unless_too_deep(self._masked_body)

    def _shown_text(self, text: str) -> str | None:
        return self._shown(lambda: self._masked(text), "error")

    def _shown_if_maskable(self, masked_by_key: Callable[[], str], part: Part) -> str | None:
        if self._permitted and self._is_masked and self.opaque_call:
            return gettext("Not shown: arguments that are not JSON cannot be masked.")
        return self._shown(masked_by_key, part)

    def _shown(self, masked_by_key: Callable[[], str], part: Part) -> str | None:
        if not self._permitted:
            return None
        text, message = _unless_too_deep(masked_by_key), self._message
        if (formatted := get_settings().admin_body) is None:
            return text
        return call_guarded(
            lambda: _checked(formatted(text, message, part)),
            lambda error: _not_shown(error, message, part),
        )

    def _masked(self, value: Any) -> Any:
        return self._mask.data(value) if self._has_keys else value

    def _masked_body(self) -> str:
        data = self._mask.body() if self._has_keys else self._data
        if isinstance(data, bytes):
            return gettext("A binary body is not shown, because it cannot be masked.")
        is_sent_mail = self._message.content_type == MAIL and "sent" in data
        if is_sent_mail and data["recipients"] != self._data["recipients"]:
            data["sent"] = MASK  # its keys are the recipients, and keys are never masked
        return data if isinstance(data, str) else readable_json(data)

    @cached_property
    def _mask(self) -> KeyMask:
        task = (self._message.subject or "") if is_task(self._message) else None
        is_celery = self._message.content_type == CELERY
        keys = get_settings().admin_masked_keys
        return KeyMask(keys, self._data, task=task, is_celery=is_celery, whole=self._sensitive)

    @cached_property
    def opaque_call(self) -> dict[str, Any] | None:
        """The readable parts of an opaque call, before masking; None for any other message."""
        envelope = shown_envelope(self._message)
        if envelope and self._is_masked:
            return {name: _without_reprs(part) for name, part in envelope.items()}
        return envelope

    @cached_property
    def _data(self) -> Any:
        """The body as JSON or text if it is either, whatever its content type; else its bytes."""
        if self.opaque_call:
            return self.opaque_call
        body = bytes(self._message.body)
        if self._message.content_type == MAIL:
            return masked_mail(body)
        data: Any = body
        with suppress(ValueError):
            data = decode(body, self._message.content_type)
        if is_task(self._message):  # masks look for `args` and `kwargs`
            data = plain_value(data)
        if isinstance(data, bytes):
            with suppress(ValueError):
                text = body.decode("utf-8-sig")
                return body if CONTROL.search(text) else _json_or_text(text)
        return _json_or_text(data) if self._has_keys and isinstance(data, str) else data


def missing_lines(count: int) -> str:
    text = ngettext("%(count)s line is missing", "%(count)s lines are missing", count)
    return text % {"count": grouped(count)}


def _without_reprs(part: Any) -> Any:
    """Remove the reprs from the headers, or from the properties, which repeat a caller's own."""
    if not isinstance(part, dict):
        return part
    return {name: value for name, value in part.items() if name not in CELERY_REPRS}


def _json_or_text(text: str) -> Any:
    """Return the object or the array that the text is in JSON, or else the text."""
    with suppress(ValueError):
        if isinstance(data := json.loads(text), dict | list):
            return data
    return text


def _unless_too_deep(masked: Callable[[], str]) -> str:
    try:
        return masked()
    except RecursionError:
        return gettext("Not shown: the content is nested too deeply to be masked.")


def _checked(text: object) -> str:
    if not isinstance(text, str):
        raise TypeError(f"MQLITE['ADMIN_BODY'] must return a str, not {type(text).__name__}")
    return text


def _not_shown(error: BaseException, message: Message, part: Part) -> str:
    # The text of the error may quote the body, so only its class is logged.
    name = type(error).__name__
    logger.error(
        "MQLITE['ADMIN_BODY'] raised %s for the %s of #%s, which is not shown",
        name,
        part,
        message.pk,
    )
    return gettext("Not shown: MQLITE['ADMIN_BODY'] raised %(error)s.") % {"error": name}


def content_of(message: Model) -> ContentView:
    """Return the view of the content that the admin has attached to a message it read."""
    view: ContentView = vars(message)["content_view"]
    return view


def shown_name_of(message: Model, name: str) -> str:
    """Return the name of a step or an event of this message, as attach_waits() needs it."""
    return content_of(message).name(name)
