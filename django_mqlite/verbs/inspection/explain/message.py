"""Explain why a message has not run, what holds it, or how it ended.

explain() reads the message's status and its context; the other functions are pure.
"""

from dataclasses import replace
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from .... import timing
from ....extensions import role_extensions
from ....formatting import format_duration, format_in_flight, format_rate, format_time, short_error
from ....handlers import get_handlers, kind_content_types, open_queues, queues_of_tasks
from ....limits import UNLIMITED, QueueLimits
from ....message import CELERY, CELERY_RETRY
from ....message.task_properties import CELERY_OWN
from ....store import for_connection
from ....store.rows import LastSettlement, MessageStatus
from ....store.rules import RECEIPT_LIFE_MS
from ....timing import iso
from ....types import Explanation, State, WorkerRecord
from ....utils.lazy_dataclass import dataclass
from ....utils.validation import checked_id
from ...statistics.slots import leases_in_slots, slots_for
from ...statistics.workers import HeldLease, is_live, registered_workers
from ...support.base import get_model
from .limit_keys import Reason, debounce_reason, format_ahead, key_reason


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplainContext:
    """The other facts that decide when a message runs. `head` explains the head of its line."""

    now: int
    workers: tuple[WorkerRecord, ...]
    head: Explanation | None = None
    has_handler: bool = True
    ahead: int | None = 0
    """The number of messages that come first; None if keys take turns, so that it is not known."""
    key: Reason | None = None
    """The reason why the message waits for its limit key, if it does."""
    held: tuple[HeldLease, ...] = ()
    """The live leases in the slots that workers have for the message's queue."""
    limits: QueueLimits = UNLIMITED
    """The limits of the message's queue; read only if it is active or waits for a token."""

    def serving(self, queue: str) -> list[WorkerRecord]:
        """Return the live workers that serve the queue."""
        return [
            worker for worker in self.workers if queue in worker.queues and self.is_live(worker)
        ]

    def is_live(self, worker: WorkerRecord) -> bool:
        return is_live(worker, now=self.now)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedMessage:
    """The known facts about a message that no longer exists; times are in epoch milliseconds."""

    id: int
    newest_id: int
    settlement: LastSettlement | None
    enqueued_after: int | None
    enqueued_before: int | None
    ids_have_gaps: bool = False
    """True if a transaction that is rolled back or still open can have taken the id."""


def explain(connection: BaseDatabaseWrapper, id: int, *, quote_errors: bool = True) -> Explanation:
    """Explain why the message is waiting, who is handling it, or how it ended. Reads only.

    `id` may be any number; the explanation names it unchanged. With `quote_errors` False, it names
    the classes of errors only, and hides the limit key.
    """
    stored_id = checked_id(id)
    store = for_connection(connection)
    message = store.explain.message_status(stored_id)
    if message is not None:
        if not quote_errors:
            message = _without_error_texts(message)
        context = _read_context(connection, message, quote_errors)
        explanation = explain_status(message, context)
        for app in role_extensions() if message.has_role else ():
            explanation = app.explain(connection.alias, message, context, explanation)
        return explanation
    before, after = store.explain.neighbours(stored_id)
    deleted = DeletedMessage(
        id=int(id),
        newest_id=store.explain.newest_id(),
        settlement=store.explain.last_settlement(stored_id),
        enqueued_after=before,
        enqueued_before=after,
        ids_have_gaps=store.explain.IDS_HAVE_GAPS,
    )
    return explain_deleted(deleted, now=timing.now_ms())


def _without_error_texts(message: MessageStatus) -> MessageStatus:
    description = message.dead_letter_description and _("with a hidden description")
    return message._replace(error_message=None, dead_letter_description=description)


def _read_context(
    connection: BaseDatabaseWrapper, message: MessageStatus, quote_errors: bool = True
) -> ExplainContext:
    workers = tuple(registered_workers(connection.alias))
    context = ExplainContext(now=timing.now_ms(), workers=workers)
    if message.blocked:
        return replace(context, head=_explain_head(connection, message, quote_errors))
    waits_for_token = message.state == State.SCHEDULED and message.turn == -message.visible_at
    if message.state != State.ACTIVE and not waits_for_token:
        return context
    store = for_connection(connection)
    limits = store.limits.limits_of([message.queue], now=context.now).get(message.queue, UNLIMITED)
    ahead = None if limits.keys else store.explain.count_ahead(message)
    context = replace(context, ahead=ahead, limits=limits)
    if limits.keys and message.limit_key is not None:
        key = key_reason(connection, message, limits.keys, now=context.now, quote_key=quote_errors)
        context = replace(context, key=key)
    serving = context.serving(message.queue)
    if not serving:
        return replace(context, has_handler=_has_handler(connection.alias, message))
    return replace(
        context,
        held=tuple(leases_in_slots(connection.alias, message.queue, serving)),
    )


