"""Actions on one message: the buttons on its page."""

from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.db import OperationalError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.text import get_text_list
from django.utils.translation import gettext

from ...models import Message
from ...operations.bulk import select
from ...transactions import write_transaction
from ..base import BaseAdmin, log, not_posted, nothing_changed
from ..formatting import displayable, with_code
from ..marks import state_word
from .action_feedback import (
    REFUSALS,
    confirmation,
    is_accepted,
    notes_of_stopping,
    options_form,
    report,
    require_target,
    warn_of_gone,
    warn_of_unserved,
)
from .action_forms import ActionForm
from .action_operations import Options
from .actions import MESSAGE_ACTIONS, REDRIVE, REOPEN, Action, is_permitted


def offered_actions(
    model_admin: BaseAdmin, request: HttpRequest, message: Message
) -> list[tuple[Action, str]]:
    """Return the actions that are possible on the message and permitted to the user, with URLs."""
    return [
        (action.worded(message), model_admin.url(action.name, message.pk))
        for action in MESSAGE_ACTIONS.values()
        if message.state in action.states
        and is_permitted(model_admin, request, action, message)
        and not action.refusal(message)
    ]


def act_on_message(
    model_admin: BaseAdmin, request: HttpRequest, id: int, action: Action
) -> HttpResponse:
    """Ask for confirmation if necessary, or run the action, and redirect."""
    if not is_permitted(model_admin, request, action):
        raise PermissionDenied
    if request.method != "POST":
        return not_posted(request, model_admin.page_or_list_url(request, id))
    message = model_admin.get_object(request, str(id))
    if message is not None and not is_permitted(model_admin, request, action, message):
        raise PermissionDenied
    action = action.worded(message)
    if message is None:
        warn_of_gone(model_admin, request, id)
    elif message.state not in action.states:
        text = gettext("“%(action)s” is not possible: #%(id)d is %(state)s, not %(expected)s.") % {
            "action": action.label,
            "id": id,
            "state": state_word(message.state, message),
            "expected": get_text_list([state_word(state, message) for state in action.states]),
        }
        model_admin.message_user(request, text, messages.ERROR)
    elif refusal := action.refusal(message):
        model_admin.message_user(request, with_code(refusal), messages.ERROR)
    elif page := _confirm_or_run(model_admin, request, message, action):
        return page
    return HttpResponseRedirect(model_admin.page_or_list_url(request, id))


def _confirm_or_run(
    model_admin: BaseAdmin, request: HttpRequest, message: Message, action: Action
) -> HttpResponse | None:
    """Run the action, or return its confirmation, which keeps what was typed after an error."""
    form, id = _form(model_admin, request, message, action), message.pk
    if form is None or is_accepted(form, action, [id]):
        options = form.cleaned_data if form else {}
        if (error := _run_on_message(model_admin, request, message, action, options)) is None:
            return None
        if form is None or not form.fields:
            model_admin.message_user(request, nothing_changed(error), messages.ERROR)
            return None
        form.add_error(None, nothing_changed(error))
    return confirmation(
        model_admin,
        request,
        action,
        question=action.question % {"count": 1},
        button=action.confirm,
        subject=displayable(message.subject or ""),
        place=str(message),
        notes=notes_of_stopping(action, [id]),
        hidden=[("lease", request.POST.get("lease", ""))],
        back=model_admin.page_or_list_url(request, id),
        form=form,
    )


def _form(
    model_admin: BaseAdmin, request: HttpRequest, message: Message, action: Action
) -> ActionForm | None:
    """Return the form of the confirmation, if the action needs one."""
    row = Message.objects.filter(pk=message.pk)
    return options_form(model_admin, request, row, action) if action.confirm_single else None


def _run_on_message(
    model_admin: BaseAdmin, request: HttpRequest, message: Message, action: Action, options: Options
) -> Exception | None:
    """Run the action and report its result, or return the error that has prevented it."""
    options = {**options, "lease": request.POST.get("lease", ""), "is_single": True}
    if into := options.get("into"):
        require_target(model_admin, request, into, [message])
    try:
        with write_transaction(Message.objects.database):
            row = Message.objects.filter(pk=message.pk)
            count = select(row, action.operation(options)).apply()
            if count:
                logged = Message(pk=message.pk, queue=message.queue)  # also for a dead letter
                log(request, [logged], action.log_flag, action.log_text(options))
    except (OperationalError, *REFUSALS) as error:
        return error
    done = action.done_single % {"message": message}
    report(model_admin, request, action, count, done, ids=[message.pk])
    if count and (into or action.name in (REDRIVE.name, REOPEN.name)):
        warn_of_unserved(model_admin, request, [into or message.queue])
    return None
