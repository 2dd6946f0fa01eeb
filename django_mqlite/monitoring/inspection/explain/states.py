"""Explain a stored message by its state."""

from typing import Any

from django.utils.translation import gettext as _

from ....store.base.rows import MessageStatus
from ....timing import iso
from ....types import Explanation, State
from ....utils.formatting import TASK_TYPES, format_duration, format_time
from ....utils.task_terms import name_for_task, text_for_task
from .context import ExplainContext, explanation_of, last_error, reaper_text, worker_hint
from .waiting import explain_active, explain_expired, explain_scheduled, is_expired


def explain_status(message: MessageStatus, context: ExplainContext) -> Explanation:
    """Return the first reason that applies to the message."""
    match State(message.state):
        case State.LOCKED:
            return _locked(message, context)
        case State.COMPLETED:
            return _completed(message, context.now)
        case State.DEAD_LETTERED:
            return _dead_lettered(message, context)
        case State.ACTIVE:
            return explain_active(message, context)
    if is_expired(message, context):
        return explain_expired(message, context)
    if message.state == State.DEFERRED:
        text = _("was deferred, and waits until it is activated or claimed with claim_deferred()")
        if message.content_type in TASK_TYPES:
            text = _("was deferred, and waits until it is activated")
        return explanation_of(message, "deferred", text)
    return explain_scheduled(message, context)


def _locked(message: MessageStatus, context: ExplainContext) -> Explanation:
    now, is_task = context.now, message.content_type in TASK_TYPES
    words: dict[str, Any] = {
        "holder": message.locked_by or _("an unnamed worker"),
        "until": format_time(message.locked_until, now=now),
    }
    facts = {"worker": message.locked_by, "locked_until": iso(message.locked_until)}
    if message.locked_until <= now:
        text = _(
            "its lease, held by %(holder)s, expired at %(until)s and waits for the reaper; "
            "%(reaper)s"
        )
        runs = context.reaper_runs
        if is_task:
            text = _(
                "its worker %(holder)s missed a heartbeat at %(until)s, so the next worker that "
                "notices will end attempt %(delivery_count)d"
            ) + worker_hint(context)
        words |= reaper_text(context)
        return explanation_of(message, "lease_expired", text, words, **facts, reaper_runs=runs)
    text = _(
        "is running on %(holder)s with a lease until %(until)s, delivery %(delivery_count)d of "
        "%(max_delivery_count)d"
    )
    if is_task:
        text = _("is running on %(holder)s, attempt %(delivery_count)d of %(max_delivery_count)d")
    workers = {worker.worker: worker for worker in context.workers}
    holder = workers.get(message.locked_by or "")
    holder_is_live = None if holder is None else context.is_live(holder)
    if holder is not None:
        text += _("; that worker was last seen %(seen)s ago")
        text += "" if holder_is_live else _(", and is gone")
        words["seen"] = format_duration(now - holder.seen_at)
    return explanation_of(message, "leased", text, words, **facts, worker_lives=holder_is_live)


def _dead_lettered(message: MessageStatus, context: ExplainContext) -> Explanation:
    words: dict[str, Any] = {"at": format_time(message.finished_at, now=context.now)}
    reason = message.dead_letter_reason or "?"
    description = message.dead_letter_description or _("without a description")
    text = _("became a dead letter at %(at)s: %(reason)s, %(description)s")
    if is_task := message.content_type in TASK_TYPES:
        text = _("failed at %(at)s: %(reason)s, %(description)s")
        words |= {"reason": name_for_task(reason), "description": text_for_task(description)}
    if reason == "MaxDeliveryCountExceeded" and message.error_class:
        # The description is the text of the last error, without its class.
        words["description"] = last_error(message)
        text = _("failed at %(at)s in its last attempt: %(description)s") if is_task else text
    facts = {"reason": reason, "finished_at": iso(message.finished_at), "description": description}
    if context.cancellation:
        text += _("; its code is still running on %(worker)s")
        facts["worker"] = context.cancellation.worker
    return explanation_of(message, "dead_lettered", text, words, **facts)


def _completed(message: MessageStatus, now: int) -> Explanation:
    text = _("was completed at %(at)s and is kept until %(until)s")
    at, until = message.finished_at, message.kept_until
    words = {"at": format_time(at, now=now), "until": format_time(until, now=now)}
    facts = {"finished_at": iso(at), "kept_until": iso(until)}
    return explanation_of(message, "completed", text, words, **facts)
