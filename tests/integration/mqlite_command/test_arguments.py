"""Arguments of mqlite that are rejected, and the exit code of a shell."""

import os
import subprocess
import sys

import pytest
from django.core.management import CommandError

from django_mqlite.models import Message, Queue, Subscription
from tests.support.operations import dead_letter
from tests.support.source import ROOT

from .calls import mqlite

NUMBER = "use a whole number from 1"
NO_TERMINAL = "without a terminal: pass --yes. Nothing was done."
NOT_TEXT = "an argument must not contain lone surrogates"
about_the_file = pytest.mark.sqlite_only("a database of PostgreSQL is not a file")
BYTES = b"order-\xff".decode(errors="surrogateescape")
REJECTED = [
    ((), "required: COMMAND"),
    (("stat",), "invalid choice: 'stat'"),
    (("stats", "--database", "other"), "invalid choice: 'other'"),
    (("doctor", "--slow"), "unrecognized arguments: --slow"),
    # arguments that are missing
    (("peek",), "required: QUEUE"),
    (("why",), "required: ID"),
    (("cancel",), "required: ID"),
    (("pause",), "required: QUEUE"),
    (("enqueue", "jobs"), "required: DATA"),
    (("subscribe", "orders"), "required: SUBSCRIPTION"),
    (("backup",), "required: PATH"),
    (("redrive", "jobs", "--id"), "expected at least one argument"),
    # numbers
    *((("peek", "jobs", "--limit", n), NUMBER) for n in ("0", "many", "9" * 19, "9" * 5000, "²")),
    (("list", "--limit", "0"), f"Invalid number '0': {NUMBER}"),
    (("purge", "jobs", "--id", "0", "--yes"), f"Invalid number '0': {NUMBER}"),
    (("show", "0"), f"Invalid number '0': {NUMBER}"),
    (("release", "0", "--yes"), f"Invalid number '0': {NUMBER}"),
    (("release", "x", "--yes"), "Nothing has the id 'x'"),
    (("why", "9" * 5_000), NUMBER),
    (("redrive", "jobs", "--limit", "0"), NUMBER),
    (("redrive", "jobs", "--rate", "0"), "Invalid rate '0': use a positive number"),
    (("redrive", "jobs", "--rate", "nan"), "Invalid rate 'nan': use a positive number"),
    (("redrive", "jobs", "--rate", "many"), "Invalid rate 'many': use a positive number"),
    (("redrive", "jobs", "--rate", "1e9", "--yes"), "rate must be between"),
    (("enqueue", "jobs", "1", "--priority", "high"), "invalid int value"),
    (("enqueue", "jobs", "1", "--priority", 2**63), "priority"),
    # durations
    (("redrive", "jobs", "--older-than", "soon"), "Invalid duration 'soon': use seconds"),
    (("redrive", "jobs", "--older-than", "0s"), "Invalid duration '0s': use at least 0.001 s"),
    (("redrive", "jobs", "--older-than", "nan"), "Invalid duration 'nan': use seconds"),
    (("redrive", "jobs", "--older-than=-1h"), "Invalid duration '-1h': use seconds"),
    (("redrive", "jobs", "--older-than", "9" * 100), "at most 100 years"),
    (("redrive", "jobs", "--older-than", "9" * 400), "at most 100 characters"),
    (("enqueue", "jobs", "1", "--delay", "later"), "Invalid duration 'later': use seconds"),
    (("enqueue", "jobs", "1", "--ttl", "later"), "Invalid duration 'later': use seconds"),
    (("stats", "--watch", "-1"), "Invalid duration '-1'"),
    (("stats", "--watch", "0"), "Invalid duration '0': use at least 0.1 s"),
    (("health", "--max-age", "9223372036854775807"), "at most 100 years"),
    # selections of dead letters
    (("redrive", "jobs", "--id", "1", "--limit", "1"), "--id and --limit cannot"),
    (("redrive", "jobs", "--id", "1", "--reason", "x"), "--id and --reason cannot"),
    (("purge", "jobs", "--id", "1", "--all", "--yes"), "--id and --all cannot"),
    (("purge", "jobs", "--yes"), "Nothing is selected: pass --id, --limit, a filter"),
    (("purge", "jobs", "--all", "--limit", "1", "--yes"), "--all selects every dead letter"),
    (("purge", "jobs", "--all", "--reason", "x", "--yes"), "--all selects every dead letter"),
    # messages, states and pages
    (("why", "-1"), "Nothing has the id '-1', and no recurring schedule"),
    (("show", "unknown"), "Nothing has the id 'unknown'"),
    (("show", "99"), "there has never been a #99"),
    (("list", "--state", "asleep"), "Invalid state 'asleep': use one of ready, running,"),
    (("list", "--after", "x"), "after must be the `next` of a page"),
    # new messages and subscriptions
    (("enqueue", "jobs", "{"), "DATA is not valid JSON"),
    (("enqueue", "jobs", "NaN"), "DATA is nan, which JSON cannot represent"),
    (("enqueue", "jobs", "1", "--property", "x"), "Invalid value 'x': use NAME=VALUE."),
    (("enqueue", "jobs", "1", "--property", "=x"), "Invalid value '=x': use NAME=VALUE."),
    (("enqueue", "jobs", "1", "--group", "g", "--priority", "1"), "priority"),
    (("subscribe", "orders", "stock", "--filter", "subject ="), "not a valid CEL expression"),
    (("subscribe", "orders", "stock", "--filter", "colour == 1"), "uses colour"),
    (("subscribe", "orders", "jobs"), "taken by a queue"),
    (("subscribe", "orders", "a b"), "Invalid queue name"),
    # messages by their ids or their queue
    (("discard",), "Nothing is selected: pass ids, --queue, or a filter"),
    (("activate",), "Nothing is selected: pass ids, --queue, or a filter"),
    (("discard", "1", "--queue", "jobs"), "Pass either ids or --queue, not both."),
    (("discard", "1", "--limit", "1"), "Pass either ids or --limit"),
    (("discard", "1", "--state", "active"), "Pass either ids or --state"),
    (("discard", "--queue", "jobs", "--state", "completed"), "not apply to the state"),
    (("discard", "--queue", "job", "--yes"), "Did you mean 'jobs'?"),
    (("activate", "--queue", "job", "--yes"), "Did you mean 'jobs'?"),
    # confirmations
    (("discard", "1"), NO_TERMINAL),
    (("discard", "--queue", "jobs"), NO_TERMINAL),
    (("activate", "--queue", "jobs"), NO_TERMINAL),
    (("redrive", "jobs"), NO_TERMINAL),
    (("redrive", "empty", "--into", "jobs"), NO_TERMINAL),
    (("purge", "jobs", "--all"), NO_TERMINAL),
    (("purge", "empty", "--all"), NO_TERMINAL),
    (("cancel", "1"), NO_TERMINAL),
    (("release", "1"), NO_TERMINAL),
    pytest.param(("vacuum", "--full"), NO_TERMINAL, marks=about_the_file),
    # unknown queues
    *(
        ((command, "job", *options), "Did you mean 'jobs'?")
        for command, *options in (
            ("list",), ("errors",), ("peek",), ("tail",), ("tail", "--dead"), ("enqueue", "1"),
            ("redrive", "--yes"), ("purge", "--all", "--yes"), ("resume",),
        )
    ),
    (("pause", "jobs", "job"), "Did you mean 'jobs'?"),
    (("redrive", "jobs", "--into", "job", "--yes"), "Did you mean 'jobs'?"),
    # bytes that are not text
    *(
        ((*command, BYTES), NOT_TEXT)
        for command in (
            ("why",), ("show",), ("peek",), ("list",), ("list", "--search"), ("enqueue", "jobs"),
            ("backup",), ("pause", "jobs"), ("redrive", "jobs", "--reason"),
        )
    ),
]  # fmt: skip


