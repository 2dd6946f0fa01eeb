"""A system check for tasks, handlers and schedules that workers do not reach.

It reads the project's source, because a module that nothing has imported has registered nothing,
and because the result must not depend on what other checks have imported.
"""

from collections.abc import Iterator, Mapping
from itertools import chain, starmap
from pathlib import Path
from sys import modules
from typing import Any

from django.conf import settings
from django.core.checks import CheckMessage, Info, Warning

from ..extensions.tasks import SET_TASKS, get_known_tasks, queues_of_backends
from ..handlers import get_handlers
from ..handlers.discovery import (
    broken_modules,
    followed_modules,
    handlers_can_be_read,
    module_names,
)
from ..handlers.periodic import declared_schedules
lazy from ..handlers.declarations import Declaration, declarations_in, imported_by, project_files


def check_declarations(**_: Any) -> list[CheckMessage]:
    """Name the handlers and schedules that workers miss, and tasks outside the task modules."""
    if not handlers_can_be_read() or broken_modules():
        return []  # W013 comes first: a broken module may be the one that imports them
    files = project_files()
    listed = {*module_names().handlers, *module_names().tasks}
    declarations = [
        declaration
        for module, file in files.items()
        if module not in listed
        for declaration in declarations_in(module, file)
    ]
    return [
        *_missing_backend(files),
        *_missed_by_workers(declarations, files),
        *_missed_by_name(declarations),
    ]


def _missing_backend(files: Mapping[str, Path]) -> Iterator[CheckMessage]:
    """Warn if the project defines tasks, and has left their backend to the framework's default."""
    if settings.is_overridden("TASKS"):  # type: ignore[misc]  # the stubs take it for a setting
        return
    declarations = chain.from_iterable(starmap(declarations_in, files.items()))
    if task := next((found.path for found in declarations if found.kind == "task"), None):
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
    registering = {found.module for found in declarations if found.kind != "task"}
    missed = registering - _registered_in_every_process()
    if missed:  # another check may have been the first to import a module that discovery imports
        missed -= imported_by(module_names().all, files) & modules.keys()
    for module in sorted(missed):
        names = dict.fromkeys(
            f"the {found.kind} {found.path}"
            for found in declarations
            if found.module == module and found.kind != "task"
        )
        yield Warning(
            f"Workers do not import {module!r} when they start, so they can miss "
            f"{', '.join(names)}.",
            hint=f"Add `import {module}` to the `tasks` or `handlers` module of an installed app, "
            "or to a module of MQLITE['TASK_MODULES'] if you have set it. If the module is unused, "
            "add it to MQLITE['EXCLUDE_MODULES'].",
            id="mqlite.W035",
        )


def _missed_by_name(declarations: list[Declaration]) -> Iterator[CheckMessage]:
    tasks = {found.path for found in declarations if found.kind == "task"}
    if tasks and queues_of_backends() and (missed := sorted(tasks - get_known_tasks().keys())):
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
