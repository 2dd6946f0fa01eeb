"""The buttons on the page of a run: cancel or resume it, send it an event, or retry members."""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, cast

from django import forms
from django.contrib import messages
from django.contrib.admin.models import CHANGE
from django.core.exceptions import PermissionDenied
from django.db.backends.base.base import BaseDatabaseWrapper
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.crypto import salted_hmac
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...admin.base import log
from ...admin.formatting import displayable, with_code
from ...admin.messages.action_forms import ActionForm
from ...admin.messages.actions import ACTIVATE, DISCARD, RETRY, is_permitted
from ...admin.messages.content import ContentView, content_of
from ...admin.messages.forms import REFUSALS, StrictDecoder, may_enqueue
from ...admin.messages.page import MessagePage
from ...admin.messages.single_actions import act_on_message
from ...admin.words import ngettext_lazy
from ...message import TASK
from ...models import DeadLetter, Message
from ...monitoring.inspection.privacy import if_fixed
from ...operations.bulk import DEAD, Operation
from ...task_backend import ReturnValueRefused
from ...task_backend.eager import resume_when_committed
from ...task_backend.runner import encoded_value
from ...task_backend.values import Conversion
from ...transactions import write_transaction
from ...types import UNFINISHED, State
from ..events import store_event
from ..models import Step
from ..recovery.doubts import Doubt, doubts_of
from ..recovery.resuming import Outcome, cancel_and_resume, store_outcome
from ..runs import is_run
from ..store import BATCH
from ..validation import checked_name
from .timeline import MAX_LISTED


