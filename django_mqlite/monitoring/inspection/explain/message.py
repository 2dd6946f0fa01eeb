"""Explain why a message has not run, what blocks it, or how it ended.

This module reads the facts. For a stored message, `states` turns them into text, without queries.
"""

from dataclasses import replace
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _

from .... import timing
from ....extensions.app_hooks import celery_hooks, workflow_hooks
from ....extensions.tasks import open_queues, queues_of_tasks, task_content_types
from ....handlers import get_handlers
from ....limits.state import UNLIMITED, QueueLimits
from ....queue.delivery.cancellation_leases import awaited_cancellations
from ....queue.support.base import get_model
from ....queue.workers import registered_workers
from ....store import for_connection
from ....store.base.rows import CancellationLease, MessageStatus
from ....store.base.rules import EDITED, MOVED, MOVED_FROM, RECEIPT_LIFE_MS
from ....tenants.names import current_suffix, plain_name, suffix_of
from ....tenants.schemas import current_schema
from ....timing import iso
from ....types import Explanation, State
from ....utils.formatting import TASK_TYPES, format_duration, format_time
from ....utils.validation import checked_id
from ...lists import lists_by_id, one_per_start
from ...statistics.backlog import majority_of
from ...statistics.slots import leases_in_slots
from ...store.explain import explain_store
from ...store.key_usage import key_usage_store
from ..privacy import hidden, if_fixed, reader_sees
from ..task_warnings import warnings_about
from .context import ExplainContext
from .holds import filling_reason, pause_reason, queue_rate_reason
from .limit_keys import key_reason
from .states import explain_status, is_reserved


def explain(connection: BaseDatabaseWrapper, id: int, *, quote_errors: bool = True) -> Explanation:
    """Explain why the message is waiting, who is handling it, or how it ended. Reads only.

    `id` may be any number; the explanation names it unchanged. With `quote_errors` False, it hides
    all that can derive from the arguments: the texts of errors, keys, and names that are not fixed.
    """
    message = explain_store(connection).message_status(checked_id(id), now=timing.now_ms())
    if message is None:
        deleted = _explain_deleted(connection, int(id), now=timing.now_ms())
        return _with_error(connection.alias, deleted)
    with reader_sees(lambda content_type, task: quote_errors):
        return _explain_stored(connection, message, quote_errors)


def _explain_stored(
    connection: BaseDatabaseWrapper, message: MessageStatus, quote_errors: bool
) -> Explanation:
    using, context = connection.alias, _read_context(connection, message, quote_errors)
    if not quote_errors:
        name = message.subject if message.content_type in TASK_TYPES else message.queue
        reason = message.dead_letter_reason
        description = message.dead_letter_description and _("with a hidden description")
        message = message._replace(
            error_message=None,
            dead_letter_description=description,
            dead_letter_reason=reason and if_fixed(reason, message.content_type, name),
            group_id=message.group_id and hidden(),
        )
    message = message._replace(group_id=plain_name(message.group_id))
    result = _with_error(using, explain_status(message, context))
    if message.has_workflow_role:
        result = workflow_hooks().explain(
            using, message, result, now=context.now, reaper_runs=context.reaper_runs
        )
    if result.code == "lease_expired" or result.facts.get("worker_lives") is False:
        return result  # the call is not slow: its worker is gone
    if warnings := warnings_about(using, message, list(filter(context.is_live, context.workers))):
        added = (_(". Warning: it %(problem)s") % {"problem": text} for text in warnings.values())
        facts = {**result.facts, "warnings": list(warnings)}
        return replace(result, text=result.text + "".join(added), facts=facts)
    return result


def _with_error(using: str, usual: Explanation) -> Explanation:
    """Correct the explanation of a Celery task whose message was completed after a failure."""
    is_completed = usual.code in ("completed", "completed_and_gone")
    if is_completed and (error := celery_hooks().expected_error(using, usual.facts["id"])):
        text = _(
            "failed with %(expected_error)s, which its task lists in `throws`, so it is not "
            "kept as a failed task"
        )
        facts = {**usual.facts, "expected_error": error}
        return replace(usual, text=text % facts, facts=facts)
    return usual


