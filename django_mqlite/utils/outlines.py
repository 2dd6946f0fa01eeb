"""Read what a module imports and defines from its source, without importing it."""

import ast
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from itertools import accumulate, takewhile
from typing import Any, NamedTuple

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)

MAX_DEPTH = 30
"""The most packages around a module, and the most steps of a search. Messages supply names too."""


class Outline(NamedTuple):
    """The top level of a module. Every name that it refers to is given as a full dotted path."""

    imports: Mapping[str, str] = frozendict()
    """What each name is imported from."""
    always_imported: tuple[str, ...] = ()
    maybe_imported: tuple[str, ...] = ()
    """The imports inside `if` or `try`, except those for type checkers."""
    origins: Mapping[str, tuple[str, ...]] = frozendict()
    """The bases of each class, by its qualified name, and what each variable is made with."""
    bodies: Mapping[str, tuple[str, ...]] = frozendict()
    """The names that each function or class uses."""
    calls: tuple[str, ...] = ()
    """The decorators and the other functions that run when the module is imported."""


@lru_cache(maxsize=4_096)
def spec_of(module: str) -> ModuleSpec | None:
    """Return the spec of a module, or None. Unlike find_spec(), this imports no parent package."""
    parent, _, name = module.rpartition(".")
    with suppress(ImportError, ValueError):
        if not parent or module in sys.modules:
            return find_spec(module)
        package = module.count(".") < MAX_DEPTH and spec_of(parent)
        if package and package.submodule_search_locations:
            return PathFinder.find_spec(name, list(package.submodule_search_locations))
    return None


def source_of(module: str) -> str:
    """Return the source of a module, or "" if there is none."""
    spec: Any = spec_of(module)
    with suppress(AttributeError, ImportError, SyntaxError, ValueError):
        return spec.loader.get_source(spec.name) or ""
    return ""


def split_path(path: str) -> tuple[str, str]:
    """Return the module in a dotted path, and the rest of the path."""
    prefixes = accumulate(path.split(".", MAX_DEPTH), "{}.{}".format)
    module = ["", *takewhile(spec_of, prefixes)][-1]
    return module, path[len(module) + 1 :]


def statements_of(source: str | bytes) -> list[ast.stmt]:
    """Return the top-level statements; none if the source is not valid Python."""
    with (
        suppress(SyntaxError, ValueError, RecursionError),
        warnings.catch_warnings(action="ignore"),
    ):
        return ast.parse(source).body  # it warns of invalid escape sequences
    return []


def imports_in(nodes: Iterable[ast.AST], package: str) -> Iterator[tuple[str, str]]:
    """Yield the local name and the full path of everything that these statements import."""
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from ((alias.asname or alias.name, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # more dots than packages
                source = resolve_name("." * node.level + (node.module or ""), package)
                for alias in node.names:
                    yield alias.asname or alias.name, f"{source}.{alias.name}"


@lru_cache(maxsize=1_024)
def outline_of(module: str) -> Outline:
    """Return the outline of a module; it is empty if the source is missing or invalid."""
    statements, spec = statements_of(source_of(module)), spec_of(module)
    is_package = spec and spec.submodule_search_locations is not None
    package = module if is_package else module.rpartition(".")[0]
    imported = dict(imports_in((n for s in statements for n in ast.walk(s)), package))
    roots = {name.partition(".")[0]: name.partition(".")[0] for name in imported if "." in name}

    def paths(nodes: Iterable[ast.AST]) -> tuple[str, ...]:
        names = (ast.unparse(n) for n in nodes if isinstance(n, ast.Name | ast.Attribute))
        parts = (name.partition(".") for name in names)
        known = roots | imported
        return tuple(
            known.get(first, f"{module}.{first}") + dot + rest for first, dot, rest in parts
        )

    running = list(_run_at_import(statements))
    always = tuple(path for _, path in imports_in(statements, package))
    definitions = [node for node in running if isinstance(node, (*FUNCTIONS, ast.ClassDef))]
    return Outline(
        imports=imported,
        always_imported=always,
        maybe_imported=tuple(p for _, p in imports_in(running, package) if p not in always),
        origins={name: paths(nodes) for name, nodes in _origins(statements)},
        bodies={d.name: paths(n for s in d.body for n in ast.walk(s)) for d in definitions},
        calls=paths([
            *(node.func for node in running if isinstance(node, ast.Call)),
            *(decorator for node in definitions for decorator in node.decorator_list),
        ]),
    )  # fmt: skip


def _run_at_import(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield the nodes and their descendants, without the bodies of functions."""
    for node in nodes:
        yield node
        if isinstance(node, FUNCTIONS):
            yield from _run_at_import(node.decorator_list)
        elif isinstance(node, ast.If) and ast.unparse(node.test).endswith("TYPE_CHECKING"):
            yield from _run_at_import(node.orelse)
        else:
            yield from _run_at_import(ast.iter_child_nodes(node))


def _origins(nodes: Iterable[ast.AST], owner: str = "") -> Iterator[tuple[str, list[ast.AST]]]:
    for node in nodes:
        match node:
            case ast.ClassDef():
                yield owner + node.name, [*node.bases]
                yield from _origins(node.body, f"{owner}{node.name}.")
            case (
                ast.Assign(targets=[ast.Name(name)], value=value)
                | ast.AnnAssign(target=ast.Name(name), value=ast.expr() as value)
            ):
                yield owner + name, list(ast.walk(value))
            case ast.If() | ast.Try() | ast.ExceptHandler():
                yield from _origins(ast.iter_child_nodes(node), owner)


def sources_of(path: str, *, with_bodies: bool = False) -> list[str]:
    """Return the paths from which the object at this path is imported or made."""
    module, name = split_path(path)
    outline, (first, dot, rest) = outline_of(module), name.partition(".")
    if first in outline.imports and first not in outline.bodies:
        return [outline.imports[first] + dot + rest]
    if with_bodies:
        return [*outline.origins.get(first, ()), *outline.bodies.get(first, ())]
    return list(outline.origins.get(name, ()))


def reaches(
    paths: Iterable[str], is_goal: Callable[[str], bool], next_of: Callable[[str], Iterable[str]]
) -> bool:
    """Return whether one of the paths is a goal, or leads to one through `next_of`."""
    seen: set[str] = set()
    pending = set(paths)
    for _ in range(MAX_DEPTH):
        if any(map(is_goal, pending)):
            return True
        seen |= pending
        pending = {*next_of(path) for path in pending} - seen
    return False
