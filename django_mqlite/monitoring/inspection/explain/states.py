"""Explain a stored message by its state."""

from dataclasses import replace
from typing import Any

from django.utils.formats import number_format
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from ....message import CELERY, CELERY_RETRY, LAST_VISIBLE_AT
from ....message.task_properties import CELERY_OWN
from ....store.base.rows import CancellationLease, MessageStatus
from ....store.base.rules import COUNT_AHEAD_TO
from ....timing import iso
from ....types import Explanation, State
from ....utils.blame import COST_TOO_HIGH
from ....utils.formatting import (
    TASK_TYPES,
    format_duration,
    format_in_flight,
    format_time,
    state_label,
)
from ....utils.task_terms import name_for_task, text_for_task
from ...statistics.slots import receivers_in_slots, slots_for
from .context import (
    ExplainContext,
    commands_for,
    explanation_of,
    last_error,
    reaper_text,
    worker_hint,
)
from .holds import Reason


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
            return _active(message, context)
    if _is_expired(message, context):
        return _expired(message, context)
    if message.state == State.DEFERRED:
        text = _("was deferred, and waits until it is activated or claimed with claim_deferred()")
        if message.content_type in TASK_TYPES:
            text = _("was deferred, and waits until it is activated")
        return _also(message, explanation_of(message, "deferred", text), context.pause)
    return _scheduled(message, context)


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
    if reason == COST_TOO_HIGH:
        text += _("; raise that limit and retry it, or enqueue its work in smaller parts")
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


def _active(message: MessageStatus, context: ExplainContext) -> Explanation:
    if message.blocked:
        return _also(message, _behind_head(message, context), context.pause)
    if _is_expired(message, context):
        return _expired(message, context)
    if context.pause:
        return _paused(message, context.pause)
    if context.cancellation:
        return _behind_code(message, context.cancellation, context)
    if limit := context.filling or _queue_limit(context):
        return _with_majority(_at_limit(message, context, limit), context)
    if context.key and context.key.code != "key_turn":
        return _at_limit(message, context, context.key)
    if not context.serving(message.queue):
        return _with_majority(_unserved(message, context), context)
    return _with_majority(_claimable(message, context), context)


def _with_majority(explanation: Explanation, context: ExplainContext) -> Explanation:
    """Add what most of the earlier messages have in common.

    Their key is not named: it may identify another customer to someone who sees only this message.
    """
    task, key = context.majority
    facts = {"ahead_task": task, "ahead_same_key": key is not None}
    text = explanation.text
    if clause := context.majority.text():
        text += _("; of the earlier ones, %(majority)s") % {"majority": clause}
    return replace(explanation, text=text, facts={**explanation.facts, **facts})


def _format_ahead(context: ExplainContext) -> str:
    count = number_format(min(context.ahead or 0, COUNT_AHEAD_TO), force_grouping=True)
    is_more = (context.ahead or 0) > COUNT_AHEAD_TO
    return _("more than %(count)s") % {"count": count} if is_more else count


def _ahead_text(context: ExplainContext) -> str:
    if not (ahead := context.ahead):
        return ""
    text = ngettext("; %(before)s other comes first", "; %(before)s others come first", ahead)
    return text % {"before": _format_ahead(context)}


def _behind_code(
    message: MessageStatus, call: CancellationLease, context: ExplainContext
) -> Explanation:
    text = _("waits until the code of the discarded #%(discarded)d has stopped on %(worker)s")
    if any(call.id in worker.timed_out for worker in context.workers):
        text = _("waits until the timed-out attempt of #%(discarded)d has stopped on %(worker)s")
        if call.id == message.id:  # a warning follows with the details
            text = _("is retried when its previous attempt has stopped")
    return explanation_of(message, "behind_discarded", text, discarded=call.id, worker=call.worker)


def _queue_limit(context: ExplainContext) -> Reason | None:
    limits, reason = context.limits, context.rate
    if not limits.free_leases:
        text = _("waits for the limit of queue %(queue)s: %(limit)s")
        reason = Reason("max_in_flight", text, {"limit": format_in_flight(limits)}, limits.facts)
    return reason and reason._replace(
        text=reason.text + _ahead_text(context), facts=reason.facts | {"ahead": context.ahead}
    )


