"""Slips that Cosmic Ray lacks: a wrong name of the same type, `min` for `max`, an omitted step."""

import ast
import random
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.mutants.name_types import Span, types_by_file
from tests.support.source import tree_of

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}
SYNONYMS = ({"pk", "id"}, {"inf", "nan"})
"""Attributes that give the same result almost everywhere."""

MODULE = "types.ModuleType"
LOGGING = re.compile(r"logger\.|_?log\w*\(")


def span(node: ast.AST) -> Span:
    return node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


def attribute_kind(node: ast.Attribute, types: dict[Span, str]) -> tuple[str, str] | None:
    """Return the types of the owner and of the attribute. Each module counts as its own type."""
    owner, kind = types.get(span(node.value), MODULE), types.get(span(node))
    return (ast.unparse(node.value) if owner == MODULE else owner, kind) if kind else None


@cache
def attributes_by_kind(files: tuple[Path, ...]) -> dict[tuple[str, str] | None, set[str]]:
    attributes = defaultdict(set)
    for path, types in types_by_file(files).items():
        for node in ast.walk(tree_of(path)):
            if isinstance(node, ast.Attribute) and (kind := attribute_kind(node, types)):
                attributes[kind].add(node.attr)
    return attributes


def other_variables(node: ast.Name, function: ast.AST, types: dict[Span, str]) -> set[str]:
    """Return the function's names of the same type that are bound at the node's line."""
    unbound = set()
    for inner in ast.walk(function):
        if isinstance(inner, ast.comprehension):
            unbound.update(re.findall(r"\w+", ast.unparse(inner.target)))
    names = [name for name in ast.walk(function) if isinstance(name, ast.Name)]
    stored = [name for name in names if isinstance(name.ctx, ast.Store)]
    unbound |= {n.id for n in stored} - {n.id for n in stored if n.lineno < node.lineno}
    kind = types.get(span(node))
    return {name.id for name in names if kind and types.get(span(name)) == kind} - unbound


def own_nodes(parent: ast.AST) -> Iterator[ast.AST]:
    """Yield the code of a function, without inner functions and the texts of logs and errors."""
    for node in parent.body if isinstance(parent, FUNCTIONS) else ast.iter_child_nodes(parent):
        is_log = isinstance(node, ast.Expr) and LOGGING.match(ast.unparse(node))
        if not (is_log or isinstance(node, (*FUNCTIONS, ast.Raise))):
            yield node
            yield from own_nodes(node)


def replacements(node: ast.AST, function: ast.AST, path: Path, files: tuple[Path, ...]) -> set[str]:
    types = types_by_file(files)[path]
    match node:
        case ast.Name(name, ast.Load()) if name in OPPOSITES:
            return {OPPOSITES[name]}
        case ast.Name(name, ast.Load()):
            return other_variables(node, function, types) - {name}
        case ast.Attribute(owner, name, ast.Load()) if node.lineno == node.end_lineno:
            others = attributes_by_kind(files)[attribute_kind(node, types)] - {name}
            others -= next((names for names in SYNONYMS if name in names), set())
            return {ast.unparse(ast.Attribute(owner, other)) for other in others}
        case ast.Expr(ast.Call() | ast.Await()) | ast.Assign([ast.Attribute() | ast.Subscript()]):
            return set() if function.name == "__init__" else {"pass"}
    return set()


def mutations(path: Path, files: tuple[Path, ...]) -> Iterator[tuple[tuple[int, int], str]]:
    """Yield one slip for each place, with its position and source. Lines keep their numbers."""
    lines = path.read_bytes().splitlines(keepends=True)
    for function in (node for node in ast.walk(tree_of(path)) if isinstance(node, FUNCTIONS)):
        for node in own_nodes(function):
            if texts := sorted(replacements(node, function, path, files)):
                first, start, last, end = span(node)
                text = random.Random(lines[first - 1]).choice(texts) + "\n" * (last - first)
                changed = lines[first - 1][:start] + text.encode() + lines[last - 1][end:]
                source = b"".join([*lines[: first - 1], changed, *lines[last:]])
                yield (first, start + 1), source.decode()