def _read_context(
    connection: BaseDatabaseWrapper, message: MessageStatus, quote_errors: bool
) -> ExplainContext:
    workers = tuple(registered_workers(connection.alias))
    context = ExplainContext(now=timing.now_ms(), workers=workers)
    if message.state in (State.ACTIVE, State.SCHEDULED, State.DEFERRED):
        context = _with_holds(connection, message, context, quote_errors)
    if message.blocked:
        id = explain_store(connection).head_of_group(message.queue, message.line or "")
        if id is None:
            return context
        quotes = quote_errors and not _is_of_other_tenant(connection, id)
        head = explain(connection, id, quote_errors=quotes)
        return replace(context, head=head)
    may_follow = message.has_failed or (message.line, message.unique_key) != (None, None)
    may_wait = may_follow and message.state in (State.ACTIVE, State.SCHEDULED)
    ids = [message.id] if may_wait or message.dead_letter_reason == "Discarded" else []
    awaited = awaited_cancellations(connection.alias, ids).get(message.id)
    if awaited or not (message.state == State.ACTIVE or is_reserved(message)):
        return replace(context, cancellation=awaited)
    limits = context.limits
    ahead = None if limits.keys else explain_store(connection).count_ahead(message)
    if ahead and (own := context.lists.get(message.id)):  # the others of its list start with it
        ahead = max(0, ahead - [row[0] for row in own.rows].index(message.id))
    cancellation = _cancellation_in_slot(connection, message, limits)
    context = replace(context, ahead=ahead, cancellation=cancellation)
    if ahead != 0 and not context.filling:
        majority = majority_of(connection.alias, message.queue, before=message)
        context = replace(context, majority=majority)
    serving = context.serving(message.queue)
    if not serving:
        return replace(
            context, has_handler=has_handler(connection.alias, message.queue, message.id)
        )
    return replace(context, held=tuple(leases_in_slots(connection.alias, message.queue, serving)))


def _with_holds(
    connection: BaseDatabaseWrapper, message: MessageStatus, context: ExplainContext, quote: bool
) -> ExplainContext:
    """Add the pauses and the limits that hold back a message that waits."""
    queue, now = message.queue, context.now
    limits = for_connection(connection).limits.limits_of([queue], now=now).get(queue, UNLIMITED)
    pause = pause_reason(connection, message, limits, quote=quote)
    context = replace(context, limits=limits, pause=pause)
    if message.blocked or message.state == State.DEFERRED:
        return context
    lists = lists_by_id(connection, queue, now=now) if message.state == State.ACTIVE else {}
    context = replace(context, lists=lists, filling=filling_reason(lists.get(message.id), now=now))
    if limits.keys and message.limit_key is not None:
        key = key_reason(connection, message, limits.keys, lists, now=now, quote_key=quote)
        context = replace(context, key=key)
    return replace(context, rate=queue_rate_reason(connection, message, limits))


def _is_of_other_tenant(connection: BaseDatabaseWrapper, id: int) -> bool:
    """Return whether the active tenant must not see a message, as in a strict_fifo queue."""
    if suffix := current_suffix():
        calls = explain_store(connection).candidates([id]).values()
        if {suffix_of(name) for c in calls for name in (c.limit_key, c.group_id)} - {"", suffix}:
            return True
    own = get_model("Message").objects.using(connection.alias)
    return current_schema() is not None and not own.filter(pk=id).exists()


