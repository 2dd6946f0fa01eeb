"""The actions on messages, each with its operation, its texts and its permission.

Actions that could lose data need a confirmation first.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from django.contrib.admin.models import CHANGE, DELETION
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.text import get_text_list
from django.utils.translation import gettext_lazy as _

from ...extensions.app_hooks import workflow_hooks
from ...handlers.vocabulary import worded_lazy
from ...message.task_properties import has_workflow_role
from ...models import Message
from ...operations import changes
from ...operations.bulk import Operation, check
from ...types import State
from ..base import BaseAdmin
from ..formatting import LazyText
from ..marks import state_word
from ..words import Plural, has_task_words, ngettext_lazy
from . import action_operations
from .action_forms import ActionForm, RedriveForm, RescheduleForm
from .action_operations import Options

SUSPENDED = ngettext_lazy(
    "%(count)d workflow run skipped: it would only wait again.",
    "%(count)d workflow runs skipped: they would only wait again.",
)


def suspended_runs() -> Q:
    """Return the condition for the runs that wait for an event, a child or the end of a sleep."""
    return workflow_hooks().runs_condition("waiting") | workflow_hooks().runs_condition("sleep")


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Action:
    """An action, with its texts and its permission (a codename of the app)."""

    name: str
    permission: str
    operation: Callable[[Options], Operation]
    condition: Q = field(default_factory=Q)
    """A further condition on a message in one of the states."""
    condition_text: LazyText = ""
    """The states and the condition in words, if there is a condition."""
    wakes: bool = False
    """True if it only makes a message ready, which does not end the wait of a workflow run."""
    label: LazyText
    label_for_selected: LazyText
    label_for_all: LazyText
    question: Plural
    confirm: LazyText
    """The label of the button that confirms the question."""
    confirm_single: bool = True
    """True if the action on one message needs a confirmation; bulk actions always do."""
    done: Plural
    done_single: LazyText
    refused: LazyText
    log_flag: int = CHANGE
    log_text: Callable[[Options], str]
    form: type[ActionForm] = ActionForm
    on_queue: bool = False
    """True for an action on the messages of a queue, which a message's page does not offer."""

    @property
    def states(self) -> Sequence[State]:
        """The states in which the action is possible."""
        return self.operation({}).states

    def worded(self, message: Message | None = None) -> Action:
        """Return the action in the words of the project, or of the message."""
        return FOR_TASKS.get(self, self) if has_task_words(message) else self

    def narrowed(self, messages: QuerySet[Message]) -> QuerySet[Message]:
        """Return the messages on which the action works if they are in one of the states."""
        fitting = messages.filter(self.condition)
        return fitting.exclude(suspended_runs()) if self.wakes else fitting

    def refusal(self, message: Message) -> str:
        """Return why the action does not work on a message in one of the states, or ""."""
        if self is REOPEN:
            is_run = workflow_hooks().has_runs and has_workflow_role(message)
            using = Message.objects.database
            works = is_run and not check(using, self.operation({}), [message.pk]).kept
            return "" if works else str(self.refused)
        may_not_fit = self.condition or (self.wakes and has_workflow_role(message))
        if may_not_fit and not self.narrowed(Message.objects.filter(pk=message.pk)).exists():
            return SUSPENDED % {"count": 1} if self.wakes else str(self.refused)
        return workflow_hooks().retry_refusal(message) if self.name == REDRIVE.name else ""

    @property
    def expected(self) -> str:
        """The states in which the action is possible, in words."""
        return str(self.condition_text or get_text_list(list(map(state_word, self.states))))

    @property
    def is_deletion(self) -> bool:
        return self.log_flag == DELETION


REDRIVE = Action(
    name="redrive",
    permission="redrive_message",
    operation=action_operations.redrive,
    label=_("Redrive"),
    label_for_selected=_("Redrive selected dead letters"),
    label_for_all=_("Redrive all matching"),
    question=ngettext_lazy(
        "Redrive %(count)d dead letter? It gets a fresh set of attempts.",
        "Redrive %(count)d dead letters? Each gets a fresh set of attempts.",
    ),
    confirm=_("Redrive"),
    confirm_single=False,
    done=ngettext_lazy("%(count)d dead letter redriven.", "%(count)d dead letters redriven."),
    done_single=_("%(message)s was redriven."),
    refused=_("Nothing was redriven: the dead letters no longer exist."),
    log_text=partial(action_operations.redrive_log_text, "Redriven"),
    form=RedriveForm,
)

PURGE = Action(
    name="purge",
    permission="purge_message",
    operation=lambda _options: changes.PURGE,
    label=_("Purge"),
    label_for_selected=_("Purge selected dead letters"),
    label_for_all=_("Purge all matching"),
    question=ngettext_lazy(
        "Purge %(count)d dead letter? It is deleted permanently.",
        "Purge %(count)d dead letters? They are deleted permanently.",
    ),
    confirm=_("Purge"),
    done=ngettext_lazy("%(count)d dead letter purged.", "%(count)d dead letters purged."),
    done_single=_("%(message)s was purged."),
    refused=_("Nothing was purged: the dead letters no longer exist."),
    log_flag=DELETION,
    log_text=lambda _options: "Purged.",
)

