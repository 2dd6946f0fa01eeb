"""Replace a dead letter with an edited message, which is checked and stored as by an enqueue."""

import json
from typing import TYPE_CHECKING, Any

from django.db import connections

from .. import columns
from ..conf import get_settings
from ..exceptions import UniqueKeyTaken
from ..extensions.app_hooks import workflow_hooks
from ..extensions.tasks import extension_for
from ..handlers.middleware import with_shared_scope
from ..message import CELERY, check_body_size, encode_again
from ..message.opaque import refuse_opaque
from ..message.task_properties import POSITION, has_workflow_role
from ..queue.sending.enqueue_rows import store_unless_key_is_taken
from ..queue.support.base import get_model
from ..queue.support.decorator import operation
from ..queue.support.message_ids import sequence_number
from ..queue.support.references import require_unreferenced
from ..store import for_connection
from ..store.base.rows import Stored
from ..tenants.names import NAME_COLUMNS, separates_names, suffix_of, with_suffix
from ..transactions import write_transaction
from ..types import TEXT_OPTIONS, BulkCount, NewMessage
from .bulk import DEAD
from .dead_letters import announce, kept_due_times
from .store.dead_letters import dead_letters_store

if TYPE_CHECKING:
    from ..models import Message


def redrive_with(using: str, id: int | str, data: Any) -> Message | None:
    number = sequence_number(connections[using], id, DEAD)
    letter = (
        get_model("DeadLetter")
        .unscoped.using(using)
        .filter(pk__in=[number] if number else [])
        .first()
    )
    return letter and replace_letter(using, letter, edited_message(letter, data))


def edited_message(letter: Message, data: Any) -> NewMessage:
    """Return the dead letter with this data. It can run the project's code, as enqueue() does."""
    edited = _with_data(letter, data)
    if not separates_names():
        return edited
    rows = get_model("Message").unscoped.using(letter._state.db).filter(pk=letter.pk)
    names = rows.values_list(*map(columns.Stored, NAME_COLUMNS)).first() or ()
    suffix = max(map(suffix_of, names), default="")
    return with_suffix(edited, suffix) if suffix else with_shared_scope(edited)


def _with_data(letter: Message, data: Any) -> NewMessage:
    workflow_hooks().check_new_ids(str(letter._state.db), [letter.pk])
    properties = letter.properties if isinstance(letter.properties, dict) else {}
    # A position in the old data would make a loop skip parts of the new.
    properties = {name: value for name, value in properties.items() if name != POSITION}
    message = NewMessage(
        letter.queue,
        b"",
        letter.content_type,
        priority=letter.priority,
        cost=letter.cost,
        max_delivery_count=max(letter.max_delivery_count, 0),
        properties=json.dumps(properties | {"redriven_from": str(letter.pk)}),
        **{name: getattr(letter, name) for name in TEXT_OPTIONS},
    )
    extension = extension_for(letter.content_type)
    if extension and (call := extension.edited_call(letter, message, data)):
        return call
    settings = get_settings()
    limit = settings.max_celery_bytes if letter.content_type == CELERY else settings.max_body_bytes
    body, content_type = encode_again(data, letter.content_type, settings.encoder, limit=limit)
    if extension and content_type != letter.content_type:
        raise TypeError(f"The data does not fit #{letter.pk}, which is {letter.content_type}.")
    check_body_size(body, limit)
    refuse_opaque(body, content_type)
    return message._replace(body=body, content_type=content_type)


@operation(retries=True)
def replace_letter(using: str, letter: Message, edited: NewMessage) -> Message | None:
    """Store the result of edited_message(); return None if the dead letter is gone."""
    try:
        return _replace(using, letter, edited)
    except get_model("DeadLetter").DoesNotExist:
        return None


def _replace(using: str, letter: Message, edited: NewMessage) -> Message:
    id = letter.pk
    with write_transaction(using) as (connection, now):
        # Rows are locked after keys and groups, so an error below has to roll the copy back.
        edited = edited._replace(visible_at=kept_due_times(using, [id], now=now).get(id))
        stored = store_unless_key_is_taken(connection, edited, now=now)
        has_moved_on = id in workflow_hooks().before_redrive(using, [id], in_place=True)
        get_model("DeadLetter").unscoped.using(using).select_for_update().only("pk").get(pk=id)
        if not isinstance(stored, Stored):
            raise UniqueKeyTaken(id, str(stored.unique_key), stored.id)
        require_unreferenced(connection, id, "redrive_with")
        dead_letters_store(connection).link_edited(id, stored.id, edited.queue, now=now)
        for_connection(connection).mail_records.link_copies({id: stored.id}, now=now)
        copy: Message = get_model("Message").unscoped.using(using).get(pk=stored.id)
        if has_workflow_role(copy):
            workflow_hooks().on_edit(using, id, copy, has_moved_on=has_moved_on)
        for_connection(connection).retention.purge([id])
        announce(connection, BulkCount(1))
        return copy
