"""Tables: aligned lines of any length for a pipe, or fitted to the width of a terminal."""

# ruff: noqa: PLC0415 - workers resolve lazy imports, and need neither prettytable nor wcwidth

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

GAP = 2
MIN_TEXT = 20
"""The narrowest column of truncated text."""
MIN_FIRST = 12
"""The narrowest first column with longer values on lines of their own."""


class Cell(NamedTuple):
    """A printable value, and the same with the escape codes of its color."""

    text: str
    colored: str
    is_empty: bool = False
    is_number: bool = False


@dataclass(frozen=True)
class Column:
    """A column of a table; format_table() adds its cells.

    `is_text`: free text, the only kind of value that may be truncated. `is_kept`: shown even if
    every row is empty.
    """

    heading: str
    is_text: bool = False
    is_kept: bool = False
    cells: Sequence[Cell] = ()

    @cached_property
    def is_numeric(self) -> bool:
        return any(cell.is_number for cell in self.cells)

    @cached_property
    def widths(self) -> list[int]:
        import wcwidth

        return [wcwidth.width(cell.text) for cell in self.cells]

    @cached_property
    def width(self) -> int:
        return max(len(self.heading), *self.widths)

    @cached_property
    def min_width(self) -> int:
        """The width with a heading of several lines, and with free text truncated."""
        if self.is_text:
            return min(self.width, MIN_TEXT)
        return max(*map(len, self.heading.replace("-", "- ").split()), *self.widths)


def text_column(heading: str) -> Column:
    """Return a column of free text."""
    return Column(heading, is_text=True)


def format_table(
    columns: Sequence[Column], rows: Sequence[Sequence[Cell]], *, width: int | None, parts: int = 1
) -> str:
    """Return the rows as up to `parts` tables, or as records if those would exceed the width.

    Columns in which every row is empty are left out.
    """
    first, *others = (
        replace(column, cells=cells) for column, *cells in zip(columns, *rows, strict=True)
    )
    others = [c for c in others if c.is_kept or not all(cell.is_empty for cell in c.cells)]
    if width is None:
        return "\n".join(_aligned([first, *others], [c.width for c in (first, *others)]))
    room = width - min(first.min_width, MIN_FIRST)
    groups: list[list[Column]] = [[]]
    for column in others:
        if _min_width([*groups[-1], column]) > room:
            groups.append([])
        groups[-1].append(column)
    if len(groups) > parts or max(map(_min_width, groups)) > room:
        return "\n".join(_records(first, others, width))
    return "\n\n".join("\n".join(_fitted(first, group, width)) for group in groups)


def _min_width(columns: Sequence[Column]) -> int:
    return sum(GAP + column.min_width for column in columns)


def _aligned(columns: Sequence[Column], widths: Sequence[int]) -> list[str]:
    """Return the lines of a table. Headings are wrapped to these widths, and values truncated."""
    from prettytable import PrettyTable

    # The headings are a row, because prettytable's own cannot wrap or repeat.
    table = PrettyTable(header=False, border=False, padding_width=0, right_padding_width=GAP)
    for index, (column, width) in enumerate(zip(columns, widths, strict=True)):
        texts = [column.heading, *_truncated(column, width)]
        table.add_column(str(index), texts, align="r" if column.is_numeric else "l", valign="b")
        table.min_width[str(index)] = table.max_width[str(index)] = width
    return [line.rstrip() for line in table.get_string().split("\n")]


def _truncated(column: Column, width: int) -> Iterator[str]:
    from wcwidth import clip

    for cell, used in zip(column.cells, column.widths, strict=True):
        yield cell.colored if used <= width else clip(cell.colored, 0, width - 1) + "…"


def _fitted(first: Column, others: Sequence[Column], width: int) -> Iterator[str]:
    """Yield a table of this width. A first value that does not fit gets a line of its own."""
    if first.width + sum(GAP + column.width for column in others) <= width:
        yield from _aligned([first, *others], [column.width for column in (first, *others)])
        return
    room = min(first.min_width, width - _min_width(others))
    names = list(zip(first.cells, first.widths, strict=True))
    fitting = [cell if used <= room else cell._replace(text="", colored="") for cell, used in names]
    widths = [room, *_shared_widths(others, width - room)]
    lines = _aligned([replace(first, cells=fitting), *others], widths)
    yield from lines[: -len(names)]
    for (cell, used), line in zip(names, lines[-len(names) :], strict=True):
        if used > room:
            yield from _wrapped(cell.colored, width)
        yield line


def _shared_widths(columns: Sequence[Column], room: int) -> list[int]:
    """Return the widths, with the spare room divided among the columns of free text."""
    widths, spare = [column.min_width for column in columns], room - _min_width(columns)
    texts = sorted((column.width, index) for index, column in enumerate(columns) if column.is_text)
    for served, (whole, index) in enumerate(texts):
        share = min(whole - widths[index], spare // (len(texts) - served))
        widths[index] += share
        spare -= share
    return widths


def _records(first: Column, others: Sequence[Column], width: int) -> Iterator[str]:
    """Yield each row as its first value, followed by its other values with their headings."""
    for index, name in enumerate(first.cells):
        lines, used = [name.colored], first.widths[index]
        for column in others:
            if column.is_kept or not column.cells[index].is_empty:
                fact = f"{column.heading}: {column.cells[index].colored}"
                needed = GAP + len(f"{column.heading}: ") + column.widths[index]
                if used + needed <= width:
                    lines[-1] += " " * GAP + fact
                    used += needed
                else:
                    lines.append(fact)
                    used = needed
        yield from _wrapped(lines[0], width)
        for line in lines[1:]:
            yield from (" " * GAP + part for part in _wrapped(line, width - GAP))


def _wrapped(text: str, width: int) -> Iterator[str]:
    """Break the text at spaces, and inside a word only if it is longer than a whole line."""
    from wcwidth import wrap

    words = wrap(text, width, line_break="ascii", break_long_words=False, break_on_hyphens=False)
    for line in words:
        yield from wrap(line, width, line_break="ascii", break_on_hyphens=False)
