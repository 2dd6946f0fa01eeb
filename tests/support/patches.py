"""List the package's code in foreign objects. A project imports a copy of this in its settings."""

import logging
import sys
from functools import partial
from pathlib import Path
from types import FunctionType

from django.apps import apps
from django.contrib import admin
from django.core.cache import caches
from django.db import connections

_audit_hooks = []
_add_audit_hook = sys.addaudithook
sys.addaudithook = lambda hook: (_audit_hooks.append(hook), _add_audit_hook(hook))


def is_own(value):
    if type(value) is partial:
        return any(map(is_own, (value.func, *value.keywords.values())))
    if type(value) is FunctionType:  # wraps() has copied the module's name
        return value.__globals__.get("__name__", "").startswith("django_mqlite")
    kind = value if issubclass(type(value), type) else type(value)
    return any(str(base.__module__).startswith("django_mqlite") for base in kind.__mro__)


def modules_and_classes():
    for name, module in list(sys.modules.items()):
        if not name.startswith(("django_mqlite", "shop", "__main__", "__mp_main__")):
            yield name, (attributes := dict(getattr(module, "__dict__", {})))
            for kind in attributes.values():
                if issubclass(type(kind), type) and kind.__module__ == name:
                    yield kind.__name__, vars(kind)


def owners():
    """Yield the name and the attributes of each module, class and long-lived object."""
    yield from modules_and_classes()
    yield "AdminSite", vars(admin.site._wrapped)
    yield "caches", vars(caches)
    for model in apps.get_models():
        for field in model._meta.get_fields() if not is_own(model) else ():
            yield str(field), vars(field)
    for connection in connections.all():
        if not connection.settings_dict["ENGINE"].startswith("django_mqlite"):
            yield connection.alias, {"__class__": type(connection)}
            yield f"{connection.alias}.creation", vars(connection.creation)
        yield f"{connection.alias}.introspection", vars(connection.introspection)


def patches():
    for connection in connections.all():
        connection.ensure_connection()
    replaced = (f"{owner}.{n}" for owner, values in owners() for n in values if is_own(values[n]))
    loggers = [name for name in logging.root.manager.loggerDict if "mqlite" not in name]
    return sorted(
        {name for name in replaced if not name.endswith(".connection")}  # a back reference
        | {f"filter {n}" for n in loggers if any(map(is_own, logging.getLogger(n).filters))}
        | {f"audit {Path(hook.__code__.co_filename).stem}" for hook in _audit_hooks}
        | {f"import {finder.name}" for finder in sys.meta_path if is_own(finder)}
    )