RETRY = replace(
    REDRIVE,
    label=_("Retry"),
    label_for_selected=_("Retry selected"),
    label_for_all=_("Retry all matching"),
    question=ngettext_lazy(
        "Retry %(count)d failed task? It gets a fresh set of attempts.",
        "Retry %(count)d failed tasks? Each gets a fresh set of attempts.",
    ),
    confirm=_("Retry"),
    done=ngettext_lazy("%(count)d task will run again.", "%(count)d tasks will run again."),
    done_single=_("%(message)s will run again."),
    refused=_("Nothing was retried: there are no such failed tasks."),
    log_text=partial(action_operations.redrive_log_text, "Retried"),
)

DELETE = replace(
    PURGE,
    label=_("Delete"),
    label_for_selected=_("Delete selected failed tasks"),
    label_for_all=_("Delete all matching failed tasks"),
    question=ngettext_lazy(
        "Delete %(count)d failed task permanently?", "Delete %(count)d failed tasks permanently?"
    ),
    confirm=_("Delete permanently"),
    done=ngettext_lazy("%(count)d failed task deleted.", "%(count)d failed tasks deleted."),
    done_single=_("%(message)s was deleted."),
    refused=_("Nothing was deleted: there are no such failed tasks."),
    log_text=lambda _options: "Deleted.",
)

FOR_TASKS = {REDRIVE: RETRY, PURGE: DELETE}

REOPEN = Action(
    name="reopen",
    permission="redrive_message",
    condition=Q(dead_letter_reason="StepFailed"),
    condition_text=_("stopped by a failed workflow step"),
    operation=action_operations.reopen,
    label=_("Reopen"),
    label_for_selected=_("Reopen selected runs"),
    label_for_all=_("Reopen all matching runs"),
    question=ngettext_lazy(
        "Reopen %(count)d run? Its failed step is repeated, unless it was rejected or cancelled. "
        "The steps that followed the failure, such as a refund, stay done.",
        "Reopen %(count)d runs? Their failed steps are repeated, unless they were rejected or "
        "cancelled. The steps that followed a failure, such as a refund, stay done.",
    ),
    confirm=_("Reopen"),
    done=ngettext_lazy("%(count)d run reopened.", "%(count)d runs reopened."),
    done_single=_("%(message)s will run again."),
    refused=_("Nothing was reopened: there are no runs with a failed step."),
    log_text=lambda _options: "Reopened.",
)

RUN_NOW = Action(
    name="run_now",
    permission="change_message",
    operation=lambda _options: changes.RUN_NOW,
    wakes=True,
    label=_("Run now"),
    label_for_selected=_("Run selected now"),
    label_for_all=_("Run all matching now"),
    question=ngettext_lazy(
        "Make %(count)d scheduled %(noun)s due now?",
        "Make %(count)d scheduled %(noun)s due now?",
    ),
    confirm=_("Run now"),
    confirm_single=False,
    done=ngettext_lazy("%(count)d %(noun)s is due now.", "%(count)d %(noun)s are due now."),
    done_single=_("%(message)s is due now."),
    refused=_("Nothing was changed: the work is not scheduled."),
    log_text=lambda _options: "Made due now.",
)

RESCHEDULE = Action(
    name="reschedule",
    permission="change_message",
    operation=action_operations.reschedule,
    label=_("Reschedule"),
    label_for_selected=_("Reschedule selected"),
    label_for_all=_("Reschedule all matching"),
    question=ngettext_lazy(
        "Reschedule %(count)d %(noun)s? An empty field changes nothing.",
        "Reschedule %(count)d %(noun)s? An empty field changes nothing.",
    ),
    confirm=_("Reschedule"),
    done=ngettext_lazy("%(count)d %(noun)s rescheduled.", "%(count)d %(noun)s rescheduled."),
    done_single=_("%(message)s was rescheduled."),
    refused=_("Nothing was rescheduled: the work is running or has ended."),
    log_text=action_operations.reschedule_log_text,
    form=RescheduleForm,
)

CANCEL = Action(
    name="cancel",
    permission="delete_message",
    condition=Q(delivery_count=0, errors__isnull=True),
    condition_text=_("scheduled for a first attempt"),
    operation=lambda _options: changes.CANCEL,
    label=worded_lazy(_("Cancel call"), _("Cancel message")),
    label_for_selected=_("Cancel selected"),
    label_for_all=_("Cancel all matching"),
    question=ngettext_lazy(
        "Cancel %(count)d scheduled %(noun)s? It is deleted and never runs.",
        "Cancel %(count)d scheduled %(noun)s? They are deleted and never run.",
    ),
    confirm=_("Delete permanently"),
    done=ngettext_lazy(
        "%(count)d %(noun)s cancelled and deleted.",
        "%(count)d %(noun)s cancelled and deleted.",
    ),
    done_single=_("%(message)s was cancelled and deleted."),
    refused=_("Nothing was cancelled: only scheduled work that has never run can be cancelled."),
    log_flag=DELETION,
    log_text=lambda _options: "Cancelled.",
)