def _explain_head(
    connection: BaseDatabaseWrapper, message: MessageStatus, quote_errors: bool
) -> Explanation | None:
    """Explain the head of the message's line; None if the line has no head."""
    head = for_connection(connection).explain.head_of_line(message.queue, message.line or "")
    return None if head is None else explain(connection, head, quote_errors=quote_errors)


def _has_handler(using: str, message: MessageStatus) -> bool:
    """Return whether a worker would serve the message, or True if the handlers cannot be imported.

    The worker reports import errors when it starts; an explanation is still possible.
    """
    try:
        if message.queue in {*get_handlers(), *queues_of_tasks()}:
            return True
    except Exception:  # noqa: BLE001 - the project's modules may raise anything
        return True
    tasks = get_model("Message").objects.using(using).filter(content_type__in=[*kind_content_types])
    return message.queue in open_queues() and tasks.filter(pk=message.id).exists()


def explain_status(message: MessageStatus, context: ExplainContext) -> Explanation:
    """Return the first reason that applies to the message."""
    match State(message.state):
        case State.LOCKED:
            return _locked(message, context)
        case State.COMPLETED:
            return _completed(message, context.now)
        case State.DEAD_LETTERED:
            return _dead_lettered(message, context.now)
        case State.ACTIVE:
            return _active(message, context)
    if _is_expired(message, context):
        return _expired(message, context)
    if message.state == State.DEFERRED:
        text = _("was deferred, and waits until it is activated or claimed with claim_deferred()")
        return _explanation(message, "deferred", text)
    return _scheduled(message, context)


def _active(message: MessageStatus, context: ExplainContext) -> Explanation:
    if message.blocked:
        return _behind_head(message, context)
    if _is_expired(message, context):
        return _expired(message, context)
    if message.paused:
        return _explanation(message, "paused", _("its queue %(queue)s is paused"))
    if context.limits.room == 0:
        return _at_limit(message, context)
    if context.key and context.key.code != "key_turn":
        return _held_by_key(message, context, context.key)
    if not context.serving(message.queue):
        return _unserved(message, context)
    return _claimable(message, context)


def _at_limit(message: MessageStatus, context: ExplainContext) -> Explanation:
    limits, bucket = context.limits, context.limits.bucket
    workers = len(context.serving(message.queue))
    if bucket is None or limits.free_leases == 0:
        code = "max_in_flight"
        limit = format_in_flight(limits)
    else:
        code = "rate"
        limit = format_rate(bucket, now=context.now)
    text = _("waits for the limit of queue %(queue)s: %(limit)s")
    if context.ahead:
        text += ngettext(
            "; %(before)s other message comes first",
            "; %(before)s other messages come first",
            context.ahead,
        )
    if not workers:
        text += _("; no live worker serves the queue")
    return _explanation(
        message,
        code,
        text,
        {"limit": limit, "before": format_ahead(context.ahead or 0)},
        **limits.facts,
        ahead=context.ahead,
        workers=workers,
    )


def _held_by_key(message: MessageStatus, context: ExplainContext, reason: Reason) -> Explanation:
    workers = len(context.serving(message.queue))
    text = reason.text + ("" if workers else _("; no live worker serves the queue"))
    words = reason.words | reaper_text(context)
    return _explanation(message, reason.code, text, words, **reason.facts, workers=workers)


def _scheduled(message: MessageStatus, context: ExplainContext) -> Explanation:
    if message.visible_at > context.now:
        if context.key:
            return _held_by_key(message, context, context.key)
        return _not_due(message, context.now)
    if message.blocked:
        return _behind_head(message, context)
    return _explanation(
        message,
        "due",
        _("has been due since %(due)s and waits for the reaper; %(reaper)s"),
        {"due": format_time(message.visible_at, now=context.now), **reaper_text(context)},
        visible_at=iso(message.visible_at),
        reaper_runs=reaper_runs(context),
    )


def _is_expired(message: MessageStatus, context: ExplainContext) -> bool:
    return 0 < message.expires_at <= context.now


def _behind_head(message: MessageStatus, context: ExplainContext) -> Explanation:
    head = context.head
    if head is None:
        return _explanation(message, "no_head", _("waits until its line gets a new head"))
    if not message.line:
        line = _("in queue %(queue)s, which is strict_fifo") % {"queue": message.queue}
    elif message.group_id is None:
        line = _("debounced with the same key")
    else:
        line = _("in group %(group)s") % {"group": message.group_id}
    return _explanation(
        message,
        "behind_head",
        _("waits behind #%(head)d, which is %(head_state)s, %(line)s; #%(head)d: %(head_text)s"),
        {"head_text": head.text, "line": line},
        head=head.facts["id"],
        head_state=head.facts["state"],
        head_code=head.code,
        group_id=message.group_id,
    )


