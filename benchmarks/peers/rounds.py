"""The selection of rounds, contenders and parts, and the cells that summarize the rounds."""

import os
import statistics
from collections.abc import Iterable

ROUNDS = int(os.environ.get("MQLITE_BENCHMARK_ROUNDS", "3"))

Rounds = list[dict[str, float]]
"""The figures of each round, by column."""


def selected_keys(keys: Iterable[str], *, kind: str = "contender") -> list[str]:
    """Return the keys, or those of them that the environment selects."""
    known = list(dict.fromkeys(keys))
    selection = os.environ.get(f"MQLITE_BENCHMARK_{kind.upper()}S")
    selected = selection.split(",") if selection else known
    if unknown := [key for key in selected if key not in known]:
        raise SystemExit(f"{unknown[0]!r} is not a {kind}: use some of {','.join(known)}.")
    return [key for key in known if key in selected]


def ratios(our_rounds: Rounds, their_rounds: Rounds) -> Rounds:
    return [
        {column: ours[column] / theirs[column] for column in ours.keys() & theirs.keys()}
        for ours, theirs in zip(our_rounds, their_rounds, strict=True)
    ]


def cells(rounds: Rounds, decimals: dict[str, int]) -> dict[str, str]:
    return {
        column: cell([figures[column] for figures in rounds if column in figures], places)
        for column, places in decimals.items()
    }


def cell(values: list[float], places: int) -> str:
    """Return the median and the spread, or a dash without values."""
    if not values:
        return "–"
    median, low, high = (f"{pick(values):.{places}f}" for pick in (statistics.median, min, max))
    return f"{median} ({low}–{high})"