def _cancellation_in_slot(
    connection: BaseDatabaseWrapper, message: MessageStatus, limits: QueueLimits
) -> CancellationLease | None:
    """Return a cancellation lease that has one of the slots for which the message waits."""
    store, per_key = for_connection(connection), 0
    if limits.keys and (key := message.limit_key) is not None:
        states = store.key_rules.key_states(message.queue, [key], limits.keys, now=limits.at)
        per_key = states[key].limits.max_in_flight
    if limits.free_leases and not per_key:
        return None
    cancellations = [c for c in store.cancellations.stored() if c.queue == message.queue]
    if not limits.free_leases:
        return next(iter(cancellations), None)
    of_key = [c for c in cancellations if c.limit_key == message.limit_key]
    of_key = one_per_start(of_key, lambda call: call.lock_token)
    leases = key_usage_store(connection).key_status(message).leases if of_key else {}
    return of_key[0] if len(of_key) + len(leases) >= per_key else None


def has_handler(using: str, queue: str, id: int | None = None) -> bool:
    """Return whether a worker would serve the queue or its message, or True if that is not known.

    The worker reports import errors when it starts; an explanation is still possible.
    """
    try:
        if queue in {*get_handlers(), *queues_of_tasks()}:
            return True
    except Exception:  # noqa: BLE001 - the project's modules may raise anything
        return True
    tasks = get_model("Message").unscoped.using(using).filter(content_type__in=task_content_types())
    is_open = queue in open_queues() or queue in celery_hooks().created_queues(using)
    chosen = {"queue": queue, "state": State.ACTIVE} if id is None else {"pk": id}
    return is_open and tasks.filter(**chosen).exists()


def moved_from(connection: BaseDatabaseWrapper, id: int) -> int | None:
    """Return the id that the message had before a recent retry into a queue, or None."""
    return explain_store(connection).linked_id(MOVED_FROM, id)


def _explain_deleted(connection: BaseDatabaseWrapper, id: int, *, now: int) -> Explanation:
    """Explain how a message that no longer exists ended, as far as it is known."""
    facts: dict[str, Any] = {"id": id, "queue": None, "state": None}
    words: dict[str, Any] = {}
    store, newest_id = explain_store(connection), for_connection(connection).lookup.newest_id()
    if not 0 < id <= newest_id:
        code = "never_enqueued"
        text = _("there has never been a #%(number)s; the last one is #%(newest_id)d")
        if not newest_id:
            text = _("there has never been a #%(number)s; none has been enqueued yet")
        facts |= {"newest_id": newest_id}
        words = {"number": _printable(id)}
    elif copy := store.linked_id(EDITED, id):
        code = "edited"
        text = _("was edited and enqueued again as #%(copy)d")
        facts |= {"copy": copy}
    elif copy := store.linked_id(MOVED, id):
        code = "moved"
        text = _("was retried and enqueued again as #%(copy)d")
        facts |= {"copy": copy}
    elif (settlement := store.last_settlement(id)) and settlement.verb == "complete":
        code = "completed_and_gone"
        text = _("was completed at %(at)s, and queue %(queue)s does not keep completed work")
        finished_at = settlement.expires_at - RECEIPT_LIFE_MS
        facts |= {"queue": settlement.queue, "finished_at": iso(finished_at)}
        words = {"at": format_time(finished_at, now=now)}
    else:
        code = "gone"
        text = _(
            "was deleted: for example cancelled, purged, expired, or completed more than %(life)s "
            "ago; it was enqueued %(enqueued)s"
        )
        if store.IDS_HAVE_GAPS:
            text = _(
                "is not stored: deleted (for example cancelled, purged, expired, or completed more "
                "than %(life)s ago), or its transaction was rolled back or has not ended; its "
                "number was assigned %(enqueued)s"
            )
        after, before = store.neighbours(id)
        facts |= {"enqueued_after": iso(after), "enqueued_before": iso(before)}
        span = _("before %(time)s") % {"time": format_time(before or now, now=now)}
        if after is not None:
            times = {"after": format_time(after, now=now), "before": span}
            span = _("after %(after)s and %(before)s") % times
        words = {"life": format_duration(RECEIPT_LIFE_MS), "enqueued": span}
    return Explanation(code=code, text=text % (facts | words), facts=facts)


def _printable(id: int) -> str:
    """Return the id as text, in hexadecimal if it is too long for Python to print in decimal."""
    try:
        return str(id)
    except ValueError:
        return hex(id)
