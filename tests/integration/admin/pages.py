"""URLs and helpers for the tests of the admin."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from html import unescape
from typing import Any

from django.db import OperationalError, connection, transaction
from django.test import Client
from django.urls import reverse

from django_mqlite.admin.messages.bulk_progress import BulkProgress
from django_mqlite.libsql.connection import kind_of
from django_mqlite.models import Message
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.types import UNFINISHED, Completion
from django_mqlite.utils.engines import engine_of
from tests.support.operations import dead_letter, deferred, enqueue_and_claim


def completed(queue: Any = "jobs") -> Message:
    """Return a completed message whose result is kept for an hour."""
    message = enqueue_and_claim(queue)
    settle_message("default", message, Completion(result="7", retain_ms=3_600_000))
    return message


QUEUES = reverse("admin:django_mqlite_queue_changelist")
MESSAGES = reverse("admin:django_mqlite_message_changelist")
DEAD_LETTERS = reverse("admin:django_mqlite_deadletter_changelist")
LISTS = [QUEUES, MESSAGES, DEAD_LETTERS]
ACROSS = {"select_across": "1", "_selected_action": "0"}
MAKERS = {
    "active": lambda queue="jobs": Message.objects.enqueue(queue, 1),
    "scheduled": lambda queue="jobs": Message.objects.enqueue(queue, 1, delay=60),
    "locked": lambda queue="jobs": enqueue_and_claim(queue, 1),
    "deferred": lambda queue="jobs": deferred(queue),
    "completed": lambda queue="jobs": completed(queue),
    "dead_lettered": lambda queue="jobs": dead_letter(queue),
}
"""Functions that store a message of a state in a queue."""
STATE_OF_ACTION = {
    "redrive": "dead_lettered",
    "purge": "dead_lettered",
    "release": "locked",
    "run_now": "scheduled",
    "reschedule": "scheduled",
    "cancel": "scheduled",
    "activate": "deferred",
    "discard": "locked",
    "prune": "completed",
}
"""A state in which each action is possible."""


def is_possible(action: str, state: str) -> bool:
    """Return whether an action is possible in a state."""
    if action == "reschedule":
        return state in UNFINISHED and state != "locked"
    return state in UNFINISHED if action == "discard" else state == STATE_OF_ACTION[action]


def page_of(message: Any) -> str:
    return reverse(f"admin:django_mqlite_{message._meta.model_name}_change", args=[message.pk])


def action_of(message: Any, action: str, model: str = "message") -> str:
    """Return the URL of an action on a message's page."""
    return reverse(f"admin:django_mqlite_{model}_{action}", args=[message.pk])


def text_of(response: Any) -> str:
    assert response.status_code == 200
    return response.content.decode()


def texts(html: str) -> str:
    """Return the words of a part of a page, without its tags."""
    inline = re.sub(r"</?(a|b|code|span|strong|time|wbr)\b[^>]*>", "", html)
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", inline)).split())


def words_of(response: Any) -> str:
    return texts(text_of(response))


def notices(page: str) -> list[str]:
    """Return the level and the title of each row at the top of the overview."""
    rows = re.findall(r'<li class="is-(\w+)">.*?<strong>(.*?)</strong>', page, flags=re.DOTALL)
    return [f"{level} {texts(title)}" for level, title in rows]


def tabs(response: Any) -> list[str]:
    """Return the label and the count of each tab."""
    tabs = text_of(response).partition('class="mqlite-tabs"')[2].partition("</nav>")[0]
    return list(map(texts, re.findall("<a .*?</a>", tabs)))


def groups(response: Any) -> list[str]:
    """Return the count and the cause of each group above the dead letters."""
    pattern = r'mqlite-total">(.*?)</td>\s*<th.*?(<a.*?)</th>'
    return [texts(" × ".join(row)) for row in re.findall(pattern, text_of(response))]


def calls_in(response: Any) -> list[str]:
    """Return the first column of the list."""
    return list(map(texts, re.findall(r'<th class="field-call">(.*?)</th>', text_of(response))))


def listed(response: Any) -> list[int]:
    """Return the sequence numbers in the list, in order."""
    pattern = r'<th class="field-call"><a href="[^"]*/(\d+)/change/'
    return list(map(int, re.findall(pattern, text_of(response))))


def selection(action: str, *objects: Any) -> dict[str, Any]:
    """Return the fields of an action on selected rows of a list."""
    return {
        "action": action,
        "_selected_action": [selected.pk for selected in objects],
        "index": 0,
    }


def confirmation() -> dict[str, Any]:
    """Return the hidden fields of a confirmation page that has counted every message."""
    progress = BulkProgress.start(list(Message.objects.order_by("pk").values_list("pk", flat=True)))
    return {"confirmed": "yes", **dict(progress.hidden())}


def act(client: Client, url: str, action: str, *objects: Any) -> Any:
    """Select objects in a list and run an action."""
    return client.post(url, selection(action, *objects))


def confirm(client: Client, action: str, *letters: Any, **extra: Any) -> Any:
    """Confirm an action on dead letters without reading its confirmation page."""
    fields = selection(action, *letters) | confirmation() | extra
    return client.post(DEAD_LETTERS, fields)


def without_csrf_token(client: Client) -> Client:
    """Return a client of the same session that enforces CSRF and sends no token."""
    strict = Client(enforce_csrf_checks=True)
    strict.cookies = client.cookies
    return strict


def hidden_in(page: str) -> dict[str, list[str]]:
    """Return the hidden fields of the page's form, as a browser posts them."""
    form = page[page.index('<div id="content"') :]
    fields: dict[str, list[str]] = {}
    for name, value in re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', form):
        fields.setdefault(name, []).append(value)
    return fields


def text_after(client: Client) -> str:
    """Return the page after an action, with its messages."""
    return text_of(client.get(QUEUES))


def _refuse_writes(execute, sql, *arguments):
    if kind_of(sql) not in ("SELECT", "SAVEPOINT"):
        raise OperationalError("attempt to write a readonly database")
    return execute(sql, *arguments)


@contextmanager
def locked() -> Iterator[None]:
    """Make every write fail as if it waited too long; on SQLite, that includes its BEGIN."""
    allowed = ("SELECT", "SAVEPOINT", "SET") if connection.vendor == "postgresql" else ("SELECT",)

    def refuse(execute, sql, *arguments):
        if kind_of(sql.lstrip("(")) not in allowed:
            raise OperationalError("database is locked")
        return execute(sql, *arguments)

    with connection.execute_wrapper(refuse):
        yield


@contextmanager
def read_only() -> Iterator[None]:
    """Make the database refuse writes inside the block."""
    if engine_of(connection).uses_http:  # the server has no such setting for a connection
        with connection.execute_wrapper(_refuse_writes):
            yield
        return
    if connection.vendor == "postgresql":
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SET TRANSACTION READ ONLY")  # until the end of the savepoint
            yield
        return
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA query_only = 1")
        try:
            yield
        finally:
            cursor.execute("PRAGMA query_only = 0")
