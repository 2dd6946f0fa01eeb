"""Find the `try` blocks around a step, which Python does not expose at run time.

A `finally` block that is entered without an exception looks like any other code, yet a cancellation
must not interrupt it.
"""

import ast
import linecache
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from functools import cache
from types import FrameType


class Block(Enum):
    """A part of a `try` statement."""

    GUARDED = auto()
    """The body, if there is an `except` block."""
    FINALLY = auto()
    """A `finally` block, or the exit of a context manager."""
    CANCELLED = auto()
    """An `except` block that names Cancelled."""
    UNDOING = auto()
    """Another `except` block that always ends with `raise`."""
    RETURNING = auto()
    """Another `except` block that ends by returning a constant."""


CLEANUP = frozenset((Block.FINALLY, Block.CANCELLED, Block.UNDOING))


@cache
def source_of(filename: str) -> str:
    """Return the text of a module. Call it early, because a deployment may replace the file."""
    return "".join(linecache.getlines(filename))


def enclosing_blocks(frames: Iterable[FrameType]) -> Iterator[Block]:
    """Yield the blocks that the frames are running, from the inside out."""
    for frame in frames:
        if frame.f_code.co_name == "__exit__":
            yield Block.FINALLY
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
        yield node.finalbody, Block.FINALLY
    for handler in node.handlers:
        names_cancelled = handler.type and "'Cancelled'" in ast.dump(handler.type)
        last, returns = handler.body[-1], any(isinstance(n, ast.Return) for n in ast.walk(handler))
        if names_cancelled:
            yield handler.body, Block.CANCELLED
        elif isinstance(last, ast.Raise) and not returns:
            yield handler.body, Block.UNDOING
        elif isinstance(last, ast.Return) and isinstance(last.value, ast.Constant | None):
            yield handler.body, Block.RETURNING
