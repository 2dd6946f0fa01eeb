"""Find the lazily imported modules that declare tasks, handlers or schedules.

Discovery imports those, and no others, so a heavy library stays lazy. Only the source can show the
difference: a module declares work if its import calls one of DECLARING, directly or through the
project's own functions.
"""

import sys
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import accumulate
from pathlib import Path
from types import LazyImportType

from django.apps import apps

from ..utils.outlines import imported_as, outline_of, reachable, spec_of, split_path, used_by

FRAMEWORKS = ("django_mqlite", "django", "django_tasks", "celery")

DECLARING = (
    *("task", "handler", "periodic", "workflow", "register_type"),
    *("shared_task", "Celery", "register_task"),
)
"""The last names of the frameworks' decorators and functions that register something."""


def declaring_modules(paths: Iterable[str]) -> list[str]:
    """Return the modules that declare work, among those that plain imports of the paths load."""

    def next_of(module: str) -> Iterable[str]:
        return () if _is_needed(module) else _unloaded(outline_of(module).always_imported)

    return list(filter(_is_needed, reachable(_unloaded(paths), next_of)))


def _unloaded(paths: Iterable[str]) -> Iterator[str]:
    """Yield the project's modules that importing the paths would run, including their packages."""
    for path in filter(is_of_project, paths):
        modules = accumulate(split_path(path)[0].split("."), "{}.{}".format)
        yield from (module for module in modules if module not in sys.modules)


def _is_needed(module: str) -> bool:
    """Only the import of the module itself can decide the condition of one of its imports."""

    def next_of(name: str) -> Iterator[str]:
        return _unloaded(outline_of(name).always_imported + outline_of(name).maybe_imported)

    conditional = reachable(_unloaded(outline_of(module).maybe_imported), next_of)
    return declares(module) or any(map(declares, conditional))


@lru_cache(maxsize=1_024)
def declares(module: str) -> bool:
    """Return whether the import of the module would declare a task, a handler or a schedule."""
    used = reachable(outline_of(module).calls, lambda p: used_by(p) if is_of_project(p) else ())
    return any(map(_is_declaring, used))


def _is_declaring(path: str) -> bool:
    return path.partition(".")[0] in FRAMEWORKS and path.rpartition(".")[2] in DECLARING


def is_of_project(path: str) -> bool:
    """Return whether the path is in the package of an installed app, or in none that pip has."""
    package = path.partition(".")[0]
    if (
        package in FRAMEWORKS
        or package in sys.stdlib_module_names
        or not (spec := spec_of(package))
    ):
        return False
    place = Path(next(iter(spec.submodule_search_locations or ()), spec.origin or ""))
    is_app = any(app.name.partition(".")[0] == package for app in apps.app_configs.values())
    return is_app or not {"site-packages", "dist-packages"}.intersection(place.parts)


def without_import(module: str, name: str) -> object:
    """Return what a lazy import of the module names, or None if that is not loaded yet."""
    paths = reachable(
        imported_as(f"{module}.{name}"),
        lambda path: imported_as(path) if is_of_project(path) else (),
    )
    for owner, _, attribute in (path.rpartition(".") for path in paths):
        value = getattr(sys.modules.get(owner), "__dict__", {}).get(attribute)
        if value is not None and type(value) is not LazyImportType:
            return value
    return None
