"""The page of a message: its rows, its links, and the answer for a message that is gone."""

import json
from typing import Any

from django.contrib import admin
from django.core.exceptions import PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse
from django.template.defaultfilters import filesizeformat
from django.utils.html import format_html
from django.utils.http import urlencode
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from .. import timing
from ..formatting import format_duration, format_time, state_label
from ..models import Message, Queue
from ..task_facts import NotATask, is_task, task_facts
from ..timing import epoch_ms
from ..types import State
from ..utils.error_text import stored_failures
from .actions import ACTIONS
from .formatting import (
    failed_deliveries,
    preformatted,
    printable,
    readable_json,
    time_with_age,
    with_links,
)
from .message_content import ContentView, content_of
from .message_forms import EDIT_PERMISSION, may_edit
from .model_admin import BaseAdmin
from .single_actions import offered_actions

TASK = (_("Task"), ("task_call", "task_status", "task_attempts"), "")
FACTS = "mqlite-facts"
"""The class of sections with short values, which are shown in two columns if there is space."""

SECTIONS = (
    (_("Failed deliveries"), ("shown_errors",), ""),
    (_("Content"), ("shown_body", "shown_properties", "shown_result", "content_type"), ""),
    (_("Message"), (
        "shown_queue", "shown_state", "subject", "shown_group", "priority", "message_id",
        "shown_unique_key", "shown_correlation_id", "reply_to",
    ), FACTS),
    (_("Delivery"), (
        "shown_enqueued_at", "shown_visible_at", "shown_expires_at", "deliveries", "interruptions",
        "uncounted_retries", "lease", "shown_progress",
    ), FACTS),
    (_("Outcome"), (
        "shown_finished_at", "dead_letter_reason", "shown_description", "shown_kept_until",
    ), FACTS),
)  # fmt: skip
"""The sections of the page with their rows and CSS class; a row without a value is not shown."""

ALWAYS_SHOWN = {"shown_body", "deliveries", *TASK[1]}
COLUMNS = {
    "shown_group": "group_id",
    "shown_description": "dead_letter_description",
    "lease": "lock_token",
}
"""The column of a row that is not called as its column with the prefix `shown_`."""


def _has_value(message: Message, field: str) -> bool:
    if field in ALWAYS_SHOWN:
        return True
    value = getattr(message, COLUMNS.get(field, field.removeprefix("shown_")))
    return value is not None if field == "shown_result" else bool(value)


def _time_row(name: str) -> Any:
    @admin.display(description=Message._meta.get_field(name).verbose_name)  # type: ignore[union-attr]
    def shown_time(self: Any, message: Message) -> str:
        return time_with_age(getattr(message, name))

    return shown_time


