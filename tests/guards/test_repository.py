"""Conventions that a reviewer would otherwise check in every change."""

import ast
import re
import tomllib

import pytest

from django_mqlite import exceptions
from django_mqlite.exceptions import MqliteError
from django_mqlite.utils import extras
from tests.support.source import PACKAGE, ROOT, python_files, text_files, tree_of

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


def test_package_deprecates_nothing():
    """A name that goes is removed at once, and the changelog has the upgrade step."""
    sources = {path: path.read_text(encoding="utf-8") for path in python_files(PACKAGE)}

    assert [path for path in sources if "DeprecationWarning" in sources[path]] == []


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


def texts_of_the_package():
    """Yield each file's name with its strings, except docstrings and the SQL of migrations."""
    for path in python_files(PACKAGE):
        nodes = [] if "migrations" in path.parts else list(ast.walk(tree_of(path)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.Constant) and node not in docstrings:
                yield path.name, str(node.value)
    for path in PACKAGE.rglob("*.html"):
        yield path.name, path.read_text(encoding="utf-8")


def test_messages_name_no_page_and_only_one_has_the_pip_command():
    """The wheel does not contain the manual."""
    texts = list(texts_of_the_package())

    assert [name for name, text in texts if re.search(r"\w\.md\b|\bdocs/", text)] == []
    assert {name for name, text in texts if re.search("pip install|extra `", text)} == {"extras.py"}


def test_hints_name_existing_extras_and_the_source_of_the_manual():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    source = "".join(path.read_text(encoding="utf-8") for path in python_files(PACKAGE))
    command = f'pip install "{extras.PACKAGE}[sqlite]"'

    named = set(re.findall(r"describe_extra\('(.+?)'\)", source))

    assert {"http", "celery"} <= named <= set(project["optional-dependencies"])
    assert command in extras.describe_extra("sqlite")
    assert command in (ROOT / "docs" / "installation.md").read_text(encoding="utf-8")
