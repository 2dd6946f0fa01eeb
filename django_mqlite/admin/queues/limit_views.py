"""Pause and resume a queue, a key or a group, and change the own limits of a key.

Everyone who may view the queue can read the admin log, so it has neither a key or group nor the
reason for pausing one.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from django.contrib import messages
from django.contrib.admin.models import CHANGE
from django.contrib.admin.utils import unquote
from django.core.exceptions import BadRequest, ImproperlyConfigured, PermissionDenied
from django.db import OperationalError
from django.forms import BaseForm
from django.http import (
    Http404,
    HttpRequest,
    HttpResponse,
    HttpResponseRedirect,
)
from django.utils.translation import gettext

from ...conf import get_settings
from ...exceptions import MqliteError
from ...limits import KeyLimits
from ...models import Message, Queue
from ...monitoring.inspection.privacy import masks_any_in
from ...queue.limits.pauses import pauses_of
from ...tenants.names import naming_all_tenants
from ...timing import iso
from ...transactions import write_transaction
from ..base import BaseAdmin, log, not_posted, nothing_changed
from .key_names import KeyNames
from .limit_forms import KeyLimitsForm, PauseForm
from .limit_tables import MAX_PAUSES, own_limits_text, reference_of

REFUSALS = (OperationalError, MqliteError, ImproperlyConfigured, ValueError)


class Result(NamedTuple):
    """The text for the user, and the entry of the log; "" if nothing has changed."""

    text: str
    entry: str = ""


class LimitViews(BaseAdmin):
    """The views of QueueAdmin that hold work back or release it."""

    def answer(self, request: HttpRequest, view: Callable[[], HttpResponse]) -> HttpResponse:
        """Work with the keys of all tenants, even if a middleware makes the operator one."""
        with naming_all_tenants():
            return super().answer(request, view)

    def has_pause_permission(self, request: HttpRequest, obj: Queue | None = None) -> bool:
        """Return whether the user may pause and resume queues, or this queue and its keys."""
        return self.has_view_permission(request, obj) and self.may(request, "pause_queue")

    def has_key_limits_permission(self, request: HttpRequest, obj: Queue) -> bool:
        """Return whether the user may change the own limits of the queue's keys.

        They survive `migrate`, so a queue of the settings allows it although its form does not.
        """
        changed = None if obj.name in get_settings().queues else obj
        return self.has_view_permission(request, obj) and self.has_change_permission(
            request, changed
        )

    def may_view_keys(self, request: HttpRequest, queue: Queue) -> bool:
        """Return whether the user may see every message as it is stored, and so every key."""
        other = self.admin_of(Message)
        if other is None or masks_any_in(Message.objects.database, queue.name):
            return False
        return bool(other.may_view_every_row(request) and other.has_view_body_permission(request))

    def pause_view(self, request: HttpRequest, object_id: str) -> HttpResponse:
        """Show the form of a pause, or start it."""
        queue = self._permitted(request, object_id, self.has_pause_permission)
        form = PauseForm(request.POST or None, request.GET.dict())
        page = {
            "title": gettext("Pause work in queue %(name)s") % {"name": queue.name},
            "note": gettext("Running work finishes. Waiting and new work is kept in its order."),
            "button": gettext("Pause"),
        }
        return self._form_page(request, queue, form, partial(_pause, queue, form), **page)

    def resume_view(self, request: HttpRequest, object_id: str) -> HttpResponse:
        """End the pauses of the scope that a button of the queue's page refers to."""
        queue = self._permitted(request, object_id, self.has_pause_permission)
        if request.method != "POST":
            return not_posted(request, self.url("change", queue.name))
        names = KeyNames(are_shown=self.may_view_keys(request, queue))
        resume = partial(_resume, queue, request.POST.get("reference"), names)
        try:
            self._apply(request, queue, resume)
        except REFUSALS as error:
            self.message_user(request, nothing_changed(error), messages.ERROR)
        return HttpResponseRedirect(self.url("change", queue.name))

    def key_limits_view(self, request: HttpRequest, object_id: str) -> HttpResponse:
        """Show the form of a key's own limits, or save it."""
        queue = self._permitted(request, object_id, self.has_key_limits_permission)
        key, defaults = request.GET.get("key", ""), Queue.objects.limits(queue.name).keys
        try:
            own = Queue.objects.key_state(queue.name, key).own if key else KeyLimits()
        except ValueError as error:
            raise BadRequest("invalid key") from error
        form = KeyLimitsForm(
            request.POST or None, key=key, own=own, defaults=defaults or KeyLimits()
        )
        page = {
            "title": gettext("Limits of a key in queue %(name)s") % {"name": queue.name},
            "note": gettext("They apply at once, and never lift the limits of the whole queue."),
            "button": gettext("Save"),
        }
        return self._form_page(request, queue, form, partial(_limit, queue, form), **page)

    def _permitted(
        self, request: HttpRequest, object_id: str, permits: Callable[[HttpRequest, Queue], bool]
    ) -> Queue:
        if not self.has_view_permission(request):
            raise PermissionDenied
        queue: Queue | None = self.get_object(request, unquote(object_id))
        if queue is None or not self.has_view_permission(request, queue):
            raise Http404
        if not permits(request, queue):
            raise PermissionDenied
        return queue

    def _form_page(
        self,
        request: HttpRequest,
        queue: Queue,
        form: BaseForm,
        change: Callable[[], Result],
        **page: Any,
    ) -> HttpResponse:
        back = self.url("change", queue.name)
        if form.is_valid():
            try:
                self._apply(request, queue, change)
            except REFUSALS as error:
                form.add_error(None, nothing_changed(error))
            else:
                return HttpResponseRedirect(back)
        return self.render(request, "form", form=form, back=back, **page)

    def _apply(self, request: HttpRequest, queue: Queue, change: Callable[[], Result]) -> None:
        with write_transaction(Queue.objects.database):
            text, entry = change()
            if entry:
                log(request, [queue], CHANGE, entry)
        self.message_user(request, text, messages.SUCCESS if entry else messages.WARNING)


