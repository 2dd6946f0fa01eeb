"""The project's own Python files, whether or not they are imported.

Django's autoreloader watches imported modules. It would miss a new `tasks.py`, and the fix of a
module that failed to import.
"""

import os
import site
import sys
import sysconfig
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from django.apps import apps


def project_roots() -> set[Path]:
    """Return the directories of the import path and of the apps, except those of libraries."""
    libraries = [sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages()]
    excluded = [Path(library).resolve() for library in libraries]
    paths = [*sys.path, *(app.path for app in apps.get_app_configs())]
    roots = {Path(path).resolve() for path in paths}
    return {root for root in roots if not any(map(root.is_relative_to, excluded))}


def project_files(roots: Iterable[Path]) -> dict[str, int]:
    """Return the modification time of each module in these directories and in their packages.

    Other directories are skipped, because they may be huge, such as `media` or `node_modules`.
    """
    mtimes = {}
    seen = set(roots)
    waiting = list(seen)
    while waiting:
        for entry in _entries(waiting.pop()):
            with suppress(OSError):  # it was just deleted, or cannot be read
                if entry.name.endswith(".py") and entry.name[:-3].isidentifier():
                    mtimes[entry.path] = entry.stat().st_mtime_ns
                elif _is_package(entry) and (package := Path(entry.path)) not in seen:
                    seen.add(package)
                    waiting.append(package)
    return mtimes


def _entries(directory: Path) -> list[os.DirEntry[str]]:
    try:
        return list(os.scandir(directory))
    except OSError:  # the import path may name zip files and missing directories
        return []


def _is_package(entry: os.DirEntry[str]) -> bool:
    return entry.is_dir(follow_symlinks=False) and Path(entry.path, "__init__.py").exists()
