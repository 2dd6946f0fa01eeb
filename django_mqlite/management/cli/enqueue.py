"""Commands that store messages: enqueue and publish."""

import io
from argparse import ArgumentParser
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, TextIO, cast

from django.core.management.base import CommandError

from django_mqlite.conf import get_settings
from django_mqlite.exceptions import DuplicateConflict, GroupRequired, MessageTooLarge
from django_mqlite.message import OPTIONS, encode
from django_mqlite.models import Message

from ..terminal.arguments import Options, Subcommand, duration, name_and_value
from ..terminal.input import (
    STDIN,
    add_encoding,
    filled_lines,
    naming_line,
    open_text,
    parse_json,
    parse_json_line,
    read_lines,
)
from ..terminal.output import Output, as_command_error, plural

FLAGS = {name: option for name, option in OPTIONS.items() if option.flag}
PARSERS: dict[type, Any] = {str: None, int: int, timedelta: duration, Mapping: name_and_value}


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
    add("--lines", action="store_true", help="each line of DATA is a message, as in JSON Lines")
    add_encoding(parser)
    for name, option in FLAGS.items():
        flag, metavar = option.flag.split()
        parse, action = PARSERS[option.kind], "append" if option.kind is Mapping else "store"
        add(flag, dest=name, type=parse, action=action, metavar=metavar, help=option.help)


def _enqueue(options: Options, output: Output) -> None:
    if options["lines"]:
        _enqueue_lines(options, output)
        return
    with _refusals():
        message = Message.objects.db_manager(options["database"]).enqueue(
            options["queue"], _data(options), **_message_options(options)
        )
    output.answer(
        {
            "id": message.pk,
            "queue": message.queue,
            "duplicate": message.duplicate,
            "visible_at": message.visible_at if message.replaced or not message.duplicate else None,
        },
        _stored(message),
    )


def _stored(message: Message) -> str:
    if message.replaced:
        return f"#{message.pk} replaced in queue {message.queue}."
    if message.duplicate:
        return f"Not enqueued: queue {message.queue} already has it as #{message.pk}."
    return f"#{message.pk} enqueued in queue {message.queue}."


def _publish(options: Options, output: Output) -> None:
    if options["lines"]:
        _publish_lines(options, output)
        return
    topic = options["topic"]
    with _refusals():
        copies = Message.objects.db_manager(options["database"]).publish(
            topic, _data(options), **_message_options(options)
        )
    output.answer(
        {"topic": topic, "messages": list(map(_document, copies))},
        "\n".join(map(_stored, copies))
        or f"Nothing was enqueued: no subscription of topic {topic} matches.",
    )


def _enqueue_lines(options: Options, output: Output) -> None:
    queue = options["queue"]
    with _refusals():
        results = Message.objects.db_manager(options["database"]).enqueue_many(
            queue, _data_of_lines(options), **_message_options(options)
        )
    _answer_many(results, {"queue": queue}, f"in queue {queue}", output)


def _publish_lines(options: Options, output: Output) -> None:
    topic = options["topic"]
    with _refusals():
        results = Message.objects.db_manager(options["database"]).publish_many(
            topic, _data_of_lines(options), **_message_options(options)
        )
    where = f"for {plural(len(results), 'line')} published to topic {topic}"
    _answer_many([copy for copies in results for copy in copies], {"topic": topic}, where, output)


def _answer_many(
    results: Sequence[Message | DuplicateConflict],
    target: dict[str, str],
    where: str,
    output: Output,
) -> None:
    messages = cast("Sequence[Message]", results)  # only a message id can conflict
    duplicates = sum(message.duplicate for message in messages)
    text = f"{plural(len(messages) - duplicates, 'message')} enqueued {where}."
    if duplicates:
        text += f"\nNot enqueued because their queue already has them: {duplicates:,}"
    output.answer({**target, "messages": list(map(_document, messages))}, text)


def _document(message: Message) -> dict[str, Any]:
    return {"id": message.pk, "queue": message.queue, "duplicate": message.duplicate}


@contextmanager
def _refusals() -> Iterator[None]:
    """Convert errors of enqueue() and publish() to a CommandError."""
    with as_command_error(TypeError, RecursionError):
        try:
            yield
        except GroupRequired as error:
            raise CommandError(f"Queue {error.queue!r} is group_fifo: pass --group.") from error


def _message_options(options: Options) -> dict[str, Any]:
    given = {name: options[name] for name in FLAGS if options[name] is not None}
    return given | {"properties": dict(options["properties"] or ()) or None}


@contextmanager
def _opened(options: Options) -> Iterator[TextIO]:
    if options["data"] == STDIN:
        with open_text(STDIN, options["encoding"]) as text:
            yield text
    elif options["encoding"]:
        raise CommandError("--encoding applies to stdin: pass - as DATA.")
    else:
        yield io.StringIO(options["data"], newline="")


def _data(options: Options) -> Any:
    with _opened(options) as file:
        text = "".join(read_lines(file))
    if options["text"]:
        return text
    try:
        return parse_json(text)
    except ValueError as error:
        has_more_lines = str(error).startswith("Extra data") and len(text.strip().splitlines()) > 1
        advice = "a message for each line, pass --lines" if has_more_lines else "text, pass --text"
        raise CommandError(f"DATA is not valid JSON: {error}. To enqueue {advice}.") from error


def _data_of_lines(options: Options) -> list[object]:
    """Return the data of each line; raise CommandError for a line that cannot be enqueued."""
    for name in ("message_id", "unique_key"):
        if options[name] is not None:
            option = "--" + name.replace("_", "-")
            raise CommandError(f"{option} identifies one message: do not combine it with --lines.")
    items, limit = [], get_settings().max_body_bytes
    with _opened(options) as file:
        for number, line in filled_lines(read_lines(file)):
            with naming_line(number, "Nothing was enqueued."):
                data = line if options["text"] else parse_json_line(line)
                if (size := len(encode(data)[0])) > limit:
                    raise MessageTooLarge(size, limit)
            items.append(data)
    return items


# fmt: off
SUBCOMMANDS = (
    Subcommand("enqueue", "Enqueue JSON or text, whole or line by line.",
        _enqueue, _add_enqueue_arguments, "mqlite enqueue orders '{\"order\": 17}' --delay 15m"),
    Subcommand("publish", "Enqueue JSON or text for each matching subscription of a topic.",
        _publish, _add_publish_arguments, "mqlite publish prices '{\"article\": 7}'"),
)
# fmt: on
