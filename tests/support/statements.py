"""Every SQL statement of the store, collected from its modules, so that none is forgotten."""

import importlib
import inspect
import pkgutil
import re
from collections.abc import Iterable, Mapping
from types import ModuleType

from django_mqlite.store import VENDORS, sqlite
from django_mqlite.store.base.statement import Statement

PARAMETER = re.compile(r"%\((\w+)\)s")


def statements(package: ModuleType = sqlite) -> dict[str, Statement]:
    """Return the statements of a store, shared ones included, by their names: `claim.CLAIM`."""
    vendor = package.__name__.rpartition(".")[2]
    modules = {
        module.name: importlib.import_module(f"{package.__name__}.{module.name}")
        for module in pkgutil.iter_modules(package.__path__)
    }
    subjects = vars(VENDORS[vendor](None))
    return {
        f"{owner_name}.{name}": statement
        for owner_name, owner in [*modules.items(), *subjects.items()]
        for name, statement in statements_of(owner).items()
    }


def statements_of(owner: object) -> dict[str, Statement]:
    """Return the statements of a module, a class or an instance, by their names."""
    return dict(inspect.getmembers(owner, lambda value: isinstance(value, Statement)))


def parameters_of(statement: Statement) -> set[str]:
    return set(PARAMETER.findall(statement.sql))


def writes_of(captured: Iterable[Mapping[str, str]]) -> list[str]:
    """Return the captured queries that are not reads."""
    return [query["sql"] for query in captured if not _is_read(query["sql"])]


def _is_read(sql: str) -> bool:
    return sql.split(maxsplit=1)[0] in ("SELECT", "WITH") and not re.search(
        "INSERT|UPDATE|DELETE", sql
    )
