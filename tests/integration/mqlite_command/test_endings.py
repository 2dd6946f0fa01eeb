"""The commands in a shell: Ctrl-C, a closed or full output, and tables on a real terminal."""

import os
import pty
import re
import signal
import subprocess
import sys
import termios

import psutil
import pytest
from django.core.management import get_commands, load_command_class
from django.db import connections
from wcwidth import width as cell_len

from django_mqlite.management.terminal.shell_command import ShellCommand
from tests.support.engines import execute
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import ALIAS, IS_POSTGRESQL

pytestmark = pytest.mark.new_interpreter

MQLITE = f"{sys.executable} -m django mqlite"
REAPER = f"{sys.executable} -m django runreaper"
WORKER = f"{sys.executable} -m django runworker --queues jobs"
PRINTING = [
    f"{MQLITE} stats",
    f"{MQLITE} list --json --limit 9999",
    f"{MQLITE} stats --watch 0.1",
    f"{REAPER} --once",
]


@pytest.fixture
def shell(database):
    """Run a line in a shell, with buffered output; return the finished process.

    `$UNREAD` is the descriptor of a pipe whose reader has ended.
    """
    reader, unread = os.pipe()
    os.close(reader)
    database.enqueue_many("jobs", 300, {"text": "x" * 200})
    buffered = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}

    def run(line, **variables):
        return subprocess.run(
            ["bash", "-c", f"set -o pipefail; {line}"],
            cwd=ROOT,
            env={**buffered, **database.environment(), "UNREAD": str(unread), **variables},
            pass_fds=[unread],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PATIENCE * 2,
            check=False,
        )

    yield run
    os.close(unread)


def test_every_command_ends_as_a_shell_command():
    names = [name for name, app in get_commands().items() if app == "django_mqlite"]

    assert {"mqlite", "runworker", "runreaper"} <= set(names)
    for name in names:
        assert isinstance(load_command_class("django_mqlite", name), ShellCommand)


@pytest.mark.parametrize("command", PRINTING)
def test_reader_that_has_ended_is_no_error(shell, command):
    process = shell(f"{command} >&$UNREAD")

    assert process.stderr == ""
    assert process.returncode == 141


def test_reader_gets_what_it_reads(shell):
    process = shell(f"{MQLITE} list --limit 9999 | head -1")

    assert process.stdout.split() == ["id", "queue", "state", "age"]
    assert process.stderr == ""


@pytest.mark.parametrize("command", PRINTING)
def test_full_disk_is_one_sentence(shell, command):
    process = shell(f"{command} > /dev/full")

    assert process.stderr == (
        "CommandError: The output could not be written: No space left on device. What the command "
        "has changed is kept.\n"
    )
    assert process.returncode == 1


@pytest.mark.parametrize("redirection", [">&-", ">&- 2>&-", "<&-"])
def test_closed_streams_are_no_error(shell, redirection):
    process = shell(f"{REAPER} --once {redirection}")

    assert process.stderr == ""
    assert process.returncode == 0


@pytest.mark.parametrize(
    "redirection", ["> /dev/full 2> /dev/full", "<&- >&- 2>&-", ">&$UNREAD 2>&1"]
)
def test_workers_do_not_need_their_output(shell, database, redirection):
    process = shell(f"{WORKER} --burst --processes 2 {redirection}")

    assert (process.returncode, process.stderr) == (0, "")
    assert database.left() == 0


def test_worker_starts_if_warnings_of_checks_cannot_be_written(shell, database):
    declared = {"MQLITE_TEST_OPTIONS": '{"QUEUES": {"declared-later": {}}}'}

    refused = shell(f"{WORKER} --burst 2> /dev/full", **declared)

    assert (refused.returncode, database.left()) == (0, 0)
    assert "declared-later" in shell(f"{WORKER} --burst", **declared).stderr


def test_confirmation_without_stdin_is_refused(shell):
    process = shell(f"{MQLITE} cancel 1 <&-")

    assert "without a terminal: pass --yes. Nothing was done." in process.stderr
    assert process.returncode == 1


def test_failure_whose_reader_has_ended_has_no_traceback(shell):
    process = shell(f"{MQLITE} show 99999 >&$UNREAD 2>&1")

    assert process.stderr == ""
    assert process.returncode in (1, 141)