def _unserved(message: MessageStatus, context: ExplainContext) -> Explanation:
    if context.has_handler:
        text = _("no live worker serves queue %(queue)s: start `manage.py runworker`")
        return _explanation(message, "no_worker", text)
    text = _("no live worker serves queue %(queue)s, and no handler is registered for it")
    return _explanation(message, "no_handler", text)


def _claimable(message: MessageStatus, context: ExplainContext) -> Explanation:
    serving = context.serving(message.queue)
    slots = slots_for(message.queue, serving)
    if 0 < slots <= len(context.held):
        return _waiting_for_slot(message, context, slots)
    if context.key:
        return _held_by_key(message, context, context.key)
    text = ngettext(
        "can be claimed after %(before)s other messages; %(workers)d worker with %(slots)d slots "
        "serves its queue",
        "can be claimed after %(before)s other messages; %(workers)d workers with %(slots)d slots "
        "serve its queue",
        len(serving),
    )
    if context.ahead is None:
        text = _("can be claimed in its turn; the keys of queue %(queue)s take turns")
    return _explanation(
        message,
        "claimable",
        text,
        {"before": format_ahead(context.ahead or 0)},
        ahead=context.ahead,
        workers=len(serving),
        slots=slots,
    )


def _waiting_for_slot(message: MessageStatus, context: ExplainContext, slots: int) -> Explanation:
    workers = len(context.serving(message.queue))
    longest = max(context.held, key=lambda held: held.ran_ms)
    text = ngettext(
        "waits for a free slot: all %(slots)d slots of the %(workers)d worker that serves its "
        "queue are busy, the longest with #%(longest)d for %(duration)s",
        "waits for a free slot: all %(slots)d slots of the %(workers)d workers that serve its "
        "queue are busy, the longest with #%(longest)d for %(duration)s",
        workers,
    )
    return _explanation(
        message,
        "no_free_slot",
        text,
        {"duration": format_duration(longest.ran_ms)},
        ahead=context.ahead,
        workers=workers,
        slots=slots,
        longest=longest.lease.id,
    )


def _locked(message: MessageStatus, context: ExplainContext) -> Explanation:
    now = context.now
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
        words |= reaper_text(context)
        runs = reaper_runs(context)
        return _explanation(message, "lease_expired", text, words, **facts, reaper_runs=runs)
    text = _(
        "locked by %(holder)s until %(until)s, delivery %(delivery_count)d of "
        "%(max_delivery_count)d"
    )
    workers = {worker.worker: worker for worker in context.workers}
    holder = workers.get(message.locked_by or "")
    if holder is not None:
        text += _("; that worker was last seen %(seen)s ago")
        words["seen"] = format_duration(now - holder.seen_at)
    holder_is_live = None if holder is None else context.is_live(holder)
    return _explanation(message, "leased", text, words, **facts, worker_lives=holder_is_live)


def _not_due(message: MessageStatus, now: int) -> Explanation:
    words = {"due": format_time(message.visible_at, now=now)}
    is_celery = message.content_type == CELERY
    if message.delivery_count > 0:
        code = "backing_off"
        text = _(
            "is retried at %(due)s: delivery %(delivery_count)d of %(max_delivery_count)d failed "
            "with %(error)s"
        )
        if is_celery and message.reply_to not in CELERY_OWN:
            text += _("; a task that has started runs again only with acks_late")
        words["error"] = short_error(message.error_class, message.error_message) or _(
            "no recorded error"
        )
    elif message.uncounted_retries > 0:
        code = "snoozed"
        text = _(
            "was postponed without counting the delivery, and is due at %(due)s; the worker's log "
            "has the cause"
        )
        if is_celery:
            text = _(
                "is due at %(due)s: it was postponed by its rate_limit, by Reject(requeue=True), "
                "or by a worker that does not have the task"
            )
    elif message.has_failed:
        code, text = "redrive_paced", _("was redriven at a limited rate and is due at %(due)s")
    elif message.debounce_until:
        code, text, words, facts = debounce_reason(message, now)
        return _explanation(message, code, text, words, **facts)
    elif is_celery and message.reply_to == CELERY_RETRY:
        code, text = "backing_off", _("is retried at %(due)s: the task has called retry()")
    else:
        code, text = "not_due", _("is not due before %(due)s")
    return _explanation(message, code, text, words, visible_at=iso(message.visible_at))


def _dead_lettered(message: MessageStatus, now: int) -> Explanation:
    words: dict[str, Any] = {"at": format_time(message.finished_at, now=now)}
    if message.dead_letter_reason == "MaxDeliveryCountExceeded" and message.error_class:
        # The description is the text of the last error, without its class.
        words["description"] = short_error(message.error_class, message.error_message)
    return _explanation(
        message,
        "dead_lettered",
        _("became a dead letter at %(at)s: %(reason)s, %(description)s"),
        words,
        reason=message.dead_letter_reason or "?",
        description=message.dead_letter_description or _("without a description"),
        finished_at=iso(message.finished_at),
    )


