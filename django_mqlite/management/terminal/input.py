"""The input of commands: stdin or a file, its encoding, JSON and JSON Lines."""

import io
import json
import shutil
import sys
from argparse import ArgumentParser, ArgumentTypeError
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, BinaryIO, TextIO

from django.core.management.base import CommandError

from django_mqlite.exceptions import MqliteError
from django_mqlite.utils.foreign_code import safe_repr
from django_mqlite.utils.validation import codec_name

STDIN = "-"
WITH_MARK = ("utf-8-sig", "utf-16", "utf-32")
"""The results of json.detect_encoding() for a byte order mark, which Windows programs write."""


def add_encoding(parser: ArgumentParser) -> None:
    """Add [--encoding NAME]."""
    text = "encoding of input without a byte order mark, such as cp1252 (utf-8)"
    parser.add_argument("--encoding", type=_encoding, metavar="NAME", help=text)


def _encoding(name: str) -> str:
    if (encoding := codec_name(name)) is None:
        raise ArgumentTypeError(
            f"Invalid encoding {safe_repr(name)}: use a name such as utf-8, utf-16-le or cp1252."
        )
    return encoding


@contextmanager
def open_text(path: str, encoding: str | None) -> Iterator[TextIO]:
    """Yield the text of a file or of stdin, for read_lines(). The locale has no effect.

    A byte order mark decides the encoding, otherwise `encoding`, by default UTF-8.
    """
    if path == STDIN and not hasattr(sys.stdin, "buffer"):  # replaced, for call_command()
        yield io.StringIO(sys.stdin.read().removeprefix("\ufeff"), newline="")
        return
    with ExitStack() as stack:
        try:
            file = _seekable(path, stack)
            detected = json.detect_encoding(file.read(4))
        except OSError as error:
            name = "stdin" if path == STDIN else repr(path)
            raise CommandError(f"Cannot read {name}: {error.strerror}.") from error
        if encoding is None or detected in WITH_MARK:
            encoding = detected
        # Invalid bytes become lone surrogates, so that read_lines() can name their line.
        yield stack.enter_context(io.TextIOWrapper(file, encoding, "surrogateescape", newline=""))


def _seekable(path: str, stack: ExitStack) -> BinaryIO:
    """Return the file, or a temporary copy of what can be read only once."""
    source = sys.stdin.buffer if path == STDIN else stack.enter_context(Path(path).open("rb"))  # noqa: SIM115
    if path != STDIN and source.seekable():
        return source
    copy = stack.enter_context(TemporaryFile())  # noqa: SIM115 - the stack closes it
    shutil.copyfileobj(source, copy)
    copy.seek(0)
    return copy


def read_lines(text: TextIO) -> Iterator[str]:
    """Yield the lines from the beginning, with their ends; raise CommandError for invalid bytes."""
    number = 0
    try:
        text.seek(0)
        for number, line in enumerate(text, 1):  # noqa: B007 - the error names it
            line.encode()
            yield line
    except UnicodeError as error:
        # A decoder that fails has read ahead.
        where = f"Line {number}" if isinstance(error, UnicodeEncodeError) else "The input"
        raise CommandError(
            f"{where} is not valid {text.encoding}. Pass its encoding, such as --encoding cp1252."
        ) from None


def filled_lines(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Yield each line that is not blank, without its end, with its number."""
    for number, line in enumerate(lines, 1):
        # Files that were joined have a byte order mark at the beginning of each.
        if (text := line.rstrip("\r\n").removeprefix("\ufeff")).strip():
            yield number, text


@contextmanager
def naming_line(number: int, consequence: str) -> Iterator[None]:
    """Convert an error about the content of a line to a CommandError with its number."""
    try:
        yield
    except (TypeError, ValueError, MqliteError) as error:
        raise CommandError(f"Line {number}: {str(error).rstrip('.')}. {consequence}") from error


def parse_json(text: str) -> Any:
    """Return the value; raise ValueError for invalid JSON, and for a key that would be dropped."""
    try:
        return json.loads(text, object_pairs_hook=_object)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def parse_json_line(line: str) -> Any:
    """Return the value of a line of JSON Lines; raise ValueError as parse_json() does."""
    try:
        return parse_json(line)
    except json.JSONDecodeError as error:
        raise ValueError(
            f"invalid JSON at column {error.colno} ({error.msg}). Each line must be one complete "
            "value, as `jq -c` writes it"
        ) from error


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    value = dict(pairs)
    if len(value) < len(pairs):
        ((name, _),) = Counter(name for name, _ in pairs).most_common(1)
        raise ValueError(f"an object has the key {safe_repr(name)} twice")
    return value
