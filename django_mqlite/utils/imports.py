"""Imports that are pending or in progress.

With PYTHON_LAZY_IMPORTS=all, every import at the top of a module waits until its name is used.
"""

import sys
from traceback import walk_stack
from types import FrameType, LazyImportType

EXECUTOR = "django_mqlite.worker.running.executor"


def has_lazy_imports(module: str) -> bool:
    """Return whether the loaded module has a pending import."""
    names = getattr(sys.modules.get(module), "__dict__", {})
    return LazyImportType in map(type, names.values())


def resolve_imports(*modules: str) -> None:
    """Run the pending imports of these loaded modules, in the order of their statements."""
    for module in (sys.modules[name] for name in modules):
        for name, value in vars(module).copy().items():
            if type(value) is LazyImportType:
                getattr(module, name)


def is_importing(frame: FrameType | None) -> bool:
    """Return whether the frame belongs to an import that a task or handler has started.

    An exception there would leave a package half imported, and many cannot be imported again.
    """
    for outer, _ in walk_stack(frame) if frame else ():
        if (module := str(outer.f_globals.get("__name__"))) in (EXECUTOR, "importlib._bootstrap"):
            return module != EXECUTOR
    return False