RELEASE = Action(
    name="release",
    permission="release_message",
    operation=action_operations.release,
    label=_("Release"),
    label_for_selected=_("Release selected"),
    label_for_all=_("Release all matching"),
    question=ngettext_lazy(
        "Release %(count)d %(noun)s from its worker? This does not stop the code, so it may run "
        "twice at the same time.",
        "Release %(count)d %(noun)s from their workers? This does not stop the code, so they may "
        "run twice at the same time.",
    ),
    confirm=_("Release"),
    done=ngettext_lazy("%(count)d %(noun)s released.", "%(count)d %(noun)s released."),
    done_single=_("%(message)s was released."),
    refused=_("Nothing was released: the attempts shown on the page have already ended."),
    log_text=lambda _options: "Released.",
)

ACTIVATE = Action(
    name="activate",
    permission="change_message",
    operation=lambda _options: changes.ACTIVATE,
    wakes=True,
    label=_("Activate"),
    label_for_selected=_("Activate selected"),
    label_for_all=_("Activate all matching"),
    question=ngettext_lazy(
        "Activate %(count)d waiting %(noun)s?", "Activate %(count)d waiting %(noun)s?"
    ),
    confirm=_("Activate"),
    confirm_single=False,
    done=ngettext_lazy("%(count)d %(noun)s activated.", "%(count)d %(noun)s activated."),
    done_single=_("%(message)s was activated."),
    refused=_("Nothing was activated: the work is not waiting."),
    log_text=lambda _options: "Activated.",
)

DISCARD = Action(
    name="discard",
    permission="discard_message",
    operation=lambda _options: changes.DISCARD,
    label=_("Discard"),
    label_for_selected=_("Discard selected"),
    label_for_all=_("Discard all matching"),
    question=ngettext_lazy(
        "Discard %(count)d %(noun)s? It counts as failed. A running attempt is cancelled, or "
        "its outcome is ignored.",
        "Discard %(count)d %(noun)s? They count as failed. Running attempts are cancelled, or "
        "their outcomes are ignored.",
    ),
    confirm=_("Discard"),
    done=ngettext_lazy("%(count)d %(noun)s discarded.", "%(count)d %(noun)s discarded."),
    done_single=_("%(message)s was discarded."),
    refused=_("Nothing was discarded: the work has already ended."),
    log_text=lambda _options: "Discarded.",
)

PRUNE = Action(
    name="prune",
    permission="prune_message",
    operation=lambda _options: changes.PRUNE,
    label=_("Prune"),
    label_for_selected=_("Prune selected"),
    label_for_all=_("Prune all matching"),
    question=ngettext_lazy(
        "Prune %(count)d completed %(noun)s? It is deleted permanently, with its result.",
        "Prune %(count)d completed %(noun)s? They are deleted permanently, with their results.",
    ),
    confirm=_("Prune"),
    done=ngettext_lazy(
        "%(count)d completed %(noun)s pruned.", "%(count)d completed %(noun)s pruned."
    ),
    done_single=_("%(message)s was pruned."),
    refused=_("Nothing was pruned: there is no such completed work."),
    log_flag=DELETION,
    log_text=lambda _options: "Pruned.",
)

EMPTY = Action(
    name="empty",
    permission="empty_queue",
    operation=lambda _options: changes.EMPTY,
    label=_("Empty queue"),
    label_for_selected=_("Delete selected waiting or failed work"),
    label_for_all=_("Empty queue"),
    question=ngettext_lazy(
        "Delete %(count)d waiting or failed %(noun)s permanently? Running and completed "
        "ones are kept.",
        "Delete %(count)d waiting or failed %(noun)s permanently? Running and completed "
        "ones are kept.",
    ),
    confirm=_("Delete permanently"),
    done=ngettext_lazy("%(count)d %(noun)s deleted.", "%(count)d %(noun)s deleted."),
    done_single=_("%(message)s was deleted."),
    refused=_("Nothing was deleted: the queue has no waiting or failed work."),
    log_flag=DELETION,
    log_text=lambda _options: "Deleted.",
    on_queue=True,
)

ACTIONS: Mapping[str, Action] = {
    action.name: action
    for action in (
        REDRIVE, REOPEN, PURGE, RUN_NOW, RESCHEDULE, CANCEL, RELEASE, ACTIVATE, DISCARD, PRUNE,
        EMPTY,
    )
}  # fmt: skip
"""The actions on messages, in the order of their buttons."""

MESSAGE_ACTIONS = {name: a for name, a in ACTIONS.items() if not a.on_queue}
"""The actions that a message's page can offer."""


def is_permitted(
    model_admin: BaseAdmin, request: HttpRequest, action: Action, message: Message | None = None
) -> bool:
    """Return whether the user may run the action, on this message if one is given."""
    has_permission = (
        model_admin.has_delete_permission
        if action.is_deletion
        else model_admin.has_change_permission
    )
    return (
        model_admin.has_view_permission(request, message)
        and model_admin.may(request, action.permission)
        and has_permission(request, message)
    )
