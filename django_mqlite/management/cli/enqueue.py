"""Commands that store messages: enqueue and publish."""

import json
import sys
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.core.management.base import CommandError

from django_mqlite.exceptions import GroupRequired
from django_mqlite.models import Message

from .arguments import Options, Subcommand, duration, message_property
from .output import Output, as_command_error

ENQUEUE_OPTIONS = (
    "delay", "ttl", "priority", "group_id", "subject", "message_id", "unique_key", "correlation_id",
    "reply_to",
)  # fmt: skip


def _add_enqueue_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("queue", metavar="QUEUE", help="name of the queue")
    _add_message_arguments(parser)


def _add_publish_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("topic", metavar="TOPIC", help="name of the topic")
    _add_message_arguments(parser)


def _add_message_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("data", metavar="DATA", help="JSON, or text with --text; - reads stdin")
    add("--text", action="store_true", help="DATA is text, not JSON")
    add("--delay", type=duration, metavar="DURATION", help="deliver after this long, such as 15m")
    add("--ttl", type=duration, metavar="DURATION", help="expire after this long, such as 2d")
    add(
        "--priority",
        type=int,
        default=0,
        metavar="N",
        help="higher priorities are delivered first (0)",
    )
    add(
        "--group", dest="group_id", metavar="ID", help="deliver the messages of this group in order"
    )
    add("--subject", metavar="TEXT", help="short text about the message, shown in lists")
    add("--message-id", metavar="ID", help="id of your own, also for deduplication")
    add(
        "--unique-key",
        metavar="KEY",
        help="skip if an unfinished message of the queue has this key",
    )
    add("--correlation-id", metavar="ID", help="id that connects this message with others")
    add("--reply-to", metavar="NAME", help="queue or topic in which an answer is expected")
    add(
        "--property",
        dest="properties",
        type=message_property,
        action="append",
        metavar="NAME=VALUE",
        help="property of the message; may be repeated",
    )


def _enqueue(options: Options, output: Output) -> None:
    with _refusals():
        message = Message.objects.db_manager(options["database"]).enqueue(
            options["queue"], _data(options), **_message_options(options)
        )
    output.answer(
        {
            "id": message.pk,
            "queue": message.queue,
            "duplicate": message.duplicate,
            "visible_at": None if message.duplicate else message.visible_at,
        },
        _stored(message),
    )


def _stored(message: Message) -> str:
    if message.duplicate:
        return f"Not enqueued: queue {message.queue} already has it as #{message.pk}."
    return f"#{message.pk} enqueued in queue {message.queue}."


def _publish(options: Options, output: Output) -> None:
    topic = options["topic"]
    with _refusals():
        copies = Message.objects.db_manager(options["database"]).publish(
            topic, _data(options), **_message_options(options)
        )
    output.answer(
        {
            "topic": topic,
            "messages": [
                {"id": copy.pk, "queue": copy.queue, "duplicate": copy.duplicate} for copy in copies
            ],
        },
        "\n".join(map(_stored, copies))
        or f"Nothing was enqueued: no subscription of topic {topic} matches.",
    )


@contextmanager
def _refusals() -> Iterator[None]:
    """Convert errors of enqueue() and publish() to a CommandError."""
    with as_command_error(TypeError, RecursionError):
        try:
            yield
        except GroupRequired as error:
            raise CommandError(f"Queue {error.queue!r} is group_fifo: pass --group.") from error


def _message_options(options: Options) -> dict[str, Any]:
    return {
        "properties": dict(options["properties"] or ()) or None,
        **{name: options[name] for name in ENQUEUE_OPTIONS},
    }


def _data(options: Options) -> Any:
    data = _read_stdin() if options["data"] == "-" else options["data"]
    return data if options["text"] else _parse_json(data)


def _read_stdin() -> str:
    try:
        return sys.stdin.read()
    except UnicodeDecodeError as error:
        raise CommandError(f"The data on stdin is not text: {error}.") from error


def _parse_json(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise CommandError(
            f"DATA is not valid JSON: {error}. To enqueue text, pass --text."
        ) from error


# fmt: off
SUBCOMMANDS = (
    Subcommand("enqueue", "Enqueue a message.",
        _enqueue, _add_enqueue_arguments, "mqlite enqueue orders '{\"order\": 17}' --delay 15m"),
    Subcommand("publish", "Enqueue a copy of a message for each matching subscription of a topic.",
        _publish, _add_publish_arguments, "mqlite publish prices '{\"article\": 7}'"),
)
# fmt: on
