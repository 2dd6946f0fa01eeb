"""Conventions that a reviewer would otherwise check in every change."""

import re

import pytest

from django_mqlite import exceptions
from django_mqlite.exceptions import MqliteError
from tests.support.source import PACKAGE, ROOT, python_files, text_files

MACHINE_PATH = re.compile(r"(?<![\w.~-])/(root|home|work|Users)/\w")
LEFTOVER = re.compile(r"\b(TOD[O]|FIXM[E]|XX[X])\b")
ERROR_PATH = re.compile(r"django_mqlite\.exceptions\.([A-Z]\w+)")


@pytest.mark.parametrize("pattern", [MACHINE_PATH, LEFTOVER], ids=["machine path", "leftover"])
def test_files_have_no_machine_path_or_leftover(pattern):
    matches = [
        f"{path.relative_to(ROOT)}:{number}: {line.strip()}"
        for path in text_files()
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
        if pattern.search(line)
    ]

    assert matches == []


def test_errors_named_by_path_exist():
    """Failures are stored with the path of their class, which is imported when they are read."""
    named = {
        name
        for path in python_files(PACKAGE)
        for name in ERROR_PATH.findall(path.read_text(encoding="utf-8"))
    }

    assert len(named) >= 5
    assert [n for n in named if not issubclass(getattr(exceptions, n, int), MqliteError)] == []


def test_loggers_are_guarded():
    """A log handler that raises would otherwise fail a task, or end the renewal of its lease."""
    unguarded = re.compile(r"^logger = logging\.getLogger", flags=re.MULTILINE)

    assert [
        path for path in python_files(PACKAGE) if unguarded.search(path.read_text("utf-8"))
    ] == []
