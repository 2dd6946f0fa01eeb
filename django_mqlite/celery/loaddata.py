"""Report the chords that `loaddata` loads without the app's table."""

import json
from contextlib import suppress

from ..message import CELERY
from ..models import Message
from ..types import UNFINISHED
from ..utils.foreign_code import get_logger
from ..verbs.upkeep.loaddata import Load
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
                if call["embed"]["chord"]:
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