def _cancel(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> bool:
    run = Message.objects.get(pk=ids[0])
    if is_stored := cancel_and_resume(connection.alias, run.pk):
        resume_when_committed(run)
    return is_stored


RESUME = replace(RETRY, label=_("Resume"))

CANCEL_RUN = replace(
    DISCARD,
    name="cancel",
    # store_cancel() locks the run's unique key before its row.
    operation=lambda _options: Operation(states=(*UNFINISHED, *DEAD), lock=None, change=_cancel),
    label=_("Cancel run"),
    question=ngettext_lazy(
        "Cancel %(count)d run? Work that has begun ends first, and its workflow can undo its "
        "steps.",
        "Cancel %(count)d runs? Work that has begun ends first, and their workflows can undo their "
        "steps.",
    ),
    confirm=_("Cancel run"),
    done_single=_("%(message)s was asked to cancel."),
    refused=_("Nothing was changed: the run has ended, or was already asked to cancel."),
    log_text=lambda _options: "Asked the run to cancel.",
)

CANCEL_STOPPED_RUN = replace(
    CANCEL_RUN,
    question=ngettext_lazy(
        "Cancel %(count)d run? It is resumed, so that its workflow can undo its steps. Other "
        "failed work is not repeated.",
        "Cancel %(count)d runs? They are resumed, so that their workflows can undo their steps. "
        "Other failed work is not repeated.",
    ),
)


MAX_MEMBERS = 5_000
"""The most members that the button retries, because one transaction changes them."""


def failed_members(batch: int) -> list[int]:
    """Return the failed members that were not stopped on purpose; none if there are too many."""
    rows = Step.objects.filter(run=batch, name=BATCH, state="failed")
    letters = DeadLetter.objects.filter(pk__in=rows.values("child")).order_by("pk")
    ids = letters.exclude(dead_letter_reason="Discarded").values_list("pk", flat=True)
    return [] if len(failed := list(ids[: MAX_MEMBERS + 1])) > MAX_MEMBERS else failed


def _retry_members(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> bool:
    return bool(DeadLetter.objects.redrive(failed_members(ids[0]), force=True))


RETRY_MEMBERS = replace(
    RETRY,
    name="members",
    operation=lambda _: Operation(states=(State.COMPLETED,), lock=None, change=_retry_members),
    label=_("Retry failed calls"),
    question=ngettext_lazy(
        "Retry the failed calls of %(count)d batch? The others and the callback do not run again.",
        "Retry the failed calls of %(count)d batches? The others and the callbacks do not run "
        "again.",
    ),
    confirm_single=True,
    done_single=_("The failed calls of %(message)s were retried."),
    refused=_("Nothing was changed: the batch has no failed calls, or too many for the admin."),
    log_text=lambda _options: "Retried the failed members.",
    form=ActionForm,
)


class JSONValueField(forms.CharField):
    """A value that is typed as JSON. Django's JSONField would turn "", [] and {} into null."""

    def clean(self, value: object) -> str:
        try:
            data = StrictDecoder().decode(super().clean(value) or "null")
            json.dumps(data, allow_nan=False)
            return encoded_value(data, Conversion())
        except ReturnValueRefused as error:
            raise forms.ValidationError(str(error.description)) from error
        except ValueError as error:
            text = gettext("This is not valid JSON: %(error)s") % {"error": error}
            raise forms.ValidationError(text) from error


class EventForm(forms.Form):
    name = forms.CharField(label=_("Name"), strip=False)
    value = JSONValueField(
        label=_("Value"),
        required=False,
        help_text=_("JSON. Leave empty to send null."),
        widget=forms.Textarea(attrs={"rows": 8, "class": "mqlite-body", "spellcheck": "false"}),
    )
    append = forms.BooleanField(
        label=_("Append"),
        required=False,
        help_text=_("Keep the event for flow.receive() even if it is not the first of its name."),
    )


class ResumeForm(forms.Form):
    """The outcome of work in doubt. Only the work that the page has shown can be chosen."""

    doubts = forms.TypedMultipleChoiceField(label=_("In doubt"), widget=forms.SelectMultiple)
    outcome = forms.ChoiceField(
        label=_("Outcome"),
        choices=[
            ("", "---------"),
            ("done", _("Done: it has had its effect, so go on")),
            ("failed", _("Failed: it has had no effect, so the workflow may compensate")),
            ("retry", _("Retry: run it again")),
        ],
    )
    value = JSONValueField(
        label=_("Value"),
        required=False,
        help_text=_("The return value of work that is done, as JSON. Leave empty for null."),
        widget=forms.Textarea(attrs={"rows": 4, "class": "mqlite-body", "spellcheck": "false"}),
    )

    def __init__(
        self, data: Any, doubts: Sequence[Doubt], run: ContentView, *, with_value: bool
    ) -> None:
        by_key = {_key_of(doubt, run): doubt for doubt in doubts}
        super().__init__(data, initial={"doubts": list(by_key) if len(doubts) == 1 else []})
        field = cast(forms.TypedMultipleChoiceField, self.fields["doubts"])
        field.choices = [(key, str(d._replace(step=run.name(d.step)))) for key, d in by_key.items()]
        field.coerce = by_key.__getitem__
        if not with_value:
            del self.fields["value"]

    def clean_value(self) -> str:
        value: str = self.cleaned_data["value"]
        if value != "null" and self.cleaned_data.get("outcome") in ("failed", "retry"):
            raise forms.ValidationError(gettext("Only work that is done has a value."))
        return value


def _key_of(doubt: Doubt, run: ContentView) -> str:
    text = json.dumps(doubt)
    digest = salted_hmac("django_mqlite.admin.doubt", text, algorithm="sha256")
    return text if run.may_name(doubt.step) else digest.hexdigest()


def may_send(model_admin: MessagePage, request: HttpRequest, run: Message | None = None) -> bool:
    """Return whether the user may send events, which wake a run and also put data into it."""
    return is_permitted(model_admin, request, ACTIVATE, run) and may_enqueue(model_admin, request)


def may_cancel(model_admin: MessagePage, request: HttpRequest, run: Message) -> bool:
    """Return whether the user may cancel the run, which resumes it if it has stopped."""
    actions = (CANCEL_RUN, RESUME) if run.state == State.DEAD_LETTERED else (CANCEL_RUN,)
    return all(is_permitted(model_admin, request, action, run) for action in actions)


def may_retry_members(model_admin: MessagePage, request: HttpRequest, batch: Message) -> bool:
    """Return whether the batch has ended, and the user may retry any of its members."""
    is_permitted_for_all = model_admin.may_view_every_row(request)
    has_ended = batch.state == State.COMPLETED
    return has_ended and is_permitted_for_all and is_permitted(model_admin, request, RETRY, batch)


def act(model_admin: MessagePage, request: HttpRequest, id: int, name: str) -> HttpResponse:
    """Answer one of the buttons."""
    if not model_admin.has_view_permission(request):
        raise PermissionDenied
    run = model_admin.get_object(request, str(id))
    if run is None:
        return model_admin.render_gone(request, id)
    if not is_run(run) or name not in ("cancel", "members", "resume", "send"):
        raise Http404
    if name == "members":
        if not may_retry_members(model_admin, request, run):
            raise PermissionDenied
        return act_on_message(model_admin, request, id, RETRY_MEMBERS)
    if name == "cancel":
        if not may_cancel(model_admin, request, run):
            raise PermissionDenied
        action = CANCEL_STOPPED_RUN if run.state == State.DEAD_LETTERED else CANCEL_RUN
        return act_on_message(model_admin, request, id, action)
    return (_resume_page if name == "resume" else _event_page)(model_admin, request, run)


def _resume_page(model_admin: MessagePage, request: HttpRequest, run: Message) -> HttpResponse:
    if not is_permitted(model_admin, request, RESUME, run):
        raise PermissionDenied
    back = HttpResponseRedirect(model_admin.page_or_list_url(request, run.pk))
    if not (doubts := doubts_of(run)[:MAX_LISTED]):
        text = gettext("Nothing was changed: no step of the run is in doubt.")
        model_admin.message_user(request, text, messages.ERROR)
        return back
    with_value = may_enqueue(model_admin, request)
    form = ResumeForm(request.POST or None, doubts, content_of(run), with_value=with_value)
    if form.is_valid():
        try:
            _resume(model_admin, request, run, **form.cleaned_data)
        except REFUSALS as error:
            form.add_error(None, with_code(str(error)))
        else:
            return back
    return model_admin.render(
        request,
        "form",
        form=form,
        title=gettext("Resume #%(id)d") % {"id": run.pk},
        note=_(
            "This work was interrupted. Check whether it has had its effect, for example with "
            "the provider. The run goes on when nothing is in doubt any more."
        ),
        button=_("Resume"),
        back=model_admin.url("change", run.pk),
    )


def _resume(
    model_admin: MessagePage,
    request: HttpRequest,
    run: Message,
    *,
    doubts: list[Doubt],
    outcome: Outcome,
    value: str = "null",
) -> None:
    using = Message.objects.database
    names = ", ".join(str(d._replace(step=if_fixed(d.step, TASK, run.subject))) for d in doubts)
    with write_transaction(using):
        if not store_outcome(using, run.pk, doubts, outcome, value):
            raise ValueError(gettext("Nothing was changed: this work is no longer in doubt."))
        log(request, [Message(pk=run.pk, queue=run.queue)], CHANGE, f"Resumed {names}: {outcome}.")
        resume_when_committed(run)
    model_admin.message_user(request, gettext("The outcome was stored."), messages.SUCCESS)


def _event_page(model_admin: MessagePage, request: HttpRequest, run: Message) -> HttpResponse:
    if not may_send(model_admin, request, run):
        raise PermissionDenied
    form = EventForm(request.POST or None, initial={"name": request.GET.get("name")})
    if form.is_valid():
        try:
            _send(model_admin, request, run, **form.cleaned_data)
        except REFUSALS as error:
            form.add_error(None, with_code(str(error)))
        else:
            return HttpResponseRedirect(model_admin.page_or_list_url(request, run.pk))
    return model_admin.render(
        request,
        "form",
        form=form,
        title=gettext("Send an event to #%(id)d") % {"id": run.pk},
        note=_("The event may arrive before the run waits for it."),
        button=_("Send"),
        back=model_admin.url("change", run.pk),
    )


def _send(
    model_admin: MessagePage,
    request: HttpRequest,
    run: Message,
    *,
    name: str,
    value: str,
    append: bool,
) -> None:
    using = Message.objects.database
    with write_transaction(using):
        if is_sent := store_event(using, run.pk, checked_name(name), value, append=append):
            entry = f"Sent the event {if_fixed(name, TASK, run.subject)!r}."
            log(request, [Message(pk=run.pk, queue=run.queue)], CHANGE, entry)
            resume_when_committed(run)
    text = (
        gettext("The event “%(name)s” was sent.")
        if is_sent
        else gettext("The event “%(name)s” was not sent: the run or this wait has ended.")
    )
    if is_sent and run.state == State.DEAD_LETTERED:
        text += " " + gettext("The run reads it when it is resumed.")
    level = messages.SUCCESS if is_sent else messages.ERROR
    model_admin.message_user(request, text % {"name": displayable(name)}, level)
