"""Report the chords that `loaddata` loads without the app's table."""

import json
from contextlib import suppress
from typing import Any

from django.db import connections

from ..message import CELERY
from ..models import Message
from ..queue.upkeep.loaddata import Load, reserve_ids
from ..types import UNFINISHED
from ..utils.foreign_code import get_logger
from .envelope import embed_of
from .models import Record

logger = get_logger("django_mqlite.tasks")


class ChordLoad(Load):
    """The chords that have unfinished members in one `loaddata`."""

    table = Record._meta.db_table

    def __init__(self, using: str) -> None:
        super().__init__(using)
        self._chords: set[str] = set()

    def add_message(self, message: Message) -> None:
        if message.content_type == CELERY and message.state in UNFINISHED:
            with suppress(ValueError, LookupError, TypeError):  # a worker reports an invalid body
                call = json.loads(bytes(message.body))
                if embed_of(call)["chord"]:
                    self._chords.add(str(call["headers"]["group"]))

    def finish(self) -> None:
        """Warn about chords without a count. This is not an error: a later load may have it."""
        counts = Record.objects.using(self.using).filter(kind="chord")
        for name in self._chords:
            if not counts.filter(name=name).exists():
                logger.warning(
                    "chord %r was loaded without its count, so the result backend mqlite cannot "
                    "call its body: load a dump of mqlite_celery before you start a worker",
                    name,
                )


def finish_flush(*, using: str, **options: object) -> None:
    """Delete the end records that triggers wrote if `flush` emptied the app's table first."""
    connection = connections[using]
    if "plan" not in options and Record._meta.db_table in connection.introspection.table_names():
        Record.objects.using(using).filter(kind="ended").delete()


def load_message(*, instance: Message, raw: bool, using: str, **_: Any) -> None:
    if raw and instance.pk is not None and (load := ChordLoad.current(using)):
        load.add_message(instance)


def reserve_ended_id(*, instance: Any, raw: bool, using: str, **_: Any) -> None:
    """Keep a new message from sharing the end record that `loaddata` loads for an old one."""
    if raw and instance.kind == "ended":
        reserve_ids(using, int(instance.name))