def _paused(message: MessageStatus, pause: Reason) -> Explanation:
    return explanation_of(message, pause.code, pause.text, pause.words, **pause.facts)


def _also(message: MessageStatus, usual: Explanation, reason: Reason | None) -> Explanation:
    """Add a pause or a rate that the message has to wait for as well. The code stays."""
    if reason is None:
        return usual
    added = explanation_of(message, reason.code, reason.text, reason.words, **reason.facts)
    text = usual.text if added.text in usual.text else f"{usual.text}; {added.text}"
    return replace(usual, text=text, facts={**added.facts, **usual.facts})


def is_reserved(message: MessageStatus) -> bool:
    """Return whether the message is scheduled for the time at which its key's rates allow it."""
    return message.state == State.SCHEDULED and message.turn == -message.visible_at


def _at_limit(message: MessageStatus, context: ExplainContext, reason: Reason) -> Explanation:
    workers = len(context.serving(message.queue))
    text = reason.text + ("" if workers else _("; no live worker serves the queue"))
    words = reason.words | reaper_text(context)
    return explanation_of(message, reason.code, text, words, **reason.facts, workers=workers)


def _scheduled(message: MessageStatus, context: ExplainContext) -> Explanation:
    if message.visible_at > context.now:
        return _scheduled_later(message, context)
    pause, rate = context.pause, context.rate or context.key
    if message.blocked:
        return _also(message, _behind_head(message, context), pause)
    if pause:
        return _paused(message, pause)
    if rate:
        return _at_limit(message, context, rate)
    text = _("has been due since %(due)s and waits for the reaper; %(reaper)s")
    if message.content_type in TASK_TYPES:
        text = _("has been due since %(due)s and waits for a worker")
        text += worker_hint(context)
    words = {"due": format_time(message.visible_at, now=context.now)}
    facts = {"visible_at": iso(message.visible_at), "reaper_runs": context.reaper_runs}
    return explanation_of(message, "due", text, words | reaper_text(context), **facts)


def _scheduled_later(message: MessageStatus, context: ExplainContext) -> Explanation:
    pause = context.pause
    if context.cancellation:
        return _also(message, _behind_code(message, context.cancellation, context), pause)
    if is_reserved(message) and pause:
        return _paused(message, pause)
    if is_reserved(message) and context.key:
        return _also(message, _at_limit(message, context, context.key), context.rate)
    return _also(message, _not_due(message, context.now), pause or context.rate or context.key)


def _is_expired(message: MessageStatus, context: ExplainContext) -> bool:
    return 0 < message.expires_at <= context.now


def _behind_head(message: MessageStatus, context: ExplainContext) -> Explanation:
    head = context.head
    if head is None:
        return explanation_of(message, "no_head", _("waits until its group gets a new head"))
    if not message.line:
        group = _("in queue %(queue)s, which is strict_fifo") % {"queue": message.queue}
    elif message.group_id is None:
        group = _("debounced with the same key")
    else:
        group = _("in group %(group)s") % {"group": message.group_id}
    text = _("waits behind #%(head)d, which is %(head_state)s, %(line)s; #%(head)d: %(head_text)s")
    labels = {"backing_off": _("retrying"), "waiting_for_event": _("waiting")}
    state = labels.get(head.code) or state_label(head.facts["state"])
    words = {"head_text": head.text, "line": group, "head_state": state}
    facts = {"head": head.facts["id"], "head_state": head.facts["state"], "head_code": head.code}
    return explanation_of(message, "behind_head", text, words, **facts, group_id=message.group_id)


def _unserved(message: MessageStatus, context: ExplainContext) -> Explanation:
    if context.has_handler:
        code = "no_worker"
        text = _("no live worker serves queue %(queue)s: start `%(command)s`")
        if context.serves_any_queue:
            text = _(
                "no live worker serves queue %(queue)s, only other queues: check the workers' "
                "`%(flag)s` option, and restart them to pick up new queues"
            )
    else:
        code = "no_handler"
        text = _("no live worker serves queue %(queue)s, and no handler is registered for it")
        if message.content_type in TASK_TYPES:
            text = _("no live worker serves queue %(queue)s, and the settings do not declare it")
    words = commands_for(message.queue)
    return explanation_of(message, code, text + _ahead_text(context), words, ahead=context.ahead)


