"""Celery's remote control: revoke() discards a task, and the other commands are refused."""

import json
from functools import partial
from typing import Any

from ..message import CELERY
from ..models import Message
from ..transactions import after_commit, write_transaction
from ..types import UNFINISHED, State
from ..verbs.support.decorator import verb
from . import store
from .exceptions import NotSupported
from .runs import write
from .sweep import sweep

REVOCATION_MS = 30 * 86_400_000
"""The time for which a revocation waits for a task that has not been sent yet."""


def run_command(published: dict[str, Any]) -> None:
    """Run the command that Celery has broadcast to its workers. Raises NotSupported."""
    if "json" not in published["content_type"]:
        raise NotSupported("Commands must be JSON: set CELERY_TASK_SERIALIZER = 'json'.")
    command = json.loads(published["body"])
    if command["method"] != "revoke" or "reply_to" in command or command.get("destination"):
        raise NotSupported(
            f"Celery's command {command['method']!r} is not supported. The only one is revoke(), "
            "without a reply or a destination. Use the admin or `manage.py mqlite` instead."
        )
    ids, terminate = command["arguments"]["task_id"], command["arguments"].get("terminate")
    ids = list(map(str, ids if isinstance(ids, list) else [ids]))
    write(partial(revoke, Message.objects.database, ids, terminate=bool(terminate)))


@verb(retries=True)
def revoke(using: str, task_ids: list[str], *, terminate: bool) -> None:
    """Discard the waiting messages of the tasks, and with `terminate` the running ones too."""
    messages = Message.objects.db_manager(using)
    stoppable = [state for state in UNFINISHED if terminate or state != State.LOCKED]
    with write_transaction(using) as (connection, now):
        for task_id in task_ids:
            rows = store.MESSAGES.all(connection, name=task_id, type=CELERY)
            ids = [id for id, state in rows if state in UNFINISHED]
            if ids and messages.discard_in_states(ids, stoppable):
                continue
            store.PUT.run(
                connection, kind="revoked", name=task_id, state=None, value="", now=now,
                expires_at=now + REVOCATION_MS,
            )  # fmt: skip
        after_commit(using, partial(sweep, using, limit=len(task_ids)))
