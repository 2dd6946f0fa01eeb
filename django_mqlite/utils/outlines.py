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
    """The top level of a module. A name that it uses is given as `module.name`."""

    imports: tuple[tuple[str, str], ...]
    """Each imported name, or `*`, with the full path of its object."""
    always_imported: tuple[str, ...]
    maybe_imported: tuple[str, ...]
    """The imports inside `if` or `try`, except those for type checkers."""
    origins: Mapping[str, tuple[str, ...]]
    """The bases of each class by its qualified name, and the value or maker of each variable."""
    uses: Mapping[str, tuple[str, ...]]
    """All names in the body of each function or class, and in the value of each variable."""
    calls: tuple[str, ...]
    """The functions, decorators and base classes that the import of the module calls."""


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


def _source_of(module: str) -> str:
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
    statements, spec = statements_of(_source_of(module)), spec_of(module)
    is_package = spec and spec.submodule_search_locations is not None
    package = module if is_package else module.rpartition(".")[0]

    def paths(nodes: Iterable[ast.AST]) -> tuple[str, ...]:
        names = (node for node in nodes if isinstance(node, ast.Name | ast.Attribute))
        return tuple(f"{module}.{ast.unparse(name)}" for name in names)

    running, bindings = list(_run_at_import(statements)), list(_bindings(statements))
    always = tuple(path for _, path in imports_in(statements, package))
    return Outline(
        imports=tuple(imports_in(_descendants(statements), package)),
        always_imported=always,
        maybe_imported=tuple(p for _, p in imports_in(running, package) if p not in always),
        origins={name: paths(origins) for name, origins, _ in bindings},
        uses={name: paths(_descendants(body)) for name, _, body in bindings},
        calls=paths(*_called_by(node) for node in running),
    )


def _called_by(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.Call():
            return [node.func]
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            return node.decorator_list
        case ast.ClassDef():  # a base or a metaclass may register each class
            return [*node.decorator_list, *node.bases, *(option.value for option in node.keywords)]
    return []


def _descendants(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    return (*ast.walk(node) for node in nodes)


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


def _bindings(nodes: Iterable[ast.AST], owner: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield the qualified name, the origins and the body of everything that the nodes define."""
    for node in nodes:
        match node:
            case ast.ClassDef():
                yield owner + node.name, node.bases, [*node.bases, *node.body]
                yield from _bindings(node.body, f"{owner}{node.name}.")
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                yield owner + node.name, [], node.body
            case (
                ast.Assign(targets=[ast.Name(name)], value=value)
                | ast.AnnAssign(target=ast.Name(name), value=ast.expr() as value)
            ):
                yield owner + name, [value.func if isinstance(value, ast.Call) else value], [value]
            case ast.If() | ast.Try() | ast.ExceptHandler():
                yield from _bindings(ast.iter_child_nodes(node), owner)


def imported_as(path: str) -> list[str]:
    """Return the paths from which the path's module may import its object."""
    module, name = split_path(path)
    outline, (first, dot, rest) = outline_of(module), name.partition(".")
    paths = [source + dot + rest for local, source in outline.imports if local == first]
    if any(local.startswith(f"{first}.") for local, _ in outline.imports):  # `import a.b` binds a
        paths.append(name)
    stars = (source.removesuffix("*") + name for local, source in outline.imports if local == "*")
    return paths if paths or first in outline.uses or not name else list(stars)


def origins_of(path: str) -> list[str]:
    """Return the paths of the object's imports, bases, value or maker."""
    module, name = split_path(path)
    return [*imported_as(path), *outline_of(module).origins.get(name, ())]


def used_by(path: str) -> list[str]:
    """Return the paths of the object's imports, and of all that its definition uses."""
    module, name = split_path(path)
    return [*imported_as(path), *outline_of(module).uses.get(name.partition(".")[0], ())]


def reachable(paths: Iterable[str], next_of: Callable[[str], Iterable[str]]) -> Iterator[str]:
    """Yield the paths, and those to which they lead through `next_of`, the nearest first."""
    seen: set[str] = set()
    pending = set(paths)
    for _ in range(MAX_DEPTH):
        yield from sorted(pending)
        seen |= pending
        pending = {*next_of(path) for path in pending} - seen
