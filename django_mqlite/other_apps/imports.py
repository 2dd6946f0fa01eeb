"""Call a function after a module is imported.

django-dbbackup reads its settings on import. If the package imported it at startup, a test that
overrides STORAGES would write its backups among the real ones.
"""

import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, NamedTuple


def after_import(name: str, callback: Callable[[ModuleType], None]) -> None:
    """Pass the module to `callback`: now if it is imported, and otherwise when it is."""
    if name in sys.modules:
        callback(sys.modules[name])
    else:
        sys.meta_path.insert(0, _Finder(name, callback))


class _Finder(NamedTuple):
    name: str
    callback: Callable[[ModuleType], None]

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name != self.name or (spec := PathFinder.find_spec(name, path, target)) is None:
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def exec_module(module: ModuleType) -> None:
            execute(module)
            if module.__name__ == name:  # the modules of a ZIP file share their loader
                # A new list, because another thread's import may be iterating over this one.
                sys.meta_path = [finder for finder in sys.meta_path if finder is not self]
                self.callback(module)

        loader.exec_module = exec_module
        return spec
