"""Forms with a body: redrive a dead letter with an edited one, and enqueue a message."""

import json
from collections.abc import Callable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any

from django import forms
from django.contrib import messages
from django.contrib.admin.models import ADDITION, CHANGE
from django.core.exceptions import PermissionDenied
from django.db import OperationalError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import translation
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...exceptions import MqliteError
from ...handlers.middleware import without_middleware
from ...message import CELERY, OPTIONS, TASK, is_json, is_text
from ...message.former_names import current_path
from ...message.opaque import is_opaque
from ...message.task_properties import POSITION
from ...message.typed_json import plain_value
from ...models import Message, Subscription
from ...monitoring.statistics.task_stats import defined_tasks
from ...operations import edits
from ...transactions import write_transaction
from ...types import State
from ..base import BaseAdmin, log
from ..call_checks import check_hints
from ..formatting import with_code
from ..words import has_task_words
from .action_feedback import warn_of_gone, warn_of_unserved
from .actions import REDRIVE
from .content import content_of
from .masking import CELERY_REPRS

EDIT_PERMISSION = "redrive_edited_message"

REFUSALS = (OperationalError, MqliteError, TypeError, ValueError)
"""The errors that an operation raises for values of the form; the user can correct them."""


class StrictDecoder(json.JSONDecoder):
    """A decoder that rejects JSON that Python cannot parse or cannot write."""

    def decode(self, text: str, *args: Any) -> Any:
        try:
            value = super().decode(text, *args)
            json.dumps(value, ensure_ascii=False).encode()
        except json.JSONDecodeError:
            raise
        except (ValueError, RecursionError) as error:  # such as a number of 5,000 digits
            raise json.JSONDecodeError(str(error), text, 0) from error
        return value


class PropertiesField(forms.JSONField):
    """The properties of a message."""

    def __init__(self, **options: Any) -> None:
        text = _('A JSON object whose values are texts, such as {"tenant": "acme"}.')
        super().__init__(decoder=StrictDecoder, help_text=text, **options)


class BodyForm(forms.Form):
    """A body that is typed as JSON or as text."""

    FORMATS = (("json", "JSON"), ("text", _("Text")))

    format = forms.ChoiceField(label=_("Format"), choices=FORMATS, widget=forms.RadioSelect)
    body = forms.CharField(
        label=_("Body"),
        required=False,
        strip=False,
        widget=forms.Textarea(attrs={"rows": 16, "class": "mqlite-body", "spellcheck": "false"}),
    )

    def clean(self) -> dict[str, Any]:
        """Add the `data` that the body means."""
        cleaned = super().clean() or {}
        # A browser sends the lines of a text with carriage returns.
        text = cleaned.get("body", "").replace("\r\n", "\n")
        if cleaned.get("format") == "text":
            return {**cleaned, "data": text}
        try:
            return {**cleaned, "data": json.loads(text)}
        except (ValueError, RecursionError) as error:
            text = gettext("This is not valid JSON: %(error)s") % {"error": error}
            self.add_error("body", text)
        return cleaned


class CallForm(BodyForm):
    """The arguments of a task, which are always JSON."""

    format = None  # type: ignore[assignment]


def initial_body(message: Message) -> dict[str, str] | None:
    """Return the initial values of a form to edit the body, or None if it is not text."""
    try:
        if is_json(message.content_type):
            data = message.data
            if message.content_type == CELERY:
                if is_opaque(data):
                    return None
                data = {"args": data["args"], "kwargs": data["kwargs"]}
            text = json.dumps(data, ensure_ascii=False, indent=2)
            return {"format": "json", "body": text}
        if is_text(message.content_type):
            return {"format": "text", "body": message.data}
    except LookupError, TypeError, ValueError, RecursionError:
        pass
    return None


def _edited(letter: Message, data: Any) -> Any:
    """Return the new data. Of a Celery task, only the arguments change: the rest names tasks."""
    call = plain_value(data) if letter.content_type == TASK else data
    types = {key: type(value) for key, value in call.items()} if isinstance(call, dict) else None
    if letter.content_type in (TASK, CELERY) and types != {"args": list, "kwargs": dict}:
        raise ValueError(gettext('Enter an object with the array "args" and the object "kwargs".'))
    if letter.content_type != CELERY:
        return data
    headers = dict(letter.data.get("headers", ())) | dict.fromkeys(CELERY_REPRS)
    return {**letter.data, **data, "headers": headers}


