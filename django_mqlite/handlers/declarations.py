"""Find tasks, handlers and schedules in the project's source, without importing it."""

import ast
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from sys import modules
from typing import NamedTuple

from django.apps import apps

from ..utils.outlines import imports_in, statements_of
from .discovery import is_excluded, module_names

DECORATORS = {
    "django_mqlite.handler": "handler",
    "django_mqlite.handlers.handler": "handler",
    "django_mqlite.periodic": "schedule of",
    "django_mqlite.handlers.periodic.periodic": "schedule of",
    "django_mqlite.task": "task",
    "django_mqlite.workflows.workflow": "task",
    "django.tasks.task": "task",
    "django_tasks.task": "task",
}
MARKERS = (b"django_mqlite", b"django.tasks", b"django_tasks")
"""A file without any of these is not parsed."""

SKIPPED = ("test", "tests", "test_*", "tests_*", "*_test", "*_tests", "conftest", "migrations")


class Declaration(NamedTuple):
    """A decorated function. `kind` is a value of DECORATORS."""

    kind: str
    module: str
    function: str

    @property
    def path(self) -> str:
        return f"{self.module}.{self.function}"


def project_files() -> dict[str, Path]:
    """Return the files of the project's own apps and of its URLconf's package, by module."""
    packages = {app.name: app.path for app in apps.get_app_configs() if app.name != "django_mqlite"}
    for urls in module_names().urls:
        package = urls.rpartition(".")[0]
        for path in getattr(modules.get(package), "__path__", ()):
            packages[package] = path
    return {
        module: file
        for package, path in packages.items()
        if not {"site-packages", "dist-packages"}.intersection(Path(path).parts)
        for module, file in _files_below(package, Path(path))
        if not is_excluded(module)
    }


def _files_below(package: str, directory: Path) -> Iterator[tuple[str, Path]]:
    if _is_skipped(package.rpartition(".")[2]):
        return
    with suppress(OSError):
        for name in sorted(entry.name for entry in directory.iterdir()):
            stem = name.removesuffix(".py")
            if name == "__init__.py":
                yield package, directory / name
            elif stem != name and not _is_skipped(stem):
                yield f"{package}.{stem}", directory / name
            elif name.isidentifier() and (directory / name / "__init__.py").exists():
                yield from _files_below(f"{package}.{name}", directory / name)


def _is_skipped(name: str) -> bool:
    return not name.isidentifier() or any(fnmatchcase(name, pattern) for pattern in SKIPPED)


def mentions(file: Path, *words: bytes) -> bool:
    """Return whether the file can be read, and contains any of the words."""
    with suppress(OSError):
        source = file.read_bytes()
        return any(word in source for word in words)
    return False


def declarations_in(module: str, file: Path) -> Iterator[Declaration]:
    statements = _statements(file) if mentions(file, *MARKERS) else []
    imported = dict(_imports(module, file, statements))
    for function in statements:
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for decorator in function.decorator_list:
                called = decorator.func if isinstance(decorator, ast.Call) else decorator
                first, dot, rest = ast.unparse(called).partition(".")
                if kind := DECORATORS.get(imported.get(first, first) + dot + rest):
                    yield Declaration(kind, module, function.name)


def imported_by(roots: Iterable[str], files: Mapping[str, Path]) -> set[str]:
    """Return the roots, and the project's modules that their import statements lead to."""
    reached, pending = set(), list(roots)
    while pending:
        module = pending.pop()
        if module and module not in reached:
            reached.add(module)
            pending.append(module.rpartition(".")[0])
            if file := files.get(module):
                pending += [path for _, path in _imports(module, file, _statements(file))]
    return reached


def _imports(module: str, file: Path, statements: list[ast.stmt]) -> Iterator[tuple[str, str]]:
    package = module if file.name == "__init__.py" else module.rpartition(".")[0]
    return imports_in(statements, package)


def _statements(file: Path) -> list[ast.stmt]:
    """Return the top-level statements of the file; none if it cannot be read."""
    with suppress(OSError):
        return statements_of(file.read_bytes())
    return []
