"""Imports go downwards, and the store gets time, random values and connections from above."""

import ast
import shutil
import subprocess
import sys
from collections.abc import Iterator
from importlib.util import find_spec

import pytest

from tests.support.source import PACKAGE, ROOT, python_files, tree_of

FORBIDDEN_IN_STORE = {"datetime", "django", "os", "random", "secrets", "time", "uuid"}


def imported_packages(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=names):
                yield from (alias.name.partition(".")[0] for alias in names)
            case ast.ImportFrom(module=str(module), level=0):
                yield module.partition(".")[0]


@pytest.mark.rule("8.4")
def test_store_module_has_no_django_clock_or_random():
    imports = [
        (path.relative_to(PACKAGE), package)
        for path in python_files(PACKAGE / "store")
        for package in imported_packages(tree_of(path))
    ]

    assert "json" in {package for _, package in imports}
    assert [
        f"{path}: {package}" for path, package in imports if package in FORBIDDEN_IN_STORE
    ] == []


def test_forbidden_packages_exist():
    assert [name for name in sorted(FORBIDDEN_IN_STORE) if find_spec(name) is None] == []


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("module", "imported", "contract"),
    [
        (
            "verbs/delivery/claim.py",
            "django_mqlite.worker.delivery.pool",
            "Imports only go downwards",
        ),
        ("admin/access_keys.py", "django_mqlite.store", "The edges use the verbs, never the store"),
        ("timing.py", "django", "The store, its foundation and the client do not import Django"),
    ],
    ids=["layers", "edges", "without Django"],
)
def test_forbidden_import_breaks_its_contract(subprocesses, tmp_path, module, imported, contract):
    """`make lint` checks the contracts on the package; this test proves that they can fail."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    copy = shutil.copytree(PACKAGE, tmp_path / PACKAGE.name)
    with (copy / module).open("a", encoding="utf-8") as file:
        file.write(f"import {imported}\n")
    linter = "from importlinter.cli import lint_imports_command; lint_imports_command()"
    command = [sys.executable, "-c", linter, "--no-cache"]

    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert process.returncode == 1, process.stdout + process.stderr
    assert f"{contract} BROKEN" in " ".join(process.stdout.split())