def tables():
    return [list(model.objects.values()) for model in (Message, Queue, Subscription)]


@pytest.mark.parametrize(
    ("arguments", "error"), REJECTED, ids=lambda value: " ".join(map(str, value))[:60]
)
@pytest.mark.usefixtures("message_words")
def test_invalid_argument_is_named_and_changes_nothing(queue, make_queue, arguments, error):
    make_queue("empty")
    dead_letter("jobs")
    before = tables()

    with pytest.raises(CommandError) as caught:
        mqlite(*arguments)

    assert error in str(caught.value)
    assert tables() == before


@pytest.mark.parametrize(
    ("database", "arguments", "code", "error"),
    [
        pytest.param(
            *("new.sqlite3", ["stats"], 1),
            "no such table: mqlite_meta (run `manage.py migrate`)",
            marks=about_the_file,
        ),
        pytest.param(
            *("missing/new.sqlite3", ["stats"], 1),
            "unable to open database file (the file is missing",
            marks=about_the_file,
        ),
        ("new.sqlite3", ["purge", "jobs", "--limit", "x"], 2, "Invalid number 'x'"),
    ],
)
def test_shell_gets_an_exit_code_and_no_traceback(
    subprocesses, tmp_path, database, arguments, code, error
):
    process = subprocess.run(
        [sys.executable, "-m", "django", "mqlite", *arguments, "--settings", "tests.settings"],
        cwd=ROOT,
        env={**os.environ, "MQLITE_TEST_DATABASE": str(tmp_path / database)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert (process.returncode, process.stdout) == (code, "")
    assert error in process.stderr
    assert "Traceback" not in process.stderr


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--group", "x" * 2_000], "--group must"),
        (["--message-id", ""], "--message-id must"),
        (["--unique-key", ""], "--unique-key must"),
        (["--priority", str(10**20)], "--priority must"),
    ],
)
def test_refused_option_is_named_as_on_the_command_line(queue, arguments, text):
    with pytest.raises(CommandError, match=f"^{text}"):
        mqlite("enqueue", "jobs", "1", *arguments)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["redrive", "jobs", "--error-class", ""], "--error-class must"),
        (["redrive", "jobs", "--limit", "1", "--rate", "1e-9"], "--rate must"),
        (["release", "1", "--reason", "", "--yes"], "--reason must"),
        (["discard", "--queue", "jobs", "--error-class", "", "--yes"], "--error-class must"),
        (["list", "--after", "x"], "--after must"),
        (["peek", ""], "QUEUE must"),
        (["enqueue", "jobs", "NaN"], "DATA is"),
        (["enqueue", "jobs", "1"], "Queue 'jobs' is group_fifo: pass --group."),
    ],
)
def test_every_command_names_its_own_arguments(make_queue, arguments, text):
    make_queue("jobs", ordering_mode="group_fifo")

    with pytest.raises(CommandError, match=f"^{text}"):
        mqlite(*arguments)