def may_edit(model_admin: BaseAdmin, request: HttpRequest, message: Message) -> bool:
    """Return whether the user may redrive this dead letter with an edited body.

    Whoever edits a body sees it, so it must neither be hidden nor masked.
    """
    return (
        message.state == State.DEAD_LETTERED
        and model_admin.has_view_permission(request, message)
        and model_admin.has_change_permission(request, message)
        and model_admin.may(request, EDIT_PERMISSION)
        and content_of(message).is_unmasked
        and initial_body(message) is not None
    )


def edit_label(letter: Message) -> str:
    return gettext("Edit and retry") if has_task_words(letter) else gettext("Edit and redrive")


def redrive_edited(model_admin: BaseAdmin, request: HttpRequest, id: int) -> HttpResponse:
    """Show the body of a dead letter in a form, or redrive the letter with the edited body."""
    if not (model_admin.has_view_permission(request) and model_admin.may(request, EDIT_PERMISSION)):
        raise PermissionDenied
    letter = model_admin.get_object(request, str(id))
    if letter is None or letter.state != State.DEAD_LETTERED:
        warn_of_gone(model_admin, request, id)
        return HttpResponseRedirect(model_admin.url("changelist"))
    if not may_edit(model_admin, request, letter):
        raise PermissionDenied
    form_class = CallForm if letter.content_type in (TASK, CELERY) else BodyForm
    form = form_class(request.POST or None, initial=initial_body(letter))
    if request.method == "POST" and form.is_valid():
        try:
            copy = _replace(model_admin, request, letter, form.cleaned_data["data"])
        except REFUSALS as error:
            form.add_error(None, with_code(str(error)))
        else:
            return _after_redrive(model_admin, request, letter, copy)
    notes = [_("The edited copy gets a new number and is enqueued last. The original is deleted.")]
    if isinstance(letter.properties, dict) and POSITION in letter.properties:
        notes.append(_("Its loop starts over, and repeats the items that it has finished."))
    return model_admin.render(
        request,
        "form",
        form=form,
        title=f"{edit_label(letter)} #{id}",
        note=" ".join(map(str, notes)),
        button=REDRIVE.worded(letter).confirm,
        back=model_admin.url("change", id),
    )


def _replace(
    model_admin: BaseAdmin, request: HttpRequest, letter: Message, data: Any
) -> Message | None:
    """Store the edited copy and log the edit for both ids; return None if the letter is gone."""
    edited = edits.edited_message(letter, _edited(letter, data))
    if letter.content_type in (TASK, CELERY):
        _check_hints(letter, plain_value(data))
    with write_transaction(using := Message.objects.database):
        if (copy := edits.replace_letter(using, letter, edited)) is not None:
            if other := model_admin.admin_of(Message):
                check_visible(other, request, [copy])
            done = "Retried" if has_task_words(letter) else "Redriven"
            original = Message(pk=letter.pk, queue=letter.queue)
            log(request, [original], CHANGE, f"{done} with an edited body as #{copy.pk}.")
            log(request, [copy], ADDITION, f"Enqueued as an edited copy of #{letter.pk}.")
    return copy


def _check_hints(letter: Message, call: Mapping[str, Any]) -> None:
    tasks, stored = defined_tasks(), plain_value(letter.data)
    if task := tasks.get(current_path(letter.subject or "", tasks)):
        check_hints(task, call, stored if isinstance(stored, dict) else {})


def _after_redrive(
    model_admin: BaseAdmin, request: HttpRequest, letter: Message, copy: Message | None
) -> HttpResponse:
    if copy is None:
        warn_of_gone(model_admin, request, letter.pk)
        return HttpResponseRedirect(model_admin.url("changelist"))
    text = gettext("#%(old)d was edited and enqueued again as %(message)s.")
    text %= {"old": letter.pk, "message": copy}
    model_admin.message_user(request, text, messages.SUCCESS)
    warn_of_unserved(model_admin, request, [copy.queue])
    return HttpResponseRedirect(model_admin.page_or_list_url(request, copy.pk))


OPTION_FIELDS: dict[type, Callable[..., forms.Field]] = {
    str: forms.CharField,
    int: forms.IntegerField,
    timedelta: forms.FloatField,
    Mapping: partial(PropertiesField, initial=dict),
}
FIRST_FIELDS = (
    "target", "format", "body", "subject", "group_id", "limit_key", "cost", "priority", "delay",
    "ttl", "properties",
)  # fmt: skip


