"""Find the lazily imported modules that declare tasks, handlers or schedules.

Discovery imports those, and no others, so a heavy library stays lazy. Only the source can show the
difference: a module declares work if its import calls one of DECLARING, directly or through the
project's own functions.
"""

import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import LazyImportType

from django.apps import apps

from ..utils.outlines import outline_of, reaches, sources_of, spec_of, split_path

FRAMEWORKS = ("django_mqlite", "django", "django_tasks", "celery")

DECLARING = (
    *("task", "handler", "periodic", "workflow", "register_type"),
    *("shared_task", "Celery", "register_task"),
)
"""The last names of the frameworks' decorators and functions that register something."""


def declaring_modules(paths: Iterable[str]) -> list[str]:
    """Return the modules that declare work, among those that plain imports of the paths load."""
    return list(dict.fromkeys(_declaring(paths, set())))


def _declaring(paths: Iterable[str], seen: set[str]) -> Iterator[str]:
    for path in filter(_is_of_project, paths):
        parts = split_path(path)[0].split(".")
        for module in (".".join(parts[:end]) for end in range(1, len(parts) + 1)):
            if module not in seen and module not in sys.modules:
                seen.add(module)
                outline = outline_of(module)
                # Only the import itself can decide a condition.
                if declares(module) or any(_declaring(outline.maybe_imported, seen.copy())):
                    yield module
                else:
                    yield from _declaring(outline.always_imported, seen)


def declares(module: str) -> bool:
    """Return whether the import of the module would declare a task, a handler or a schedule."""
    return reaches(outline_of(module).calls, _is_declaring, lambda path: _used_by(path, module))


def _used_by(path: str, start: str) -> list[str]:
    is_followed = path.startswith(f"{start}.") or _is_of_project(path)
    return sources_of(path, with_bodies=True) if is_followed else []


def _is_declaring(path: str) -> bool:
    return path.partition(".")[0] in FRAMEWORKS and path.rpartition(".")[2] in DECLARING


def _is_of_project(path: str) -> bool:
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
    path, seen = f"{module}.{name}", set()
    while path not in seen:
        seen.add(path)
        module, _, name = path.rpartition(".")
        if module in sys.modules:
            value = getattr(sys.modules[module], "__dict__", {}).get(name)  # getattr() could import
            if type(value) is not LazyImportType:
                return value
        elif not _is_of_project(path):
            break
        path = outline_of(module).imports.get(name, path)
    return None
