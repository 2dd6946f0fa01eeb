"""A system check for tasks, handlers and schedules that workers do not reach.

It reads the project's source, because a module that nothing has imported has registered nothing,
and because the result must not depend on what other checks have imported.
"""

import ast
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import chain, starmap
from pathlib import Path
from sys import modules
from typing import Any, NamedTuple

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage, Info, Warning

from ..extensions.tasks import SET_TASKS, get_known_tasks, queues_of_backends
from ..handlers import get_handlers
from ..handlers.discovery import (
    broken_modules,
    followed_modules,
    handlers_can_be_read,
    is_excluded,
    module_names,
)
from ..handlers.periodic import declared_schedules
lazy from ..utils.outlines import imports_in, statements_of

DECORATORS = {
    "django_mqlite.handler": "handler",
    "django_mqlite.handlers.handler": "handler",
    "django_mqlite.periodic": "schedule of",
    "django_mqlite.handlers.periodic.periodic": "schedule of",
    "django_mqlite.task": "task",
    "django_mqlite.bulk_task": "bulk task",
    "django_mqlite.workflows.workflow": "task",
    "django.tasks.task": "task",
    "django_tasks.task": "task",
}
TASK_KINDS = ("task", "bulk task")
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


def check_declarations(**_: Any) -> list[CheckMessage]:
    """Name the handlers and schedules that workers miss, and tasks outside the task modules."""
    if not handlers_can_be_read() or broken_modules():
        return []  # W013 comes first: a broken module may be the one that imports them
    files = _project_files()
    listed = {*module_names().handlers, *module_names().tasks}
    declarations = [
        declaration
        for module, file in files.items()
        if module not in listed
        for declaration in _declarations(module, file)
    ]
    return [
        *_missing_backend(files),
        *_missed_by_workers(declarations, files),
        *_missed_by_name(declarations),
        *_refused_bulk_tasks(declarations),
    ]


def _missing_backend(files: Mapping[str, Path]) -> Iterator[CheckMessage]:
    """Warn if the project defines tasks, and has left their backend to the framework's default."""
    if settings.is_overridden("TASKS"):  # type: ignore[misc]  # the stubs take it for a setting
        return
    declarations = chain.from_iterable(starmap(_declarations, files.items()))
    if task := next((found.path for found in declarations if found.kind in TASK_KINDS), None):
        yield Warning(
            f"TASKS is not set, so enqueue() runs {task} and your other tasks immediately, in the "
            "calling process, without a worker or retries.",
            hint=f"To queue them, {SET_TASKS}. To keep running them immediately, name the "
            "framework's ImmediateBackend in TASKS.",
            id="mqlite.W046",
        )


def _missed_by_workers(
    declarations: list[Declaration], files: Mapping[str, Path]
) -> Iterator[CheckMessage]:
    registering = {found.module for found in declarations if found.kind not in TASK_KINDS}
    missed = registering - _registered_in_every_process()
    if missed:  # another check may have been the first to import a module that discovery imports
        missed -= _imported_by(module_names().all, files) & modules.keys()
    for module in sorted(missed):
        names = dict.fromkeys(
            f"the {found.kind} {found.path}"
            for found in declarations
            if found.module == module and found.kind not in TASK_KINDS
        )
        yield Warning(
            f"Workers do not import {module!r} when they start, so they can miss "
            f"{', '.join(names)}.",
            hint=f"Add `import {module}` to the `tasks` or `handlers` module of an installed app, "
            "or to a module of MQLITE['TASK_MODULES'] if you have set it. If the module is unused, "
            "add it to MQLITE['EXCLUDE_MODULES'].",
            id="mqlite.W035",
        )


def _outside_task_modules(declarations: list[Declaration], kind: str) -> list[str]:
    tasks = {found.path for found in declarations if found.kind == kind}
    return sorted(tasks - get_known_tasks().keys()) if tasks and queues_of_backends() else []


def _refused_bulk_tasks(declarations: list[Declaration]) -> Iterator[CheckMessage]:
    if missed := _outside_task_modules(declarations, "bulk task"):
        yield Warning(
            "These bulk tasks are in no task module, so workers would not find their queues, and "
            f"enqueue() refuses their calls: {', '.join(missed)}.",
            hint="Import each task into the `tasks` module of an installed app, or list its module "
            "in MQLITE['TASK_MODULES'].",
            id="mqlite.W060",
        )


def _missed_by_name(declarations: list[Declaration]) -> Iterator[CheckMessage]:
    if missed := _outside_task_modules(declarations, "task"):
        yield Info(
            "These tasks are in no task module. Workers run them, but the admin, HTTP clients and "
            f"stored schedules cannot call them by name: {', '.join(missed)}.",
            hint="Import each task into the `tasks` module of an installed app, or list its module "
            "in MQLITE['TASK_MODULES']. If you do not call them by name, add 'mqlite.I001' to "
            "SILENCED_SYSTEM_CHECKS.",
            id="mqlite.I001",
        )


def _registered_in_every_process() -> set[str]:
    """Return the modules whose decorators ran in django.setup(), or below a discovered module."""
    discovered = {*module_names().all, *followed_modules}
    locations = [handler.location for handler in get_handlers().values()]
    locations += [declared.location for declared in declared_schedules()]
    return {
        location.importers[0]
        for location in locations
        if location.importers and (location.in_setup or discovered.intersection(location.importers))
    }


def _project_files() -> dict[str, Path]:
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


def _declarations(module: str, file: Path) -> Iterator[Declaration]:
    statements = _statements(file, containing=MARKERS)
    imported = dict(_imports(module, file, statements))
    for function in statements:
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for decorator in function.decorator_list:
                called = decorator.func if isinstance(decorator, ast.Call) else decorator
                first, dot, rest = ast.unparse(called).partition(".")
                if kind := DECORATORS.get(imported.get(first, first) + dot + rest):
                    yield Declaration(kind, module, function.name)


def _imported_by(roots: Iterable[str], files: Mapping[str, Path]) -> set[str]:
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


def _statements(file: Path, *, containing: Iterable[bytes] = (b"",)) -> list[ast.stmt]:
    """Return the top-level statements of the file; none if it cannot be read."""
    with suppress(OSError):
        source = file.read_bytes()
        if any(marker in source for marker in containing):
            return statements_of(source)
    return []
