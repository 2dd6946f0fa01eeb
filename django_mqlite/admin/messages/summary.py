"""A message in one line: its call, and a phrase that continues its state."""

from django.utils.html import format_html
from django.utils.text import Truncator
from django.utils.translation import gettext, ngettext

from ... import timing
from ...message.mail import MAIL
from ...models import Message
from ...monitoring.inspection.shown_calls import (
    format_call,
    format_recipients,
    has_small_body,
    is_call,
)
from ...queue.delivery.positions import finished_items
from ...timing import epoch_ms, moment
from ...types import State
from ...utils.formatting import is_retrying, members_of
from ..formatting import age, displayable, joined, preview, rough
from ..words import shown_name
from .content import content_of

MAX_ARGUMENTS = 120
"""The most characters of the arguments. The stored fields have them in full."""


def call_of(message: Message) -> str:
    """Return the call of a task, the recipient of a mail, or else the subject or the number."""
    content, arguments = content_of(message), ""
    name = preview(message.subject) or f"#{message.pk}"
    if message.content_type == MAIL:
        name = format_recipients(content.recipients(), preview) or name
    elif is_call(message):
        is_short = has_small_body(message) or ("body" in vars(message) and content.opaque_call)
        call = displayable(format_call(message, content.body() if is_short else None))
        name, _bracket, arguments = call.removesuffix(")").partition("(")
        arguments = f"({Truncator(arguments).chars(MAX_ARGUMENTS)})"
    html = '<span class="mqlite-call" title="{}"><b>{}</b><span>{}</span></span>'
    return format_html(html, displayable(message.subject or ""), name, arguments)


def phrase_of(message: Message, max_attempts: int) -> str:
    """Return the words after the state, such as "in 4 s" after "Retrying"."""
    if message.state in (State.COMPLETED, State.DEAD_LETTERED):
        is_running = message.stopping_call and gettext("its code is still running")
        return joined(age(message.finished_at), is_running, members_of(message))
    if message.stopping_call == message.pk:
        return gettext("when its previous attempt has stopped")
    if message.stopping_call:
        return gettext("when the code of #%(id)d has stopped") % {"id": message.stopping_call}
    if is_retrying(message):
        text = gettext("%(error)s in attempt %(count)s of %(limit)s")
        words = {"count": message.delivery_count, "limit": max_attempts}
        error = preview(shown_name(message.error_class, message))
        # A plain message can be abandoned without an error, so its last one may be older.
        is_last = error and is_call(message)
        return joined(_due(message), text % {"error": error, **words} if is_last else error)
    if (wait := message.run_wait) and not wait.is_sleep:
        deadline = format_html("{} {}", gettext("deadline"), _due(message))
        text = gettext("for %(event)s") % {"event": preview(wait.text)}
        return joined(text, deadline if message.state == State.SCHEDULED else "")
    if message.state == State.SCHEDULED:
        return joined(_due(message), wait and preview(wait.text))
    return gettext("to be activated") if message.state == State.DEFERRED else _duration(message)


def _due(message: Message) -> str:
    is_ahead = message.visible_at and epoch_ms(message.visible_at) > timing.now_ms()
    return age(message.visible_at) if is_ahead else gettext("now")


def _duration(message: Message) -> str:
    """Return for how long the message has been ready or running, and its progress."""
    if message.filling:
        calls, size, until = message.filling
        text = gettext("when its list is full (%(calls)d of %(size)d), at the latest")
        return format_html("{} {}", text % {"calls": calls, "size": size}, age(moment(until)))
    now, is_running = timing.now_ms(), message.state == State.LOCKED
    times = [message.locked_at] if is_running else [message.visible_at, message.enqueued_at]
    since = max(map(epoch_ms, filter(None, times)), default=now)
    text = gettext("for %(time)s") % {"time": rough(now - since)}
    if is_running and message.locked_until and epoch_ms(message.locked_until) <= now:
        text = joined(text, gettext("its worker is not responding"))
    return joined(text, preview(content_of(message).progress())) if is_running else text


def position_of(message: Message) -> str:
    """Return where the loop of a waiting or failed call continues; "" if it has none."""
    if message.state in (State.LOCKED, State.COMPLETED) or not (count := finished_items(message)):
        return ""
    text = gettext("Its loop has reached item %(count)d. Another attempt continues after that.")
    return text % {"count": count}


def reason_of(letter: Message) -> str:
    """Return why a message has failed for good."""
    count, reason = letter.delivery_count, content_of(letter).reason
    exhausted = ngettext("after %(count)d attempt", "after using all %(count)d attempts", count)
    return {
        "MaxDeliveryCountExceeded": exhausted % {"count": count},
        "NotRetried": gettext("with an error that is not retried"),
        "TaskFailed": gettext("with an error that Celery did not retry"),
        "StepFailed": gettext("because a step failed"),
        "ContentDisallowed": gettext("because its format is not accepted"),
        "TTLExpired": gettext("because it expired"),
        "Discarded": gettext("because it was discarded"),
    }.get(reason) or gettext("with the reason %(reason)s") % {"reason": displayable(reason or "?")}
