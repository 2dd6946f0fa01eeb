"""The options of actions, and the queues that a redrive can move dead letters into."""

from collections.abc import Sequence

from django import forms
from django.db.models import QuerySet
from django.http import HttpRequest, QueryDict
from django.utils.translation import gettext_lazy as _

from ...extensions import runs_condition
from ...message.mail import MAIL, is_mail_queue
from ...models import Message, Queue
from ...monitoring.inspection.runs import ALL_RUNS
from ...types import OrderingMode, State
from ..base import BaseAdmin


class ActionForm(forms.Form):
    """The options of an action: none, unless a subclass adds fields."""

    def __init__(self, data: QueryDict | None, *, queues: Sequence[str]) -> None:
        """`queues` are the names of the queues that the form may offer."""
        super().__init__(data)


class RedriveForm(ActionForm):
    into = forms.ChoiceField(
        label=_("Into queue"),
        required=False,
        error_messages={"invalid_choice": _("Queue %(value)s cannot run all of this work.")},
    )
    rate = forms.FloatField(
        label=_("Rate (per second)"),
        required=False,
        min_value=1 / 3600,
        max_value=1_000_000,
        help_text=_("Leave empty to run everything as soon as possible."),
    )

    def __init__(self, data: QueryDict | None, *, queues: Sequence[str]) -> None:
        super().__init__(data, queues=queues)
        choices = [("", _("their own queues")), *((name, name) for name in queues)]
        self.fields["into"].choices = choices  # type: ignore[attr-defined]
        if not queues and not self.data.get("into"):
            del self.fields["into"]


def target_queues(admin: BaseAdmin, request: HttpRequest, rows: QuerySet[Message]) -> list[str]:
    """Return the visible queues that accept every one of these dead letters."""
    letters = rows.filter(state=State.DEAD_LETTERED)
    if letters.filter(runs_condition(ALL_RUNS)).exists():  # a new id would lose the run's steps
        return []
    queues = admin.visible_rows(request, Queue)
    refusals = (
        ([q for q in queues if not is_mail_queue(q.name)], letters.filter(content_type=MAIL)),
        ([q for q in queues if is_mail_queue(q.name)], letters.exclude(content_type=MAIL)),
        (
            [q for q in queues if q.ordering_mode == OrderingMode.GROUP_FIFO],
            letters.filter(group_id=None),
        ),
    )
    unfit = {q for refusing, refused in refusals if refusing and refused.exists() for q in refusing}
    return sorted(queue.name for queue in queues if queue not in unfit)
