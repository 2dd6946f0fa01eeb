"""Mutants of Python code, from the operators of Cosmic Ray and from `slips.py`.

A mutant of a function replaces the function's code in a process that is already running.
A mutant of a constant, a default or a decorator runs its definition again.
"""

import ast
import builtins
import gc
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import dataclass, is_dataclass, replace
from functools import cache
from importlib import import_module
from itertools import accumulate, chain, product
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple, Self

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.operators.operator import Operator
from parso.tree import NodeOrLeaf

from tests.mutants import slips
from tests.mutants.base import Mutant
from tests.mutants.slips import FUNCTIONS
from tests.support.source import PACKAGE, module_of, tree_of

SUBJECTS = {
    "limits": ("choice", "pauses", "quota"),
    "queue": ("delivery/**/*", "limits/*", "sending/*"),
    "handlers": ("retries",),
    "schedules": ("dispatcher", "ticks", "runtime_ticks"),
    "task_backend": (
        "backend",
        "declaration",
        "keys",
        "many",
        "options",
        "runner",
        "task_handlers",
    ),
    "worker": ("shutdown", "stop_signals"),
    "worker/claiming": (
        *("consumer", "lost_claims", "overruns", "pending_settles", "poison_messages"),
        *("unfinished", "upkeep"),
    ),
    "worker/processes": ("child", "child_runner", "process_pool", "supervisor", "take_back"),
    "worker/running": (
        *("atomic", "cancellation_leases", "coroutines", "executor", "late_transactions"),
        *("lease_renewal", "shutdown_timeout", "timeouts"),
        *("pool", "prefetch", "receivers", "result", "thread_pool", "watcher"),
    ),
}
"""The modules that decide what happens to a message, by folder."""

FOLDERS = {
    path: folder
    for folder, patterns in SUBJECTS.items()
    for pattern in patterns
    for path in PACKAGE.glob(f"{folder}/{pattern}.py")
}
FILES = tuple(sorted(FOLDERS))
BAD_SYNTAX = re.compile(r"not \w+ :=")

# Cosmic Ray replaces each operator with every other one. Nobody writes `>>` for `+`, and such easy
# catches would fill the sample. These families contribute only their plausible mistakes.
FAMILIES = re.compile(r"Replace(?:Binary|Comparison|Unary)Operator_(\w+)")
PLAUSIBLE = {
    "Add_Sub", "Sub_Add", "Mul_Div", "Mul_Add", "Div_Mul", "Div_FloorDiv", "FloorDiv_Mul",
    "Mod_FloorDiv", "Pow_Mul", "BitOr_BitAnd", "BitAnd_BitOr", "Delete_Not", "Delete_USub",
    "Eq_NotEq", "NotEq_Eq", "Is_IsNot", "IsNot_Is", "Lt_LtE", "Lt_GtE", "LtE_Lt", "LtE_Gt",
    "LtE_Eq", "Gt_GtE", "Gt_LtE", "GtE_Gt", "GtE_Lt", "GtE_Eq",
}  # fmt: skip


@dataclass(frozen=True, kw_only=True)
class PythonMutant(Mutant):
    path: Path
    source: str
    definition: int | None
    """The first line of the mutated statement, if that runs on import."""

    def apply(self) -> None:
        if self.definition:
            define_again(self.path, ast.parse(self.source), self.definition)
        else:
            replace_code(self.path, compile(self.source, str(self.path), "exec"))

    def control(self) -> Self:
        return replace(self, name="", places=(), source=self.path.read_text("utf-8"))


def define_again(path: Path, tree: ast.Module, line: int) -> None:
    """Run the statement at a line, and rebind its names wherever they were imported.

    The defaults of the module's functions follow. Other derived values stay as they are.
    """
    owner = module = import_module(module_of(path))
    node = next(node for node in tree.body if node.end_lineno >= line)
    if isinstance(node, ast.ClassDef):
        kind = getattr(module, node.name)
        member = next(member for member in node.body if member.end_lineno >= line)
        has_fields = is_dataclass(kind) or issubclass(kind, tuple)  # those are compiled
        if line >= node.body[0].lineno and (isinstance(member, FUNCTIONS) or not has_fields):
            owner, node = kind, member
    defined: dict[str, object] = {}
    exec(compile(ast.Module([node], []), str(path), "exec"), vars(module), defined)
    for name in defined.keys() & vars(owner).keys():
        rebind(owner, name, defined[name])
    for later in (other for other in tree.body if isinstance(other, FUNCTIONS)):
        if later.lineno > line and defined.keys() & map(ast.unparse, later.args.defaults):
            define_again(path, tree, later.lineno)


def rebind(owner: object, name: str, value: object) -> None:
    old = vars(owner)[name]
    if isinstance(owner, type) and hasattr(value, "__set_name__"):
        value.__set_name__(owner, name)
    modules = [m for path, m in sys.modules.items() if path.startswith((PACKAGE.name, "tests."))]
    for holder in (owner, *modules, *manager_classes()):
        if name in vars(holder) and vars(holder)[name] is old:
            setattr(holder, name, value)


def manager_classes() -> set[type]:
    """Return the classes of the managers, which have copies of the operations that load lazily."""
    managers = vars(import_module("django_mqlite.managers")).values()
    return {base for kind in managers if isinstance(kind, type) for base in kind.__mro__}


def nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


@cache
def live_functions() -> list[FunctionType]:
    """Return the functions of the subjects, including those that a decorator hides."""
    files = {import_module(module_of(path)).__file__ for path in FILES}
    gc.unfreeze()
    functions = [value for value in gc.get_objects() if type(value) is FunctionType]
    gc.freeze()
    return [function for function in functions if function.__code__.co_filename in files]


