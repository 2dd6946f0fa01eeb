"""Explain why a message has not run, what blocks it, or how it ended.

This module reads the facts. `states` and `deleted` turn them into text, without queries.
"""

from collections.abc import Mapping
from dataclasses import replace

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _

from .... import timing
from ....extensions import extensions
from ....extensions.tasks import created_queues, open_queues, queues_of_tasks, task_content_types
from ....handlers import get_handlers
from ....limits import UNLIMITED, QueueLimits
from ....queue.support.base import get_model
from ....queue.workers import registered_workers
from ....store import for_connection
from ....store.base.rows import CancellationLease, MessageStatus
from ....types import Explanation, State
from ....utils.validation import checked_id
from ...statistics.backlog import majority_of
from ...statistics.slots import leases_in_slots
from ...store.explain import explain_store
from ...store.key_usage import key_usage_store
from ..task_warnings import warnings_about
from .context import ExplainContext
from .deleted import DeletedMessage, explain_deleted
from .limit_keys import key_reason
from .states import explain_status


def explain(connection: BaseDatabaseWrapper, id: int, *, quote_errors: bool = True) -> Explanation:
    """Explain why the message is waiting, who is handling it, or how it ended. Reads only.

    `id` may be any number; the explanation names it unchanged. With `quote_errors` False, it names
    the classes of errors only, and hides the limit key.
    """
    stored_id = checked_id(id)
    store = explain_store(connection)
    message = store.message_status(stored_id)
    if message is not None:
        if not quote_errors:
            message = _without_error_texts(message)
        context = _read_context(connection, message, quote_errors)
        explanation = explain_status(message, context)
        for app in extensions.values() if message.has_workflow_role else ():
            explanation = app.explain(
                connection.alias,
                message,
                explanation,
                now=context.now,
                reaper_runs=context.reaper_runs,
            )
        live = list(filter(context.is_live, context.workers))
        return _with_warnings(explanation, warnings_about(connection.alias, message, live))
    before, after = store.neighbours(stored_id)
    deleted = DeletedMessage(
        id=int(id),
        newest_id=for_connection(connection).lookup.newest_id(),
        settlement=store.last_settlement(stored_id),
        enqueued_after=before,
        enqueued_before=after,
        ids_have_gaps=store.IDS_HAVE_GAPS,
    )
    return explain_deleted(deleted, now=timing.now_ms())


def _with_warnings(explanation: Explanation, warnings: Mapping[str, str]) -> Explanation:
    if not warnings:
        return explanation
    added = "".join(
        _(". Warning: it %(problem)s") % {"problem": text} for text in warnings.values()
    )
    facts = {**explanation.facts, "warnings": list(warnings)}
    return replace(explanation, text=explanation.text + added, facts=facts)


def _without_error_texts(message: MessageStatus) -> MessageStatus:
    description = message.dead_letter_description and _("with a hidden description")
    return message._replace(error_message=None, dead_letter_description=description)


def _read_context(
    connection: BaseDatabaseWrapper, message: MessageStatus, quote_errors: bool
) -> ExplainContext:
    workers = tuple(registered_workers(connection.alias))
    context = ExplainContext(now=timing.now_ms(), workers=workers)
    if message.blocked:
        return replace(context, head=_explain_head(connection, message, quote_errors))
    waits_for_token = message.state == State.SCHEDULED and message.turn == -message.visible_at
    store = for_connection(connection)
    if message.state == State.SCHEDULED and not waits_for_token:
        cancellations = (c for c in store.cancellations.stored() if message.id in c.followers)
        return replace(context, cancellation=next(cancellations, None))
    if message.state != State.ACTIVE and not waits_for_token:
        return context
    limits = store.limits.limits_of([message.queue], now=context.now).get(message.queue, UNLIMITED)
    ahead = None if limits.keys else explain_store(connection).count_ahead(message)
    cancellation = _cancellation_in_slot(connection, message, limits)
    context = replace(context, ahead=ahead, limits=limits, cancellation=cancellation)
    if ahead != 0:
        majority = majority_of(connection.alias, message.queue, before=message)
        context = replace(context, majority=majority)
    if limits.keys and message.limit_key is not None:
        key = key_reason(connection, message, limits.keys, now=context.now, quote_key=quote_errors)
        context = replace(context, key=key)
    serving = context.serving(message.queue)
    if not serving:
        return replace(
            context, has_handler=has_handler(connection.alias, message.queue, message.id)
        )
    return replace(context, held=tuple(leases_in_slots(connection.alias, message.queue, serving)))


def _cancellation_in_slot(
    connection: BaseDatabaseWrapper, message: MessageStatus, limits: QueueLimits
) -> CancellationLease | None:
    """Return a cancellation lease that has one of the slots for which the message waits."""
    per_key = limits.keys.max_in_flight if limits.keys and message.limit_key is not None else 0
    if limits.free_leases and not per_key:
        return None
    store = for_connection(connection)
    cancellations = [c for c in store.cancellations.stored() if c.queue == message.queue]
    if not limits.free_leases:
        return next(iter(cancellations), None)
    of_key = [c for c in cancellations if c.limit_key == message.limit_key]
    is_full = (
        of_key
        and len(of_key) + len(key_usage_store(connection).key_status(message).leases) >= per_key
    )
    return of_key[0] if is_full else None


def _explain_head(
    connection: BaseDatabaseWrapper, message: MessageStatus, quote_errors: bool
) -> Explanation | None:
    """Explain the head of the message's ordering group; None if the group has no head."""
    head = explain_store(connection).head_of_group(message.queue, message.line or "")
    return None if head is None else explain(connection, head, quote_errors=quote_errors)


def has_handler(using: str, queue: str, id: int | None = None) -> bool:
    """Return whether a worker would serve the queue or its message, or True if that is not known.

    The worker reports import errors when it starts; an explanation is still possible.
    """
    try:
        if queue in {*get_handlers(), *queues_of_tasks()}:
            return True
    except Exception:  # noqa: BLE001 - the project's modules may raise anything
        return True
    tasks = get_model("Message").objects.using(using).filter(content_type__in=task_content_types())
    is_open = queue in open_queues() or queue in created_queues(using)
    chosen = {"queue": queue, "state": State.ACTIVE} if id is None else {"pk": id}
    return is_open and tasks.filter(**chosen).exists()
