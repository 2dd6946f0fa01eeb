"""The page of a message: its permissions, its download, and the answer for one that is gone."""

from abc import ABC, abstractmethod
from collections.abc import Generator
from contextlib import closing
from itertools import islice
from typing import Any

from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import flatten_fieldsets
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.module_loading import import_string
from django.utils.translation import gettext

from ...extensions.app_hooks import workflow_hooks
from ...message.mail import MAIL
from ...message.task_properties import has_workflow_role
from ...models import DeadLetter, Message
from ...monitoring.inspection.explain.message import moved_from
from ...monitoring.inspection.find import heads_of
from ...monitoring.inspection.plain_states import (
    attach_batches,
    attach_filling,
    attach_stopping,
    attach_waits,
)
from ...monitoring.inspection.shown_calls import is_call
from ...monitoring.inspection.task_warnings import stack_of
from ...operations.causes import DISCARDED
from ...timing import moment
from ...types import UNFINISHED, Explanation, State
from ...utils.formatting import TASK_TYPES, is_retrying
from ...utils.json_walk import walk
from ...utils.task_terms import name_for_task
from ..formatting import clock_time, displayable, preformatted, time_with_age, with_code, with_links
from ..marks import state_mark
from ..words import has_task_words
from .actions import ACTIONS
from .attempts import attempts_context, emphasized
from .content import ContentView, content_of, shown_name_of
from .forms import EDIT_PERMISSION, edit_label, may_edit
from .mail_labels import linked_label
from .rows import MessageRows, max_attempts
from .single_actions import offered_actions
from .summary import call_of, phrase_of, position_of, reason_of

MAX_VIEWABLE = 10_000
"""The most messages of one action if has_view_permission() has to be called for each."""


def _in_pages(messages: QuerySet[Message]) -> Generator[Message]:
    """Yield the messages by id. A query in a loop over one iterator() would read all of them."""
    page = messages = messages.order_by("pk")
    while True:
        count = 0
        for message in page[:MAX_VIEWABLE].iterator():
            count += 1
            yield message
        if count < MAX_VIEWABLE:
            return
        page = messages.filter(pk__gt=message.pk)


