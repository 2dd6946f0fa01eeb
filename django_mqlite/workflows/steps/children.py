"""Enqueue the children of a step."""

import json
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import islice
from typing import cast

from django.db import connections

from ...handlers.lists import list_function_of
from ...message import encode_json
from ...message.task_properties import REPLY_TO, WORKFLOW_ROLE
from ...models import Message
from ...store.base.rows import Stored
from ...task_backend import Call, MqliteBackend
from ...task_backend.many import announce, checked_calls, draft_calls, insert_drafts
from ...types import NewMessage
from ..store import steps_of

MAX_CHILDREN = 100_000
"""Maximum calls that are added at once, because one transaction stores them."""


def listed(calls: object) -> object:
    """Return an iterable as a list that is at most one item longer than the limit."""
    return list(islice(calls, MAX_CHILDREN + 1)) if isinstance(calls, Iterable) else calls


def drafts_of(calls: Sequence[Call], role: str, caller: str) -> list[NewMessage]:
    """Return the messages of the calls, marked so that only a worker with this app runs them."""
    for task in {id(call.task): call.task for call in calls}.values():
        if not isinstance(task.get_backend(), MqliteBackend):
            raise TypeError(
                f"{caller} needs tasks of MqliteBackend, but {task.name}() uses the backend "
                f"{task.backend!r}. In tests, keep MqliteBackend and call drain()."
            )
        if list_function_of(task.func):
            raise TypeError(
                f"{caller} cannot take the bulk task {task.name}(), whose calls would run one by "
                "one: use a task that takes a list as its argument."
            )
    drafts = draft_calls(calls)
    return [draft._replace(properties=_with_role(draft.properties, role)) for draft in drafts]


@lru_cache(maxsize=64)  # the calls of a task share their properties
def _with_role(text: str | None, role: str) -> str:
    properties = json.loads(text or "{}")
    if role == "batch" or WORKFLOW_ROLE not in properties:
        properties[WORKFLOW_ROLE] = role
    return encode_json(properties, "properties")


class Children:
    """Calls that are checked and encoded, so that storing them runs none of the project's code."""

    def __init__(self, calls: object, caller: str, *, beside: int = 0) -> None:
        """Raise the errors of enqueue(), and TypeError or ValueError for a call that is refused."""
        self._caller = caller
        self._calls = checked_calls(listed(calls), caller)
        if beside + len(self._calls) > MAX_CHILDREN:
            raise ValueError(
                f"{caller} takes at most {MAX_CHILDREN:,} calls: give each call several items."
            )
        self._drafts = drafts_of(self._calls, "child", caller)
        for call, draft in zip(self._calls, self._drafts, strict=True):
            if draft.unique_key or getattr(call.task, "message_id", None):
                raise ValueError(
                    f"{caller} cannot wait for {call.task.name}(), because with `unique` or a "
                    "`message_id` the call might not be stored: use .using(unique=False), and no "
                    "message_id."
                )
        self._inherits_key = [
            draft.limit_key is None and getattr(call.task, "limit_key", None) is not False
            for call, draft in zip(self._calls, self._drafts, strict=True)
        ]
        self._messages: Iterable[Message] = []

    def __len__(self) -> int:
        return len(self._calls)

    def store(self, using: str, parent: Message, name: str, *, now: int, new: bool = True) -> None:
        """Enqueue the calls in the open transaction, as children of this run."""
        run = parent.pk
        drafts = [
            draft._replace(
                reply_to=f"{REPLY_TO}{run}",
                limit_key=parent.limit_key if inherits else draft.limit_key,
                correlation_id=draft.correlation_id or parent.correlation_id,
            )
            for draft, inherits in zip(self._drafts, self._inherits_key, strict=True)
        ]
        self._messages = stored = insert_drafts(Message.objects.db_manager(using), drafts, now=now)
        rows = cast(Sequence[Stored], stored.rows)  # __init__() refuses possible duplicates
        self._check_groups(using, run, rows)
        ids = [row.id for row in rows]
        steps_of(connections[using]).add_children(run, name, ids, now=now, new=new)

    def _check_groups(self, using: str, run: int, rows: Sequence[Stored]) -> None:
        """Refuse a child that would wait behind one of its ancestors, which waits for the child."""
        pairs = zip(self._drafts, rows, strict=True)
        children = {(draft.queue, row.line): draft for draft, row in pairs if row.line is not None}
        for ancestor in (run, *steps_of(connections[using]).ancestors(run)) if children else ():
            row = Message.unscoped.using(using).filter(pk=ancestor).values_list("queue", "line")
            if child := children.get(row.first()):  # type: ignore[arg-type]
                raise ValueError(
                    f"{self._caller} would never end, because {child.subject} would wait behind "
                    f"its own run in queue {child.queue!r}: move one to another group or queue."
                )

    def announce(self) -> None:
        """Send task_enqueued for the stored calls, after the caller's commit if there is one."""
        announce(self._calls, self._messages)
