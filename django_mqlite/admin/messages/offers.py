"""The actions that a list leaves out, because they would change none of its rows."""

from collections.abc import Mapping, Sequence
from typing import Any

from ...extensions.app_hooks import workflow_hooks
from ...message.task_properties import has_workflow_role
from ...models import Message
from ...operations import bulk
from ...types import State
from .actions import ACTIONS, REDRIVE, REOPEN, Action


def without_useless_actions(context: Mapping[str, Any]) -> dict[str, Any]:
    """Return the changes to the context of a list.

    Only the rows of the page are known, so the actions on all matches stay if there are more.
    """
    changelist, form = context["cl"], context["action_form"]
    if form is None or not (rows := changelist.result_list):
        return {}
    choices = dict(form.fields["action"].choices)
    useless = {name for name in choices.keys() & ACTIONS if not _works_on_any(ACTIONS[name], rows)}
    form.fields["action"].choices = [item for item in choices.items() if item[0] not in useless]
    may_reopen, may_retry = REOPEN.name in choices.keys() - useless, REDRIVE.name not in useless
    if changelist.position or changelist.next_position:
        for_all = {}
    else:
        buttons = context["actions_for_all"]
        for_all = {
            "actions_for_all": {a: label for a, label in buttons.items() if a.name not in useless},
            "may_redrive": context.get("may_redrive") and (may_reopen or may_retry),
        }
    has_letters = any(row.state == State.DEAD_LETTERED for row in rows)
    return for_all | {"skips_letters": has_letters and not (may_retry or may_reopen)}


def can_reopen_any(ids: Sequence[int]) -> bool:
    """Return whether a run can be reopened, at least together with its child workflows."""
    skipped = bulk.check(Message.objects.database, REOPEN.operation({}), ids)
    return len(skipped.kept) - len(skipped.child_ended) < len(ids)


def _works_on_any(action: Action, rows: Sequence[Message]) -> bool:
    states = action.states
    rows = [row for row in rows if row.state in states]
    if action.wakes:
        return any(row.delivery_count or not row.run_wait for row in rows)
    if action is REDRIVE and rows and all(map(has_workflow_role, rows)):
        return workflow_hooks().can_redrive_any(Message.objects.database, [row.pk for row in rows])
    if action is REOPEN:
        return can_reopen_any([row.pk for row in rows if row.dead_letter_reason == "StepFailed"])
    return bool(rows) or action.on_queue
