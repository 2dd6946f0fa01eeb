"""Find and import the modules that define handlers and tasks."""

import traceback
from collections.abc import Iterable
from importlib import import_module
from types import ModuleType

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from ..exceptions import HandlersNotImported


def task_modules() -> list[ModuleType]:
    """Import and return the `tasks` module of each installed app."""
    names = modules_of_apps("tasks")
    import_modules(names)
    return [import_module(name) for name in names]


def modules_of_apps(name: str) -> list[str]:
    """Return the modules of this name in the installed apps."""
    return [
        f"{app.name}.{name}"
        for app in apps.get_app_configs()
        if app.module is not None and module_has_submodule(app.module, name)
    ]


def import_modules(modules: Iterable[str]) -> None:
    """Import the modules; raise HandlersNotImported with the app, the file and the line."""
    for module in modules:
        try:
            import_module(module)
        except (Exception, SystemExit) as error:  # a script may exit
            raise HandlersNotImported(_import_error_text(module, error)) from error


def _import_error_text(module: str, error: BaseException) -> str:
    app = apps.get_containing_app_config(module)
    app_text = f" of app {app.label!r}" if app else ""
    line = _failing_line(module, error)
    at = f" at {line}" if line else ""
    return f"Module {module!r}{app_text} cannot be imported: {type(error).__name__}{at}: {error}"


def _failing_line(module: str, error: BaseException) -> str | None:
    """Return the line of the module that failed, or of its syntax error."""
    for frame, line in traceback.walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__") == module:
            return f"{frame.f_code.co_filename}, line {line}"
    if isinstance(error, SyntaxError):
        return f"{error.filename}, line {error.lineno}"
    return None
