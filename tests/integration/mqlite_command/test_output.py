"""Text and JSON on terminals and in pipes: letters, control characters and progress bars."""

import io
import itertools
import json
import threading

import pytest
from django.core.management import CommandError
from django.core.management.base import OutputWrapper
from django.core.management.color import no_style
from django.db import connection

from django_mqlite.management.terminal.output import Output
from django_mqlite.models import Message, Subscription
from tests.support.engines import execute
from tests.support.operations import enqueue_and_claim
from tests.support.workers import ALIAS

from .calls import Terminal, mqlite

pytestmark = pytest.mark.any_database

LETTERS = "Grüße 🐘"
ESCAPES = "\x1b[2J\x1b]0;title\x07 [red]markup[/red]\nsecond line"


class AsciiPipe(io.TextIOWrapper):
    """A stream as a shell with LC_ALL=C opens it."""

    def __init__(self) -> None:
        super().__init__(io.BytesIO(), encoding="ascii", errors="strict", write_through=True)

    def getvalue(self) -> str:
        return self.buffer.getvalue().decode("ascii")


@pytest.fixture
def messages_with(queue):
    """Store a dead letter and an active message with a text in every column that is shown."""

    def store(text):
        options = {"group_id": text, "subject": text, "properties": {text: text}}
        dead = enqueue_and_claim("jobs", text, message_id=text, **options)
        dead.reject(text, text, error=text)
        Message.objects.enqueue("jobs", text, message_id="second", **options)

    return store


@pytest.mark.parametrize("json", [(), ("--json",)], ids=["text", "json"])
@pytest.mark.parametrize(
    "command",
    [("show", "1"), ("why", "1"), ("peek", "jobs"), ("peek", "jobs", "--dead"), ("list",)],
    ids=" ".join,
)
def test_letters_outside_the_encoding_are_escaped(messages_with, command, json):
    messages_with(LETTERS)

    text = mqlite(*command, *json, stdout=AsciiPipe())

    assert "\\xfc" in text or "\\u00fc" in text


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
def test_letters_of_the_encoding_are_printed(messages_with, stream):
    messages_with(LETTERS)

    assert LETTERS in mqlite("show", "1", stdout=stream())


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
def test_control_characters_and_markup_are_printed_as_text(messages_with, monkeypatch, stream):
    monkeypatch.setenv("COLUMNS", "300")
    messages_with(ESCAPES)

    for command in (
        ("show", "1"), ("why", "1"), ("peek", "jobs"), ("peek", "jobs", "--dead"), ("list",)
    ):  # fmt: skip
        text = mqlite(*command, stdout=stream())

        assert "[red]" in text, command
        assert "\x1b" not in text, command
        assert "\x07" not in text, command


FORGED = "a\x1b[2J\rforged\nforged\x0bforged\x85forged\u2028forged"


def forged_lines(text):
    return [
        line for line in text.split("\n") if line.startswith("forged") or not line.isprintable()
    ]


@pytest.mark.parametrize("state", ["locked", "scheduled", "dead_lettered"])
def test_text_of_a_message_cannot_begin_a_line(queue, state):
    Message.objects.enqueue_many("jobs", [FORGED] * 2, group_id=FORGED, subject=FORGED)
    (message,) = Message.objects.claim("jobs", worker=FORGED)
    if state == "scheduled":
        message.abandon(delay=60, error=ValueError(FORGED))
    elif state == "dead_lettered":
        message.reject(FORGED, FORGED)

    for command in ("why 1", "why 2", "show 1", "show 2", "list", "errors", "peek jobs --dead"):
        assert forged_lines(mqlite(*command.split())) == [], command
    assert mqlite("why", "1").count("\n") == 1


def test_body_is_broken_at_line_feeds_only(queue):
    Message.objects.enqueue("jobs", "one\rtwo\nthree\n")

    assert mqlite("show", "1").endswith("bytes:\n  one\\rtwo\n  three\n")


def test_stored_filter_is_escaped(db):
    Subscription.objects.subscribe("prices", "stock", filter="")
    execute(connection, "UPDATE mqlite_subscriptions SET filter = %s", [FORGED])

    assert forged_lines(mqlite("subscribe", "prices", "stock")) == []


def test_error_of_a_command_is_escaped(queue, monkeypatch):
    def refuse(*arguments):
        raise ValueError("a\x1b[2J")

    monkeypatch.setattr(type(Message.objects), "explain", refuse)

    with pytest.raises(CommandError, match=r"^a\\x1b\[2J$"):
        mqlite("why", "1")


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
@pytest.mark.parametrize(
    ("command", "unit"),
    [
        (("redrive", "jobs", "--yes"), "failed tasks"),
        (("purge", "jobs", "--all", "--yes"), "failed tasks"),
        pytest.param(
            *(("backup", "copy.sqlite3"), "bytes"),
            marks=pytest.mark.sqlite_only("a database of PostgreSQL is not a file"),
        ),
    ],
    ids=["redrive", "purge", "backup"],
)
def test_progress_is_shown_on_terminals_only(
    database, tmp_path, monkeypatch, command, unit, stream
):
    monkeypatch.chdir(tmp_path)
    database.enqueue("jobs")
    database.claim("jobs")[0].reject("Broken")
    stderr = stream()

    assert json.loads(mqlite(*command, "--database", ALIAS, "--json", stderr=stderr))

    assert (f"{unit} |" in stderr.getvalue()) == stderr.isatty()
    assert ("\r" in stderr.getvalue()) == stderr.isatty()


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
@pytest.mark.parametrize(("done", "total"), [(1_200, 5_000), (1_200, 1_000), (0, 0)])
def test_interrupted_progress_reports_what_was_done(monkeypatch, stream, done, total):
    ticks = itertools.count()
    monkeypatch.setattr("tqdm.std.time", lambda: next(ticks))  # it draws ten times a second
    stderr, threads = stream(), threading.enumerate()
    output = Output(stdout=OutputWrapper(stderr), stderr=OutputWrapper(stderr), style=no_style())

    with pytest.raises(KeyboardInterrupt), output.progress("rows", total) as show:
        show(done // 2)
        show(done)
        raise KeyboardInterrupt

    *bars, last = stderr.getvalue().split("\r")
    assert last == f"Interrupted after {done:,} of {total:,} rows.\n"
    assert any(bar.endswith(f"| {done:,}/{total:,}") for bar in bars) == stderr.isatty()
    assert {*threading.enumerate()} <= {*threads}
