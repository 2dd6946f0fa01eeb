"""The one entry that an action on many messages has in the admin log."""

from collections.abc import Sequence
from typing import cast

from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.models import LogEntry
from django.contrib.contenttypes.models import ContentType
from django.http import HttpRequest
from django.utils import translation

from ...models import Message
from ...queue.support.references import format_ids
from ..base import BaseAdmin, selects_all
from ..submissions import claim
from ..words import TITLES
from .action_operations import Options
from .actions import Action
from .filter_labels import looked_for


def entry_of(request: HttpRequest, action: Action, options: Options, id: int) -> LogEntry:
    """Return the entry that an earlier batch of the action has saved, or else a new one."""
    user, text = cast("int", request.user.pk), action.log_text(options)
    own = LogEntry.objects.filter(user=user, object_id=None, change_message__startswith=text)
    return own.filter(pk=id).first() or LogEntry(
        user_id=user,
        content_type=ContentType.objects.get_for_model(Message),
        action_flag=action.log_flag,
        change_message=text,
    )


def log_batch(
    model_admin: BaseAdmin,
    request: HttpRequest,
    entry: LogEntry,
    rows: Sequence[Message],
    *,
    action: Action,
    done: int,
) -> None:
    """Save the entry with the number of messages so far, in the transaction of the batch."""
    claim(request)
    with translation.override(None):  # users of any language read the log
        noun = str(TITLES.get(model_admin.model, TITLES[Message])).lower()
        labels = looked_for(model_admin, request, for_log=True)
        filters = ", ".join(f"{label}={value}" for label, value in labels)
    noun = noun.removesuffix("s") if done == 1 else noun
    # "Recent actions" shows only `object_repr`, so that has the verb too.
    start = f"{action.log_text({}).removesuffix('.')}: {done:,}"
    if selects_all(request):
        entry.object_repr = (f"{start} {noun}" + (filters and f" with {filters}"))[:200]
    elif len(request.POST.getlist(ACTION_CHECKBOX_NAME)) == 1:
        # Logged as a message, because a redriven message is no longer a dead letter.
        message = Message(pk=rows[0].pk, queue=rows[0].queue)
        entry.object_id, entry.object_repr = str(message.pk), str(message)
    else:
        entry.object_repr = f"{start} selected {noun}"
        entry.change_message += f" {format_ids([row.pk for row in rows])}."
    entry.save()