class MessagePage(BaseAdmin):
    """The page of one message; shows every field that has a value, except the lock token."""

    change_form_template = "admin/django_mqlite/message.html"
    readonly_fields = [field for _name, fields, _class in (*SECTIONS, TASK) for field in fields]

    def content_view(self, request: HttpRequest, obj: Message) -> ContentView:
        """Return what the user may see of the message's content."""
        return ContentView(obj, permitted=self.has_view_body_permission(request, obj))

    def has_view_body_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return self.holds(request, "view_body")

    # A subclass restricts the actions on rows with has_change_permission(request, obj) and
    # has_delete_permission(request, obj). Neither opens Django's own forms.

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Return whether the user may run an action that changes messages, or this message."""
        return self._may_act(request, obj, is_deletion=False)

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Return whether the user may run an action that deletes messages, or this message."""
        return self._may_act(request, obj, is_deletion=True)

    def _may_act(self, request: HttpRequest, obj: Any, *, is_deletion: bool) -> bool:
        permissions = {
            action.permission for action in ACTIONS.values() if action.is_deletion == is_deletion
        }
        if not is_deletion:
            permissions.add(EDIT_PERMISSION)
        return self.has_view_permission(request, obj) and any(
            self.holds(request, permission) for permission in permissions
        )

    def has_view_or_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Require the view permission; a change permission alone shows no message."""
        return self.has_view_permission(request, obj)

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Return the permission to view only: the site's index links to no form."""
        no_form = dict.fromkeys(("add", "change", "delete"), False)
        return {**no_form, "view": self.has_view_permission(request)}

    def delete_view(self, request: HttpRequest, *args: Any, **options: Any) -> HttpResponse:
        """Refuse to delete a message with Django's page: only the actions delete messages."""
        raise PermissionDenied

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        """Return the message, or None if there is none or the user may not view it."""
        message = getattr(request, "mqlite_message", None)  # read by change_view()
        if message is None:
            message = super().get_object(request, object_id, from_field)
        if message is None or (
            self.has_view_permission(request) and not self.has_view_permission(request, message)
        ):
            return None
        message.content_view = self.content_view(request, message)
        return message

    def get_fieldsets(self, request: HttpRequest, obj: Message | None = None) -> Any:
        """Return the sections with the rows that have a value."""
        first, *others = SECTIONS
        is_readable_task = obj is not None and _is_readable_task(obj)
        sections = [first, TASK, *others] if is_readable_task else [first, *others]
        fieldsets = []
        for name, fields, css_class in sections:
            shown = [field for field in fields if obj is None or _has_value(obj, field)]
            if shown:
                fieldsets.append((name, {"fields": shown, "classes": [css_class]}))
        return fieldsets

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show the message, or what became of it if it is gone."""
        if request.method == "POST":
            raise PermissionDenied
        number = sequence_number(object_id)
        if number is not None and self.has_view_permission(request):
            message = self.get_object(request, object_id)
            if message is None:
                return self.render_gone(request, number)
            request.mqlite_message = message  # type: ignore[attr-defined]
        title = gettext("View %(kind)s") % {"kind": self.opts.verbose_name}
        extra_context = {"title": title, **(extra_context or {})}
        return super().change_view(request, object_id, form_url, extra_context)

    def render_gone(self, request: HttpRequest, number: int) -> HttpResponse:
        """Return the page that explains why the list does not have a message of this number."""
        return self.render(
            request,
            "gone",
            title=gettext("Message #%(id)d") % {"id": number},
            number=number,
            text=self.absence_of(request, number),
            status=404,
        )

    def may_view_every_row(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request) and not self.hides_rows(request)

    def absence_of(self, request: HttpRequest, number: int) -> str:
        """Return what became of a message that is not in the list, as a clause.

        A user who may not view every row gets one answer for every number, which does not reveal
        whether a message has it.
        """
        if not self.may_view_every_row(request):
            return gettext("is not among the messages that you may view")
        return Message.objects.explain(number, quote_errors=False).text

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **options: Any
    ) -> HttpResponse:
        message = options["obj"]
        explanation = Message.objects.explain(
            message.pk, quote_errors=self._may_quote_errors(request, message)
        )
        named = [explanation.facts.get(fact) for fact in ("head", "longest")]
        context["explanation"] = with_links(
            explanation.text, list(filter(None, named)), lambda id: self.url("change", id)
        )
        context["actions"] = offered_actions(self, request, message)
        if may_edit(self, request, message):
            context["edit_url"] = self.url("edit", message.pk)
        response: Any = super().render_change_form(request, context, *args, **options)
        response.context_data |= {"has_change_permission": False, "has_delete_permission": False}
        return response  # type: ignore[no-any-return]

    def _may_quote_errors(self, request: HttpRequest, message: Message) -> bool:
        """Return whether the user may see the errors of the message and of the one it waits for."""
        if not (content_of(message).is_unmasked and message.blocked):
            return content_of(message).is_unmasked
        ids = Message.objects.heads_of([message.pk]).values()
        head = self.get_queryset(request).filter(pk__in=ids).only("queue").first()
        return (
            head is not None
            and self.has_view_permission(request, head)
            and self.has_view_body_permission(request, head)
        )

    def body(self, request: HttpRequest, id: int) -> HttpResponse:
        """Download the body as a file that browsers do not render, masked as on the page."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        message = self.get_object(request, str(id))
        if message is None:
            raise Http404
        if not self.has_view_body_permission(request, message):
            raise PermissionDenied
        return HttpResponse(
            _downloaded(message),
            content_type="application/octet-stream",
            headers={
                "Content-Disposition": f'attachment; filename="message-{id}"',
                "X-Content-Type-Options": "nosniff",
            },
        )

    # Rows

    def linked(self, text: str | None, **filters: str) -> str:
        """Return the text as a link to the list of messages with these filters."""
        url = f"{self.url('changelist')}?{urlencode(filters)}"
        return format_html('<a href="{}">{}</a>', url, printable(text or ""))

    @admin.display(description=_("queue"))
    def shown_queue(self, message: Message) -> str:
        return self.linked(message.queue, queue=message.queue)

    @admin.display(description=_("state"))
    def shown_state(self, message: Message) -> str:
        return state_label(message.state)

    @admin.display(description=_("group id"))
    def shown_group(self, message: Message) -> str:
        return self.linked(message.group_id, queue=message.queue, group=message.group_id or "")

    @admin.display(description=_("unique key"))
    def shown_unique_key(self, message: Message) -> str:
        """Return the unique key; that of a task is made of its arguments."""
        is_hidden = is_task(message) and not content_of(message).is_unmasked
        return gettext("hidden") if is_hidden else printable(message.unique_key or "")

    @admin.display(description=_("correlation id"))
    def shown_correlation_id(self, message: Message) -> str:
        return self.linked(message.correlation_id, q=message.correlation_id or "")

    @admin.display(description=_("body"))
    def shown_body(self, message: Message) -> str:
        text = content_of(message).body()
        if text is None:
            return gettext("Hidden: you do not have the permission “view_body”.")
        return format_html(
            '<div>{}<p><a href="{}" download>{}</a></p></div>',
            preformatted(text),
            self.url("body", message.pk),
            gettext("Download the body (%(size)s)") % {"size": filesizeformat(len(message.body))},
        )

    @admin.display(description=_("properties"))
    def shown_properties(self, message: Message) -> str:
        return preformatted(content_of(message).properties())

    @admin.display(description=_("result"))
    def shown_result(self, message: Message) -> str:
        text = content_of(message).result()
        return gettext("hidden") if text is None else preformatted(text)

    shown_enqueued_at = _time_row("enqueued_at")
    shown_visible_at = _time_row("visible_at")
    shown_expires_at = _time_row("expires_at")
    shown_finished_at = _time_row("finished_at")
    shown_kept_until = _time_row("kept_until")

    @admin.display(description=_("dead-letter description"))
    def shown_description(self, message: Message) -> str:
        text = content_of(message).error(message.dead_letter_description or "")
        return gettext("hidden") if text is None else printable(text)

    @admin.display(description=_("deliveries"))
    def deliveries(self, message: Message) -> str:
        """Return the delivery count and its limit, the message's own or its queue's."""
        limit = message.max_delivery_count or (
            Queue.objects.filter(name=message.queue)
            .values_list("max_delivery_count", flat=True)
            .first()
        )
        return gettext("%(count)s of %(limit)s") % {"count": message.delivery_count, "limit": limit}

    @admin.display(description=_("lease"))
    def lease(self, message: Message) -> str:
        now = timing.now_ms()
        until = epoch_ms(message.locked_until) if message.locked_until else now
        since = epoch_ms(message.locked_at) if message.locked_at else now
        facts = {"until": format_time(until, now=now), "held": format_duration(now - since)}
        text = (
            gettext("until %(until)s, held for %(held)s")
            if until > now
            else gettext("expired at %(until)s, waiting for the reaper")
        )
        return format_html("{}, {}", self.linked_worker(message), text % facts)

    def linked_worker(self, message: Message) -> str:
        """Return the worker as a link to the messages that it has under a lease."""
        if not message.locked_by:
            return gettext("unnamed worker")
        return self.linked(message.locked_by, state=State.LOCKED, worker=message.locked_by)

    @admin.display(description=_("progress"))
    def shown_progress(self, message: Message) -> str | None:
        text = content_of(message).progress()
        return printable(text) if text else None

    @admin.display(description=_("failed deliveries"))
    def shown_errors(self, message: Message) -> str:
        return failed_deliveries(stored_failures(message.errors), content_of(message).error)

    @admin.display(description=_("call"))
    def task_call(self, message: Message) -> str:
        """Return the task's path and its arguments, one per line."""
        return preformatted(f"{message.subject or ''}({_arguments(content_of(message).body())})")

    @admin.display(description=_("status"))
    def task_status(self, message: Message) -> str:
        return str(task_facts(message).status)

    @admin.display(description=_("attempts"))
    def task_attempts(self, message: Message) -> str:
        """Return the number of attempts and their workers."""
        workers = task_facts(message).worker_ids
        return printable(f"{len(workers)}: {', '.join(workers)}" if workers else "0")


def sequence_number(object_id: str) -> int | None:
    """Return the number that the text of a URL or of a search is, or None."""
    digits = object_id.removeprefix("-")
    return int(object_id) if digits.isascii() and digits.isdecimal() and len(digits) < 40 else None


def _downloaded(message: Message) -> bytes:
    """Return the bytes of the body, or the text of a masked one."""
    content = content_of(message)
    if content.is_unmasked:
        return bytes(message.body)
    return (content.body() or "").encode(errors="backslashreplace")


def _arguments(shown_body: str | None) -> str:
    """Return the arguments of a task from its body as it is shown, so that the masks apply."""
    try:
        call = json.loads(shown_body or "")
        arguments = [readable_json(value) for value in call["args"]]
        arguments += [f"{name} = {readable_json(value)}" for name, value in call["kwargs"].items()]
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError):
        return "…"
    return "".join(f"\n    {argument}," for argument in arguments) + ("\n" if arguments else "")


def _is_readable_task(message: Message) -> bool:
    """Return True for a message whose content is a valid task."""
    try:
        return is_task(message) and task_facts(message) is not None
    except NotATask:
        return False