def _completed(message: MessageStatus, now: int) -> Explanation:
    return _explanation(
        message,
        "completed",
        _("was completed at %(at)s and is kept until %(until)s"),
        {
            "at": format_time(message.finished_at, now=now),
            "until": format_time(message.kept_until, now=now),
        },
        finished_at=iso(message.finished_at),
        kept_until=iso(message.kept_until),
    )


def _expired(message: MessageStatus, context: ExplainContext) -> Explanation:
    text = (
        _("its time to live ended at %(at)s, so it becomes a dead letter; %(reaper)s")
        if message.dead_letter_on_expire
        else _("its time to live ended at %(at)s, so it is deleted; %(reaper)s")
    )
    return _explanation(
        message,
        "expired",
        text,
        {"at": format_time(message.expires_at, now=context.now), **reaper_text(context)},
        expires_at=iso(message.expires_at),
        reaper_runs=reaper_runs(context),
    )


def reaper_runs(context: ExplainContext) -> bool:
    return any(worker.reaps and context.is_live(worker) for worker in context.workers)


def reaper_text(context: ExplainContext) -> dict[str, Any]:
    if reaper_runs(context):
        return {"reaper": _("a reaper is running")}
    return {
        "reaper": _("no reaper is running: start `manage.py runworker` or `manage.py runreaper`")
    }


def _explanation(
    message: MessageStatus,
    code: str,
    text: str,
    words: dict[str, Any] | None = None,
    **facts: Any,
) -> Explanation:
    """Format the text with `words`, which are localized, and the facts, which scripts can read."""
    facts = {
        "id": message.id,
        "queue": message.queue,
        "state": message.state,
        "delivery_count": message.delivery_count,
        "max_delivery_count": message.max_delivery_count,
        "paused": bool(message.paused),
        "last_error": short_error(message.error_class, message.error_message),
        **facts,
    }
    return Explanation(code=code, text=text % (facts | (words or {})), facts=facts)


def explain_deleted(deleted: DeletedMessage, *, now: int) -> Explanation:
    """Explain how a message that no longer exists ended, as far as it is known."""
    facts: dict[str, Any] = {"id": deleted.id, "queue": None, "state": None}
    words: dict[str, Any] = {}
    settlement = deleted.settlement
    if not 0 < deleted.id <= deleted.newest_id:
        code = "never_enqueued"
        text = _("there has never been a message #%(number)s; the last one is #%(newest_id)d")
        if not deleted.newest_id:
            text = _("there has never been a message #%(number)s; none has been enqueued yet")
        facts |= {"newest_id": deleted.newest_id}
        words = {"number": _printable(deleted.id)}
    elif settlement is not None and settlement.verb == "complete":
        code = "completed_and_gone"
        text = _("was completed at %(at)s, and queue %(queue)s does not keep completed messages")
        finished_at = settlement.expires_at - RECEIPT_LIFE_MS
        facts |= {"queue": settlement.queue, "finished_at": iso(finished_at)}
        words = {"at": format_time(finished_at, now=now)}
    else:
        code = "gone"
        text = _(
            "was deleted: cancelled, purged, expired, claimed with claim_and_delete(), or "
            "completed more than %(life)s ago; it was enqueued %(enqueued)s"
        )
        if deleted.ids_have_gaps:
            text = _(
                "is not stored: deleted (cancelled, purged, expired, claimed with "
                "claim_and_delete(), or completed more than %(life)s ago), or its transaction was "
                "rolled back or has not ended; its number was assigned %(enqueued)s"
            )
        facts |= {
            "enqueued_after": iso(deleted.enqueued_after),
            "enqueued_before": iso(deleted.enqueued_before),
        }
        words = {"life": format_duration(RECEIPT_LIFE_MS), "enqueued": _enqueued(deleted, now)}
    return Explanation(code=code, text=text % (facts | words), facts=facts)


def _printable(id: int) -> str:
    """Return the id as text, in hexadecimal if it is too long for Python to print in decimal."""
    try:
        return str(id)
    except ValueError:
        return hex(id)


def _enqueued(deleted: DeletedMessage, now: int) -> str:
    """Return the time span between the messages with the nearest ids."""
    latest = format_time(deleted.enqueued_before or now, now=now)
    before = _("before %(time)s") % {"time": latest}
    if deleted.enqueued_after is None:
        return before
    after = format_time(deleted.enqueued_after, now=now)
    return _("after %(after)s and %(before)s") % {"after": after, "before": before}