def _claimable(message: MessageStatus, context: ExplainContext) -> Explanation:
    serving = context.serving(message.queue)
    slots = slots_for(message.queue, serving)
    facts = {"ahead": context.ahead, "workers": len(serving), "slots": slots}
    if 0 < slots <= len(context.held):
        longest = max(context.held, key=lambda held: held.ran_ms)
        text = ngettext(
            "waits for a free slot: its queue has %(slots)d slot, which has been busy with "
            "#%(longest)d for %(duration)s",
            "waits for a free slot: all %(slots)d slots for its queue are busy, the longest with "
            "#%(longest)d for %(duration)s",
            slots,
        )
        facts["longest"], words = longest.lease.id, {"duration": format_duration(longest.ran_ms)}
        return explanation_of(message, "no_free_slot", text + _ahead_text(context), words, **facts)
    if 0 < slots <= len(context.held) + (count := receivers_in_slots(message.queue, serving)):
        text = _("signal receivers or log handlers block %(count)d of %(slots)d slots")
        return explanation_of(
            message,
            "no_free_slot",
            text + _ahead_text(context),
            {"count": count},
            longest=None,
            **facts,
        )
    if context.key:
        return _at_limit(message, context, context.key)
    text = ngettext(
        "can start after %(before)s others; workers have %(slots)d slot for its queue",
        "can start after %(before)s others; workers have %(slots)d slots for its queue",
        slots,
    )
    if context.ahead is None:
        text = _("can start in its turn; the keys of queue %(queue)s take turns")
    return explanation_of(message, "claimable", text, {"before": _format_ahead(context)}, **facts)


def _not_due(message: MessageStatus, now: int) -> Explanation:
    words = {"due": format_time(message.visible_at, now=now)}
    is_celery = message.content_type == CELERY
    if message.delivery_count > 0:
        code = "backing_off"
        text = _(
            "is retried at %(due)s: attempt %(delivery_count)d of %(max_delivery_count)d failed "
            "with %(error)s"
        )
        if is_celery and message.reply_to not in CELERY_OWN:
            text += _("; a task that has started runs again only with acks_late")
        words["error"] = last_error(message)
    elif message.uncounted_retries > 0:
        code = "snoozed"
        text = _(
            "was postponed without counting the attempt, and is due at %(due)s; the worker's log "
            "has the cause"
        )
        if is_celery:
            text = _(
                "is due at %(due)s: it was postponed by its rate_limit, by Reject(requeue=True), "
                "or by a worker that does not have the task"
            )
    elif message.has_failed:  # a rate, a delay or a reschedule may have set the time
        code, text = "redrive_paced", _("is not due before %(due)s")
    elif message.debounce_until:
        return _debounced(message, now)
    elif is_celery and message.reply_to == CELERY_RETRY:
        code, text = "backing_off", _("is retried at %(due)s: the task has called retry()")
    else:
        code, text = "not_due", _("is not due before %(due)s")
    return explanation_of(message, code, text, words, visible_at=iso(message.visible_at))


def _debounced(message: MessageStatus, now: int) -> Explanation:
    text = _("is debounced until %(due)s; a repeat replaces it and postpones it")
    if last := message.debounce_until if message.debounce_until < LAST_VISIBLE_AT else 0:
        text = _(
            "is debounced until %(due)s; a repeat replaces it and can postpone it until %(latest)s"
        )
    words = {"due": format_time(message.visible_at, now=now), "latest": format_time(last, now=now)}
    facts = {"visible_at": iso(message.visible_at), "debounce_until": iso(last)}
    return explanation_of(message, "debounced", text, words, **facts)


def _expired(message: MessageStatus, context: ExplainContext) -> Explanation:
    text = _("its time to live ended at %(at)s, so it is deleted; %(reaper)s")
    if message.dead_letter_on_expire:
        text = _("its time to live ended at %(at)s, so it fails; %(reaper)s")
    words = {"at": format_time(message.expires_at, now=context.now)}
    words |= reaper_text(context)
    facts = {"expires_at": iso(message.expires_at), "reaper_runs": context.reaper_runs}
    return explanation_of(message, "expired", text, words, **facts)
