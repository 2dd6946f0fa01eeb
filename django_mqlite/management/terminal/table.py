"""Tables: aligned lines of any length for a pipe, which rich fits to the width of a terminal."""

# ruff: noqa: PLC0415 - workers and most commands print no table, so they do not import rich

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from io import StringIO
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from rich.console import RenderableType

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
        from rich.cells import cell_len

        return [cell_len(cell.text) for cell in self.cells]

    @cached_property
    def width(self) -> int:
        return max(len(self.heading), *self.widths)

    @property
    def narrow_heading(self) -> str:
        """The heading with a break after its hyphen, because rich breaks only at spaces."""
        return self.heading.replace("-", "-\n")

    @cached_property
    def min_width(self) -> int:
        """The width with a heading of several lines, and with free text truncated."""
        if self.is_text:
            return min(self.width, MIN_TEXT)
        return max(*map(len, self.narrow_heading.split()), *self.widths)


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
        return "\n".join(_aligned([first, *others]))
    # Rich would cut numbers to fit a table into too little room, so it only gets those that fit.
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


def _aligned(columns: Sequence[Column]) -> Iterator[str]:
    """Yield whole lines. Rich's table would need a millisecond for each row."""
    for row in zip(*map(_padded, columns), strict=True):
        yield (" " * GAP).join(row).rstrip()


def _padded(column: Column) -> Iterator[str]:
    texts = (column.heading, *(cell.colored for cell in column.cells))
    for text, width in zip(texts, (len(column.heading), *column.widths), strict=True):
        padding = " " * (column.width - width)
        yield padding + text if column.is_numeric else text + padding


def _fitted(first: Column, others: Sequence[Column], width: int) -> Iterator[str]:
    """Yield a table of this width. A first value that does not fit gets a line of its own."""
    if first.width + sum(GAP + column.width for column in others) <= width:
        yield from _aligned([first, *others])
        return
    from rich.table import Table
    from rich.text import Text

    room = min(first.min_width, width - _min_width(others))
    table = Table(box=None, pad_edge=False, header_style=None)
    for column in (first, *others):
        fixed = room if column is first else None if column.is_text else column.min_width
        table.add_column(
            column.narrow_heading, justify="right" if column.is_numeric else "left", width=fixed
        )
    rows = zip(first.cells, *(column.cells for column in others), strict=True)
    for cells, used in zip(rows, first.widths, strict=True):
        texts = [Text.from_ansi(cell.colored, no_wrap=True) for cell in cells]
        table.add_row(texts[0] if used <= room else None, *texts[1:])
    lines = _render(table, width)
    yield from lines[: -table.row_count]
    for cell, used, line in zip(first.cells, first.widths, lines[-table.row_count :], strict=True):
        if used > room:
            yield from _render(Text.from_ansi(cell.colored), width)
        yield line


def _records(first: Column, others: Sequence[Column], width: int) -> list[str]:
    """Return each row as its first value, followed by its other values with their headings."""
    from rich.console import Group
    from rich.padding import Padding
    from rich.text import Text

    lines: list[RenderableType] = []
    for index, name in enumerate(first.cells):
        line, used = Text.from_ansi(name.colored), first.widths[index]
        lines.append(line)
        for column in others:
            if column.is_kept or not column.cells[index].is_empty:
                fact = Text.from_ansi(f"{column.heading}: {column.cells[index].colored}")
                used += GAP + fact.cell_len
                if used <= width:
                    line.append(" " * GAP).append(fact)
                else:
                    line, used = fact, GAP + fact.cell_len
                    lines.append(Padding.indent(line, GAP))
    return _render(Group(*lines), width)


def _render(content: RenderableType, width: int) -> list[str]:
    """Return the lines. Django's style has decided on colors, so the environment has no effect."""
    from rich.console import Console

    file = StringIO()
    console = Console(
        file=file, width=width, force_terminal=False, color_system="standard", no_color=False
    )
    console.print(content)
    return [line.rstrip() for line in file.getvalue().splitlines()]