@pytest.mark.parametrize("command", ["tail", "stats --watch"])
def test_command_that_runs_until_ctrl_c_ends_with_0(database, command):
    database.queue("jobs")
    process = database.run("mqlite", *command.split(), PYTHONUNBUFFERED="1")
    wait_until(lambda: process.output, "the first output")

    process.signal(signal.SIGINT)

    assert process.ended_well()


def waits_for_lock(process, database):
    """Return whether the process is blocked. During an import, Python can drop a SIGINT."""
    if IS_POSTGRESQL:
        return database.scalar("SELECT count(*) FROM pg_locks WHERE NOT granted") > 0
    command = psutil.Process(process.pid)
    is_open = str(database.path) in {file.path for file in command.open_files()}
    return is_open and command.status() == psutil.STATUS_SLEEPING


def test_other_command_ends_with_130_after_ctrl_c(database):
    database.queue("jobs")
    with database.locked():
        process = database.run("mqlite", "pause", "jobs", MQLITE_TEST_TIMEOUT="3600")
        wait_until(lambda: waits_for_lock(process, database), "the command to wait for the lock")
        process.signal(signal.SIGINT)
        code = process.exit_code()

    assert (code, "Traceback" in process.output) == (130, False)


# Colors and tables on a terminal


@pytest.fixture
def on_terminal(database):
    """Run mqlite on a real terminal and return its output."""

    def run(*arguments, columns=40, **variables):
        ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (24, columns))
        environment = {**os.environ, **database.environment(), **variables}
        environment.pop("COLUMNS", None)
        process = subprocess.Popen(
            [*MQLITE.split(), *arguments],
            cwd=ROOT, env=environment, stdin=theirs, stdout=theirs, stderr=theirs,
        )  # fmt: skip
        os.close(theirs)
        output = b""
        while part := _read(ours):
            output += part
        os.close(ours)
        process.wait(PATIENCE)
        return output.decode()

    return run


def _read(descriptor):
    try:
        return os.read(descriptor, 65_536)
    except OSError:  # the other end is closed
        return b""


COLOR = re.compile(r"\x1b\[[0-9;]*m")


def test_terminal_gets_colors_and_its_width_is_used(database, on_terminal):
    database.enqueue("jobs")
    database.claim("jobs")[0].reject("Broken")

    text = on_terminal("stats")

    assert COLOR.search(text)
    assert max(map(len, COLOR.sub("", text).splitlines())) <= 40
    assert not COLOR.search(on_terminal("stats", "--no-color"))
    assert not COLOR.search(on_terminal("show", "9", NO_COLOR="1"))


MARKUP = "[red]:smile:[/] 1\x1b[2J"
WIDE = "注文の確認 🐘 " * 3 + "end"
ID = 9_007_199_254_740_993
RENUMBER = "UPDATE mqlite_messages SET id = %s WHERE id = %s"
LAYOUTS = {20: "records", 70: "truncated", 200: "whole"}


@pytest.fixture
def listed(database):
    """Store two messages with long ids, and return the arguments that list them."""
    for id, subject in enumerate((MARKUP, WIDE), ID):
        message = database.enqueue("jobs", 1, subject=subject, priority=1_234_567)
        execute(connections[ALIAS], RENUMBER, [id, message.pk])
    return "peek", "jobs", "--limit", "2"


@pytest.mark.parametrize("columns", LAYOUTS)
def test_text_on_a_terminal_is_not_markup(listed, on_terminal, columns):
    text = on_terminal(*listed, columns=columns)

    assert "[red]:smile:[/]" in text
    assert "\x1b" not in text


@pytest.mark.parametrize("columns", LAYOUTS)
def test_ids_and_numbers_on_a_terminal_are_whole(listed, on_terminal, columns):
    text = on_terminal(*listed, columns=columns)

    assert max(map(cell_len, text.splitlines())) <= columns
    assert {str(ID), str(ID + 1)} <= set(text.split())
    assert text.split().count("1,234,567") == 2
    assert ("priority:" in text) == (LAYOUTS[columns] == "records")
    assert ("…" in text) == (LAYOUTS[columns] == "truncated")


def test_pipe_gets_plain_lines_whatever_the_environment_says(listed, shell):
    variables = {"COLUMNS": "20", "FORCE_COLOR": "1", "TTY_COMPATIBLE": "1"}

    process = shell(f"{MQLITE} {' '.join(listed)} | cat", **variables)

    _, first, second = process.stdout.splitlines()
    assert r"[red]:smile:[/] 1\x1b[2J" in first
    assert WIDE in second
    assert "\x1b" not in process.stdout