class MessagePage(MessageRows):
    """The page of one message, with its explanation and its buttons."""

    change_form_template = "admin/django_mqlite/message.html"

    def content_view(self, request: HttpRequest, obj: Message) -> ContentView:
        """Return what the user may see of the message's content."""
        return ContentView(obj, permitted=self.has_view_body_permission(request, obj))

    def viewable(self, request: HttpRequest, messages: QuerySet[Message]) -> QuerySet[Message]:
        """Leave out the messages that the project's has_view_permission() hides."""
        if not self.checks_each_row:
            return messages
        with closing(_in_pages(messages.defer("body", "errors", "log", "result"))) as rows:
            ids = (row.pk for row in rows if self.has_view_permission(request, row))
            return messages.filter(pk__in=list(islice(ids, MAX_VIEWABLE)))

    def has_view_body_permission(self, request: HttpRequest, obj: Message | None = None) -> bool:
        return self.may(request, "view_body")

    # A subclass restricts the actions on rows with has_change_permission(request, obj) and
    # has_delete_permission(request, obj). Neither opens Django's own forms.

    def has_change_permission(self, request: HttpRequest, obj: Message | None = None) -> bool:
        """Return whether the user may run an action that changes messages, or this message."""
        return self._may_act(request, obj, is_deletion=False)

    def has_delete_permission(self, request: HttpRequest, obj: Message | None = None) -> bool:
        """Return whether the user may run an action that deletes messages, or this message."""
        return self._may_act(request, obj, is_deletion=True)

    def _may_act(self, request: HttpRequest, obj: Message | None, *, is_deletion: bool) -> bool:
        permissions = {
            action.permission for action in ACTIONS.values() if action.is_deletion == is_deletion
        }
        if not is_deletion:
            permissions.add(EDIT_PERMISSION)
        return self.has_view_permission(request, obj) and any(
            self.may(request, permission) for permission in permissions
        )

    def has_view_or_change_permission(
        self, request: HttpRequest, obj: Message | None = None
    ) -> bool:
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
        context = self.frame() | {"title": f"#{number}", "subtitle": None} | (extra_context or {})
        return super().change_view(request, object_id, form_url, context)

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the history. That of a message that is gone is on the page that explains this."""
        number = sequence_number(object_id)
        may_ask = number is not None and self.has_view_permission(request)
        if may_ask and self.get_object(request, object_id) is None:
            return self.render_gone(request, int(object_id))
        return super().history_view(request, object_id, extra_context)

    def render_gone(self, request: HttpRequest, number: int) -> HttpResponse:
        """Return the page that explains why the list does not have a message of this number."""
        is_known = self._explained(request, number) is not None
        return self.render(
            request,
            "gone",
            title=f"#{number}",
            text=self.absence_of(request, number),
            entries=self._log_of(number) if is_known else (),
            status=404,
        )

    def absence_of(self, request: HttpRequest, number: int) -> str:
        """Return what became of a message that is not in the list, as a clause."""
        if (explanation := self._explained(request, number)) is None:
            return gettext("is not among the rows that you may view")
        copies = [explanation.facts["copy"]] if "copy" in explanation.facts else []
        return with_links(with_code(explanation.text), copies, self._page_url)

    def _explained(self, request: HttpRequest, number: int) -> Explanation | None:
        """Explain a missing message, unless that would reveal whether a hidden one has its id."""
        explanation = Message.objects.explain(number, quote_errors=False)
        if self.may_view_every_row(request):
            return explanation
        other = "copy" in explanation.facts and self.admin_of(Message)
        is_visible = other and other.get_object(request, str(explanation.facts["copy"]))
        return explanation if is_visible else None

    def _page_url(self, id: int) -> str:
        """Return the URL of a message in any state."""
        other = self.admin_of(Message)
        return (other if isinstance(other, MessagePage) else self).url("change", id)

    def _log_of(self, id: int) -> list[tuple[str, str, str]]:
        """Return the time, the user and the text of the last entries in a message's history."""
        kind = ContentType.objects.get_for_model(Message)
        entries = LogEntry.objects.filter(content_type=kind, object_id=str(id))
        return [
            (clock_time(entry.action_time), entry.user.get_username(), entry.get_change_message())
            for entry in entries.select_related("user").order_by("-action_time")[:20]
        ]

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **options: Any
    ) -> HttpResponse:
        message = options["obj"]
        if "shown_body" not in flatten_fieldsets(self.get_fieldsets(request, message)):
            message.content_view = ContentView(message, permitted=False)  # a subclass hides it
        if has_workflow_role(message):
            attach_waits(Message.objects.database, [message], shown_name_of)
            attach_batches(Message.objects.database, [message])
        attach_stopping(Message.objects.database, [message])
        attach_filling(Message.objects.database, [message])
        context |= _summary(message) | attempts_context(message) | self._links(request, message)
        may_run = message.state in UNFINISHED or message.error_class == "TimeoutError"
        if may_run or message.stopping_call or has_workflow_role(message):
            context |= self._explanation(request, message)
        context["position"] = position_of(message)
        context["actions"] = offered_actions(self, request, message)
        if may_edit(self, request, message):
            context["links"] = [(edit_label(message) + "…", self.url("edit", message.pk))]
        if has_workflow_role(message) and (hooks := admin_hooks()):
            context |= hooks.panel(self, request, message)
        return super().render_change_form(request, context, *args, **options)

    def _links(self, request: HttpRequest, message: Message) -> dict[str, str]:
        """Return the links to the other messages of the queue, the task and the error."""
        links = {"queue": self.linked(message.queue, queue=message.queue)}
        links["mail_label"] = linked_label(self, message)
        if is_call(message):
            links["task"] = self.linked(message.subject, task=message.subject or "")
        links["edited_from"] = self._origin_of(message)
        letters = self.admin_of(DeadLetter)
        error = message.state == State.DEAD_LETTERED and message.error_class
        if error and isinstance(letters, MessageRows) and letters.has_view_permission(request):
            name = name_for_task(error) if has_task_words(message) else error
            text = gettext("All with %(error)s") % {"error": name}
            links["similar"] = letters.linked(text, error_class=name)
        return links

    def _origin_of(self, message: Message) -> str:
        """Return a link to the dead letter that the message has replaced, or ""."""
        properties = message.properties if isinstance(message.properties, dict) else {}
        if message.errors is not None and (
            old := moved_from(Message.objects.connection, message.pk)
        ):
            text = gettext("Retry of #%(id)d")
        elif (old := sequence_number(str(properties.get("redriven_from")))) is not None:
            text = gettext("Edited copy of #%(id)d")
        else:
            return ""
        return with_links(text % {"id": old}, [old], self._page_url)

    def _explanation(self, request: HttpRequest, message: Message) -> dict[str, Any]:
        quote_errors = self._may_quote_errors(request, message)
        explanation = Message.objects.explain(message.pk, quote_errors=quote_errors)
        has_ended = explanation.code in (State.COMPLETED, State.DEAD_LETTERED)
        if has_ended and not explanation.facts.keys() & {"warnings", "worker"}:
            return {}  # the head of the page says the same
        named = [explanation.facts.get(fact) for fact in ("head", "longest")]
        for fact in ("holders", "expired", "next"):
            named += explanation.facts.get(fact, ())
        ids, has_worker = (
            list(filter(None, named)),
            explanation.facts.get("worker_lives") is not None,
        )
        facts = [explanation.facts]
        if (head := explanation.facts.get("head")) and "`" in explanation.text:
            facts.append(Message.objects.explain(head).facts)  # the text quotes its error too
        text = with_code(explanation.text, [item for _, item in walk(list(map(dict, facts)))])
        return {
            "explanation": with_links(text, ids, lambda id: self.url("change", id)),
            "stack": has_worker and _stack_of(message),
        }

    def _may_quote_errors(self, request: HttpRequest, message: Message) -> bool:
        """Return whether the user may see the errors of the message and of the one it waits for."""
        if not (content_of(message).is_unmasked and message.blocked):
            return content_of(message).is_unmasked
        ids = heads_of(Message.objects.database, [message.pk]).values()
        head = (
            self.get_queryset(request).filter(pk__in=ids).defer("errors", "log", "result").first()
        )
        return (
            head is not None
            and self.has_view_permission(request, head)
            and self.content_view(request, head).is_unmasked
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


def _summary(message: Message) -> dict[str, Any]:
    """Return the head of the page, and the outcome of a finished message."""
    content = content_of(message)
    phrase = phrase_of(message, max_attempts(message) if is_retrying(message) else 0)
    context = {
        "call": call_of(message),
        "state": state_mark(message),
        "phrase": phrase,
        "enqueued": clock_time(message.enqueued_at),
        "is_plain": message.content_type not in TASK_TYPES,
    }
    if message.state == State.DEAD_LETTERED:
        context["phrase"] = format_html("{}, {}", phrase, reason_of(message))
        if description := message.dead_letter_description:
            text = displayable(content.error(description) or "")
            is_clause = text and message.dead_letter_reason == DISCARDED  # "while it was ready"
            context["description"] = f"{DISCARDED} {text}" if is_clause else text
    if message.result is not None:
        result = content.result()
        context["result"] = preformatted(gettext("hidden") if result is None else result)
    return context


def _stack_of(message: Message) -> dict[str, str]:
    """Return the stack of the running handler. It quotes code, so it is shown like a traceback."""
    stack = stack_of(Message.objects.database, message.locked_by, message.lease_fingerprint)
    if stack is None:
        return {"text": gettext("Workers record the stack every 15 s. Reload the page.")}
    if (text := content_of(message).stack(stack.text)) is None:
        return {"text": gettext("Hidden: you may not view arguments, results and errors.")}
    return {"text": emphasized(text), "time": time_with_age(moment(stack.sampled_at))}


def sequence_number(object_id: str) -> int | None:
    """Return the number that the text of a URL or of a search is, or None."""
    digits = object_id.removeprefix("-")
    return int(object_id) if digits.isascii() and digits.isdecimal() and len(digits) < 40 else None


def _downloaded(message: Message) -> bytes:
    """Return the bytes of the body, or the text of a masked one."""
    content = content_of(message)
    if content.is_unmasked and message.content_type != MAIL:
        return bytes(message.body)
    return (content.body() or "").encode(errors="backslashreplace")


class AdminHooks(ABC):
    """The additions of the workflows app to the page of a message with a WORKFLOW_ROLE."""

    @abstractmethod
    def panel(self, page: MessagePage, request: HttpRequest, message: Message) -> dict[str, Any]:
        """Return additional context for the page; its key `panel` names a template."""

    @abstractmethod
    def view(self, page: MessagePage, request: HttpRequest, id: int, name: str) -> HttpResponse:
        """Answer a request for `page.url("extension", id, label, name)`."""


def admin_hooks() -> AdminHooks | None:
    path = workflow_hooks().admin_hooks
    return import_string(path)() if path else None