def replace_code(path: Path, module: CodeType) -> None:
    codes = {(code.co_qualname, code.co_firstlineno): code for code in nested_code(module)}
    for function in live_functions():
        if (old := function.__code__).co_filename == str(path):
            function.__code__ = codes[old.co_qualname, old.co_firstlineno]


class Place(NamedTuple):
    """A statement, under a name that does not change when its line moves."""

    name: str
    scope: str
    node: ast.stmt
    in_function: bool

    @property
    def lines(self) -> range:
        first = [*getattr(self.node, "decorator_list", ()), self.node][0]
        return range(first.lineno, self.node.end_lineno + 1)


def places_of(path: Path, tree: ast.Module) -> list[Place]:
    """Return the statements of a module, the outer ones first."""
    lines = path.read_text("utf-8").splitlines()

    def walk(parent, outer, in_function):
        for node in ast.iter_child_nodes(parent):
            scope = f"{outer}.{node.name}" if hasattr(node, "decorator_list") else outer
            if isinstance(node, ast.stmt):
                yield Place(f"{scope}: {lines[node.lineno - 1].strip()}", scope, node, in_function)
            yield from walk(node, scope, in_function or isinstance(node, FUNCTIONS))

    return list(walk(tree, f"{path.parent.name}.{path.stem}", False))


class Probes(ast.NodeTransformer):
    def __init__(self, places: list[Place]) -> None:
        self.names = {place.node: place.name for place in places if place.in_function}

    def visit(self, node: ast.AST) -> ast.AST | list[ast.AST]:
        self.generic_visit(node)
        if node not in self.names:
            return node
        call = ast.Call(ast.Name("__reach__", ast.Load()), [ast.Constant(self.names[node])], [])
        return [ast.fix_missing_locations(ast.copy_location(ast.Expr(call), node)), node]


def watch(reach: Callable[[str], None]) -> None:
    """Call `reach` before each statement of the subjects. A tracer would slow down all code."""
    builtins.__reach__ = reach
    for path in FILES:
        tree = tree_of(path)
        replace_code(path, compile(Probes(places_of(path, tree)).visit(tree), str(path), "exec"))


def affected_by(place: Place, places: list[Place]) -> tuple[str, ...]:
    """Return the statements that depend on a place; if in doubt, all of the module's."""
    if place.in_function:
        return (place.name,)
    running = [other for other in places if other.in_function]
    if isinstance(place.node, FUNCTIONS):
        running = [other for other in running if other.scope == place.scope]
    elif constant := re.search(r": ([A-Z_]+) = ", place.name):
        running = [other for other in running if constant[1] in other.name] or running
    return tuple(other.name for other in running)


def typing_only(tree: ast.Module) -> Iterator[ast.AST]:
    """Yield the annotations, and the other code that only type checkers read."""
    for node in ast.walk(tree):
        yield from filter(None, (getattr(node, name, None) for name in ("annotation", "returns")))
        match node:
            case ast.If(test=ast.Name("TYPE_CHECKING")):
                yield node
            case ast.Assign(targets=[ast.Name(alias)]) if re.match("[A-Z][a-z]", alias):
                yield node


@cache
def operators() -> list[Operator]:
    families = {name: FAMILIES.search(name) for name in sorted(plugins.operator_names())}
    names = [name for name, family in families.items() if not family or family[1] in PLAUSIBLE]
    return [kind() for kind in map(plugins.get_operator, names) if not kind.arguments()]


def is_mutable(node: NodeOrLeaf) -> bool:
    """Leave out the markers in parameters and unpackings, which look like arithmetic."""
    return node not in ("*", "**", "/") or node.parent.type in ("term", "power")


def mutations(source: str) -> Iterator[tuple[tuple[int, int], str]]:
    """Yield the position and the source of each mutation. All lines keep their numbers."""
    offsets = [0, *accumulate(map(len, source.splitlines(keepends=True)))]
    for node, operator in product(filter(is_mutable, ast_nodes(get_ast(source))), operators()):
        for index, ((line, column), _) in enumerate(operator.mutation_positions(node)):
            mutated = operator.mutate(deepcopy(node, {id(node.parent): node.parent}), index)
            old, new = node.get_code(), mutated.get_code() if mutated else ""
            new += "\n" * (old.count("\n") - new.count("\n"))
            end = offsets[node.end_pos[0] - 1] + node.end_pos[1]
            yield (line, column + 1), source[: end - len(old)] + new + source[end:]


def mutants_of(path: Path) -> Iterator[PythonMutant]:
    original, tree, seen = path.read_text("utf-8"), tree_of(path), Counter()
    places = places_of(path, tree)
    types = [
        ((n.lineno, n.col_offset), (n.end_lineno, n.end_col_offset)) for n in typing_only(tree)
    ]
    for position, source in chain(mutations(original), slips.mutations(path, FILES)):
        if any(start <= position <= end for start, end in types) or BAD_SYNTAX.search(source):
            continue
        place = [place for place in places if position[0] in place.lines][-1]
        old, new = (" ".join(s.splitlines()[position[0] - 1].split()) for s in (original, source))
        name = f"{place.scope}: {old} => {new or 'nothing'}"
        seen[name] += 1
        yield PythonMutant(
            name=name if seen[name] == 1 else f"{name} #{seen[name]}",
            places=affected_by(place, places),
            definition=None if place.in_function else place.node.lineno,
            folder=FOLDERS[path],
            path=path,
            source=source,
        )


def mutants() -> Iterator[PythonMutant]:
    for path in FILES:
        yield from mutants_of(path)
