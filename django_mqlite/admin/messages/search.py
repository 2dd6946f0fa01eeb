"""The search in a list of messages: for a task by a short name, and for mail by an address."""

from typing import NamedTuple

from django.contrib.admin.views.main import PAGE_VAR, SEARCH_VAR, ChangeList
from django.http import HttpRequest

from ...message.mail import MAIL, MAIL_SUBJECT, has_address
from ...models import Message
from ...queue.support.task_names import (
    IS_TASK,
    NamedTasks,
    is_whole_name,
    searched_tasks,
    tasks_named,
)
from ..formatting import displayable
from .content import content_of
from .page import MessagePage


class TaskChoice(NamedTuple):
    """A task, and the query string of the list that is filtered by it."""

    path: str
    query: str


def searched_tasks_of(request: HttpRequest) -> NamedTasks:
    """Return the tasks that the request's search finds."""
    if not hasattr(request, "mqlite_tasks"):
        text = request.GET.get(SEARCH_VAR, "").strip()
        vars(request)["mqlite_tasks"] = searched_tasks(Message.objects.connection, text)
    tasks: NamedTasks = vars(request)["mqlite_tasks"]
    return tasks


def needs_task_filter(request: HttpRequest) -> bool:
    """Return whether an action on all matches could affect a task that was not searched for.

    A search also finds tasks of other modules and longer paths, perhaps only on a later page.
    """
    return bool(searched_tasks_of(request).paths) and not request.GET.get("task")


def task_choices(
    model_admin: MessagePage, request: HttpRequest, changelist: ChangeList
) -> list[TaskChoice]:
    """Return the tasks with the short name in the filter, or else those that the search finds.

    Tasks are left out if all their messages are hidden from the user.
    """
    name, removed = request.GET.get("task", ""), {PAGE_VAR: None}
    if name.isidentifier() and not is_whole_name(Message.objects.connection, name):
        paths = tasks_named(Message.objects.connection, name)
    elif needs_task_filter(request):
        paths, removed[SEARCH_VAR] = list(searched_tasks_of(request).paths), None
    else:
        return []
    return [
        TaskChoice(displayable(path), changelist.get_query_string({"task": path, **removed}))
        for path in paths
        if path != name and _is_visible(model_admin, request, path)
    ]


def _is_visible(model_admin: MessagePage, request: HttpRequest, path: str) -> bool:
    if not model_admin.hides_rows(request):
        return True
    messages = model_admin.get_queryset(request).filter(IS_TASK, subject=path)
    return model_admin.viewable(request, messages).exists()


def searched_address(request: HttpRequest) -> str | None:
    """Return the request's search if it may be an address, and if any mail is stored."""
    if not hasattr(request, "mqlite_address"):
        text = request.GET.get(SEARCH_VAR, "").strip()
        mail = Message.objects.filter(subject=MAIL_SUBJECT, content_type=MAIL)
        vars(request)["mqlite_address"] = text if "@" in text and mail.exists() else None
    address: str | None = vars(request)["mqlite_address"]
    return address


def is_visible_match(message: Message, address: str) -> bool:
    """Return False for a mail that was found by a recipient whom the user may not see."""
    return (
        message.content_type != MAIL
        or address in (message.message_id, message.correlation_id)
        or has_address(content_of(message).recipients(), address)
    )
