"""Inspect the code around a step, for two facts that Python does not expose at run time.

A `finally` block that is entered without an exception looks like any other code, yet a cancellation
must not interrupt it. And at a new step, a replay cannot see a call of version() that comes later.
"""

import ast
import dis
import linecache
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from functools import cache
from itertools import pairwise
from types import CodeType, FrameType


class Block(Enum):
    """A part of a `try` statement."""

    GUARDED = auto()
    """The body, if there is an `except` block."""
    CLEANUP = auto()
    """A `finally` block, or an `except` block that names Cancelled or ends with `raise`."""


@cache
def source_of(filename: str) -> str:
    """Return the text of a module. Call it early, because a deployment may replace the file."""
    return "".join(linecache.getlines(filename))


def enclosing_blocks(frames: Iterable[FrameType]) -> Iterator[Block]:
    """Yield the blocks that the frames are running, from the inside out."""
    for frame in frames:
        if frame.f_code.co_name == "__exit__":
            yield Block.CLEANUP
            continue
        for lines, block in _blocks_of(frame.f_code.co_filename):
            if frame.f_lineno in lines and lines.start > frame.f_code.co_firstlineno:
                yield block


@cache
def _blocks_of(filename: str) -> list[tuple[range, Block]]:
    """Return the blocks of a module with their lines, the shortest first."""
    try:
        tree = ast.parse(source_of(filename))
    except SyntaxError:  # the file has changed since its import
        return []
    blocks = [
        (range(body[0].lineno, (body[-1].end_lineno or 0) + 1), block)
        for node in ast.walk(tree)
        if isinstance(node, ast.Try | ast.TryStar)
        for body, block in _parts_of(node)
    ]
    return sorted(blocks, key=lambda item: len(item[0]))


def _parts_of(node: ast.Try | ast.TryStar) -> Iterator[tuple[list[ast.stmt], Block]]:
    if node.handlers:
        yield node.body, Block.GUARDED
    if node.finalbody:
        yield node.finalbody, Block.CLEANUP
    for handler in node.handlers:
        names_cancelled = handler.type and "'Cancelled'" in ast.dump(handler.type)
        if names_cancelled or isinstance(handler.body[-1], ast.Raise):
            yield handler.body, Block.CLEANUP


@cache
def versions_in(code: CodeType) -> frozenset[object]:
    """Return the literal names in the calls of version(). Only the loaded code can be trusted."""
    return frozenset(
        argument.argval
        for method, argument in pairwise(dis.get_instructions(code))
        if method.opname in ("LOAD_METHOD", "LOAD_ATTR")
        and (method.argval, argument.opname) == ("version", "LOAD_CONST")
    )
