"""The command that follows new messages or dead letters: tail."""

from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import suppress

from django_mqlite.managers import MessageManager
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection.find import arrivals
from django_mqlite.queue import lookup
from django_mqlite.tenants.schemas import is_visible
from django_mqlite.types import State
from django_mqlite.utils.formatting import TASK_TYPES, format_cause, shortened

from ..terminal.arguments import Options, Subcommand
from ..terminal.output import Output, cell, repeat
from .message_formats import body_preview, document, recipients_or_subject

POLL_INTERVAL = 0.2
"""Seconds. Messages that are enqueued, handled and deleted between two polls are not shown."""
PAGE = 100


def _add_tail_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("queue", nargs="?", metavar="QUEUE", help="default: all queues")
    parser.add_argument(
        "--failed", "--dead", dest="dead", action="store_true", help="only those that fail"
    )


def _tail(options: Options, output: Output) -> None:
    messages = Message.objects.db_manager(options["database"])
    dead = options["dead"]
    noun = output.dead_letter if dead else output.worded("call", "message")
    new_messages = (NewDeadLetters if dead else Arrivals)(messages, options["queue"])

    def show() -> None:
        for message in new_messages.take():
            output.line(document(message), _tail_line(message, output.state(message.state)))
        if new_messages.may_have_more:
            output.note(f"Only the last {PAGE} {noun}s are shown; `mqlite list` shows all of them.")

    with suppress(KeyboardInterrupt):  # Ctrl-C is the regular end as soon as the note says so
        output.note(f"Showing new {noun}s until Ctrl-C.")
        repeat(show, every=POLL_INTERVAL)


def _tail_line(message: Message, state: str) -> str:
    at = message.finished_at or message.enqueued_at
    text = format_cause(message.dead_letter_reason, is_task=message.content_type in TASK_TYPES)
    facts = (message.queue, state, shortened(message.group_id), recipients_or_subject(message))
    parts = (at, f"#{message.pk}", *facts, text or body_preview(message))
    return "  ".join(map(cell, parts))


class Arrivals:
    """The messages enqueued since the last poll."""

    may_have_more = False

    def __init__(self, messages: MessageManager[Message], queue: str | None) -> None:
        self._messages = messages
        self._queue = queue
        self._last = lookup.newest_id(messages.database)
        arrivals(messages.database, self._last, queue=queue)  # raises QueueNotFound before polling

    def take(self) -> Iterator[Message]:
        """Yield the new messages in the order of their ids."""
        while True:
            page = arrivals(self._messages.database, self._last, queue=self._queue, limit=PAGE)
            for message in page:
                self._last = message.pk
                if is_visible(message.properties):
                    yield message
            if len(page) < PAGE:
                return


class NewDeadLetters:
    """The dead letters since the last poll, among the hundred newest."""

    may_have_more = False
    """True if there may be more new dead letters than take() returned."""

    def __init__(self, messages: MessageManager[Message], queue: str | None) -> None:
        self._messages = messages
        self._queue = queue
        self._seen = set(self._latest())

    def take(self) -> Iterator[Message]:
        """Yield the new dead letters in the order in which they were dead-lettered."""
        latest = self._latest()
        new = [id for id in reversed(latest) if id not in self._seen]
        self._seen = set(latest)
        self.may_have_more = len(new) == PAGE
        by_id = self._messages.using(self._messages.database).defer("log").in_bulk(new)
        yield from (by_id[id] for id in new if id in by_id)

    def _latest(self) -> tuple[int, ...]:
        page = self._messages.find(queue=self._queue, state=State.DEAD_LETTERED, limit=PAGE)
        return page.ids


# fmt: off
SUBCOMMANDS = (
    Subcommand("tail", "Show tasks as they are enqueued or fail, until Ctrl-C.",
        _tail, _add_tail_arguments, "mqlite tail --failed"),
)
# fmt: on