def _logged_scope(key: str | None, group: str | None) -> str:
    return " a limit key" if key else " a group" if group else ""


def _pause(queue: Queue, form: PauseForm) -> Result:
    (key, group), values = form.names_of_scope, form.cleaned_data
    words = {"scope": form.names.scope(key, group)}
    if not queue.pause(key=key, group=group, until=values["until"], reason=values["reason"]):
        return Result(gettext("Already paused: %(scope)s.") % words)
    pauses = pauses_of(Queue.objects.database, queue.name, key=key, group=group)
    end = f" until {iso(pauses[0].until)}" if pauses and pauses[0].until else ""
    reason = f" Reason: {values['reason']}" if values["reason"] and not (key or group) else ""
    entry = f"Paused{_logged_scope(key, group)}{end}.{reason}"
    return Result(gettext("Paused: %(scope)s.") % words, entry)


def _resume(queue: Queue, reference: str | None, names: KeyNames) -> Result:
    pauses = queue.pauses(limit=MAX_PAUSES + 1)
    pause = next((pause for pause in pauses if reference_of(pause) == reference), None)
    if pause is None or not queue.resume(key=pause.key, group=pause.group):
        return Result(gettext("This pause has already ended."))
    text = gettext("Resumed: %(scope)s.") % {"scope": names.scope(pause.key, pause.group)}
    if pause.scope and queue.paused:
        text += " " + gettext("The whole queue is still paused.")
    return Result(text, f"Resumed{_logged_scope(pause.key, pause.group)}.")


def _limit(queue: Queue, form: KeyLimitsForm) -> Result:
    key = form.cleaned_data["name"]
    old = Queue.objects.key_state(queue.name, key).own
    own = Queue.objects.configure_key(queue.name, key, **form.options).own
    words = {"key": form.names.shown(key), "limits": own_limits_text(own)}
    text = (
        gettext("Key %(key)s has its own limits: %(limits)s.")
        if words["limits"]
        else gettext("Key %(key)s has the default limits.")
    )
    changes = "; ".join(f"{name}: {value or 'default'}" for name, value in form.options.items())
    return Result(text % words, f"Changed the limits of a key ({changes})." if own != old else "")
