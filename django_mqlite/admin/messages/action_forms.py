"""The options of actions, and the queues that they can move messages into."""

from collections.abc import Sequence

from django import forms
from django.db.models import Q, QuerySet
from django.http import HttpRequest, QueryDict
from django.utils.translation import gettext_lazy as _

from ...extensions.app_hooks import workflow_hooks
from ...message.mail import MAIL, is_mail_queue
from ...models import Message, Queue
from ...monitoring.inspection.plain_states import ALL_RUNS
from ...operations.reschedule import read_run_after, require_future, rescheduling
from ...types import OrderingMode
from ...utils.validation import MAX_INTEGER
from ..base import BaseAdmin
from ..formatting import LazyText

TIME_FORMATS = _("A duration such as 1h30m, or a time such as 2030-01-31 09:00.")
NOT_A_TIME = _("Enter a duration with a unit, such as 1h30m, or a time such as 2030-01-31 09:00.")


class ActionForm(forms.Form):
    """The options of an action: none, unless a subclass adds fields."""

    note: LazyText = ""
    """The reason why a field is left out."""

    def __init__(
        self, data: QueryDict | None, *, queues: Sequence[str], has_ordered: bool = False
    ) -> None:
        """`queues` are the choices of `into`, and `has_ordered` leaves out `priority`.

        A field with a posted value stays, so that the value is refused instead of being ignored.
        """
        super().__init__(data)
        if has_ordered and not self.data.get("priority"):
            del self.fields["priority"]
            self.note = _("Work in a group or in a strict_fifo queue has no priority.")
        choices = [("", _("their own queues")), *((name, name) for name in queues)]
        if "into" in self.fields and (queues or self.data.get("into")):
            self.fields["into"].choices = choices  # type: ignore[attr-defined]
        else:
            self.fields.pop("into", None)


INTO = forms.ChoiceField(
    label=_("Into queue"),
    required=False,
    error_messages={"invalid_choice": _("Queue %(value)s cannot run all of this work.")},
)


class RedriveForm(ActionForm):
    into = INTO
    rate = forms.FloatField(
        label=_("Rate (per second)"),
        required=False,
        min_value=1 / 3600,
        max_value=1_000_000,
        help_text=_("Leave empty to run everything as soon as possible."),
    )


class RescheduleForm(ActionForm):
    run_after = forms.CharField(
        label=_("Run after"),
        required=False,
        help_text=TIME_FORMATS,
    )
    earlier = forms.BooleanField(
        label=_("Bring forward"),
        required=False,
        help_text=_("Also set this time for work that is due later, so that it starts earlier."),
    )
    priority = forms.IntegerField(
        label=_("Priority"), required=False, min_value=-MAX_INTEGER, max_value=MAX_INTEGER
    )
    into = INTO

    def clean_run_after(self) -> str:
        text: str = self.cleaned_data["run_after"]
        try:
            run_after = read_run_after(text or "0")
            rescheduling(Message.objects.database, run_after=run_after)
        except ValueError as error:
            raise forms.ValidationError(NOT_A_TIME) from error
        try:
            require_future(run_after)
        except ValueError as error:
            raise forms.ValidationError(_("This time is in the past.")) from error
        return text

    def clean(self) -> None:
        values = (self.cleaned_data.get(name) for name in ("run_after", "priority", "into"))
        if not self.errors and all(value in (None, "") for value in values):
            raise forms.ValidationError(_("Fill in at least one field."))


def has_ordered(rows: QuerySet[Message]) -> bool:
    """Return whether one of the messages has a fixed place, so that it refuses a priority."""
    strict = Queue.objects.filter(ordering_mode=OrderingMode.STRICT_FIFO).values("name")
    return rows.filter(Q(group_id__isnull=False) | Q(queue__in=strict)).exists()


def target_queues(
    admin: BaseAdmin, request: HttpRequest, rows: QuerySet[Message], *, keeps_ids: bool
) -> list[str]:
    """Return the visible queues that accept every one of these messages."""
    if not keeps_ids and rows.filter(workflow_hooks().runs_condition(ALL_RUNS)).exists():
        return []  # a new id would lose the run's steps
    queues = admin.visible_rows(request, Queue)
    refusals = (
        ([q for q in queues if not is_mail_queue(q.name)], rows.filter(content_type=MAIL)),
        ([q for q in queues if is_mail_queue(q.name)], rows.exclude(content_type=MAIL)),
        (
            [q for q in queues if q.ordering_mode == OrderingMode.GROUP_FIFO],
            rows.filter(group_id=None),
        ),
    )
    unfit = {q for refusing, refused in refusals if refusing and refused.exists() for q in refusing}
    return sorted(queue.name for queue in queues if queue not in unfit)