class EnqueueForm(BodyForm):
    """A new message. A topic publishes it to its subscriptions."""

    target = forms.ChoiceField(label=_("Queue or topic"))

    def __init__(self, *args: Any, queues: list[str], topics: list[str], **options: Any) -> None:
        super().__init__(*args, **options)
        for name, option in OPTIONS.items():
            if option.label:
                label = translation.gettext_lazy(option.label)
                limits = {"min_value": 0} if name == "delay" else {}
                self.fields[name] = OPTION_FIELDS[option.kind](
                    label=label, required=False, **limits
                )
        self.order_fields(FIRST_FIELDS)
        choices = [
            (_("Queues"), [(f"queue:{name}", name) for name in queues]),
            (_("Topics"), [(f"topic:{name}", name) for name in topics]),
        ]
        target: Any = self.fields["target"]
        target.choices = [(label, names) for label, names in choices if names]

    @property
    def options(self) -> Mapping[str, Any]:
        """The options of enqueue() that were filled in."""
        values = {name: self.cleaned_data.get(name) for name in OPTIONS}
        return {name: value for name, value in values.items() if value not in (None, "", {})}


def enqueue(model_admin: BaseAdmin, request: HttpRequest) -> HttpResponse:
    """Show the form of a new message, or enqueue or publish it."""
    if not may_enqueue(model_admin, request):
        raise PermissionDenied
    initial = {"format": "json", "target": f"queue:{request.GET.get('queue', '')}"}
    queues = model_admin.queue_names(request)
    topics = _topics(model_admin, request, queues)
    form = EnqueueForm(request.POST or None, initial=initial, queues=queues, topics=topics)
    if request.method == "POST" and form.is_valid():
        try:
            stored = _enqueued(model_admin, request, form)
        except REFUSALS as error:
            form.add_error(None, with_code(str(error)))
        else:
            return _after_enqueue(model_admin, request, stored)
    return model_admin.render(
        request,
        "form",
        form=form,
        title=gettext("Enqueue a message"),
        note=_("The message is stored at once. A worker handles it when it is due."),
        button=_("Enqueue"),
        back=model_admin.url("changelist"),
    )


def _topics(model_admin: BaseAdmin, request: HttpRequest, queues: list[str]) -> list[str]:
    """Return the topics whose subscriptions and their queues are all visible to the user."""
    visible = {row.pk for row in model_admin.visible_rows(request, Subscription)} & set(queues)
    topics = dict(Subscription.objects.values_list("pk", "topic"))
    hidden = {topic for name, topic in topics.items() if name not in visible}
    return sorted(set(topics.values()) - hidden)


def may_enqueue(model_admin: BaseAdmin, request: HttpRequest) -> bool:
    return model_admin.has_view_permission(request) and model_admin.may(request, "enqueue_message")


def _enqueued(model_admin: BaseAdmin, request: HttpRequest, form: EnqueueForm) -> list[Message]:
    """Enqueue or publish the message, and log each new message.

    Raises ValueError and stores nothing if the user may not view one of the messages.
    """
    kind, _colon, name = form.cleaned_data["target"].partition(":")
    options, data = dict(form.options), form.cleaned_data["data"]
    manager = without_middleware(Message.objects)
    with write_transaction(manager.database):
        stored = (
            manager.publish(name, data, **options)
            if kind == "topic"
            else [manager.enqueue(name, data, **options)]
        )
        check_visible(model_admin, request, stored)
        log(request, [m for m in stored if not m.duplicate], ADDITION, "Enqueued.")
        log(request, [m for m in stored if m.replaced], CHANGE, "Replaced.")
    return stored


def check_visible(model_admin: BaseAdmin, request: HttpRequest, stored: list[Message]) -> None:
    """Raise ValueError if a message is hidden from the user, or replaces one that may have been."""
    if model_admin.hides_rows(request) and any(
        message.replaced or not model_admin.get_object(request, str(message.pk))
        for message in stored
    ):
        raise ValueError(gettext("You may not enqueue this work."))


def report_enqueued(model_admin: BaseAdmin, request: HttpRequest, message: Message) -> None:
    """Show whether the message is new, has replaced a debounced one, or was a duplicate."""
    text, level = gettext("Enqueued %(message)s."), messages.SUCCESS
    if message.replaced:
        text = gettext("Replaced %(message)s, which was not due yet.")
    elif message.duplicate:
        text = gettext("Not enqueued: the queue already has this work as %(message)s.")
        level = messages.WARNING
    model_admin.message_user(request, text % {"message": message}, level)


def _after_enqueue(
    model_admin: BaseAdmin, request: HttpRequest, stored: list[Message]
) -> HttpResponse:
    for message in stored[:20]:
        report_enqueued(model_admin, request, message)
    if not stored:
        text = gettext("Nothing was enqueued: the message matches no subscription of the topic.")
        model_admin.message_user(request, text, messages.WARNING)
    if len(stored) == 1:
        return HttpResponseRedirect(model_admin.page_or_list_url(request, stored[0].pk))
    return HttpResponseRedirect(model_admin.url("changelist"))
