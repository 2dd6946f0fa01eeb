"""Timing for the scenarios, and a description of the environment."""

import os
import platform
import statistics
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

import django
import psutil
from django.db import connection

Row = dict[str, object]

ROUNDS = int(os.environ.get("MQLITE_BENCHMARK_ROUNDS", "7"))
"""Rounds per contender. Contenders alternate, so that the machine's load affects all of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """The spread of one operation's time, in microseconds."""

    name: str
    times: int
    median: float
    p90: float
    worst: float


def figure(name: str, samples_us: list[float]) -> Figure:
    """Return the figure of these samples; quote its median."""
    ordered = sorted(samples_us)
    return Figure(
        name=name,
        times=len(ordered),
        median=round(statistics.median(ordered), 1),
        p90=round(ordered[int(len(ordered) * 0.9)], 1),
        worst=round(ordered[-1], 1),
    )


def timed(operation: Callable[[], Any]) -> tuple[float, Any]:
    """Return the microseconds and the result of the operation."""
    started = time.perf_counter()
    result = operation()
    return (time.perf_counter() - started) * 1e6, result


def spread(values: list[float]) -> str:
    """Return the minimum and the maximum."""
    return f"{min(values):.0f}–{max(values):.0f}"


def percentiles(samples_ms: list[float]) -> Mapping[str, float]:
    """Return percentiles in milliseconds."""
    ordered = sorted(samples_ms)
    return {
        "p50 ms": round(statistics.median(ordered), 2),
        "p99 ms": round(ordered[max(0, int(len(ordered) * 0.99) - 1)], 2),
        "max ms": round(ordered[-1], 1),
    }


SETTINGS = {
    "sqlite": [f"PRAGMA {name}" for name in ("journal_mode", "synchronous", "page_size")],
    "postgresql": [f"SHOW {name}" for name in ("fsync", "synchronous_commit", "shared_buffers")],
}


def environment() -> dict[str, Any]:
    """Return the versions, pragmas and hardware that the figures depend on."""
    with connection.cursor() as cursor:
        settings = {
            sql.split()[1]: cursor.execute(sql).fetchone()[0] for sql in SETTINGS[connection.vendor]
        }
    return {
        "python": platform.python_version(),
        "django": django.__version__,
        connection.vendor: ".".join(map(str, connection.get_database_version())),
        "engine": connection.settings_dict["ENGINE"],
        "machine": platform.machine(),
        "system": platform.system(),
        "cores": psutil.cpu_count(),
        "load before": os.getloadavg()[0],
        "settings": settings,
    }


def as_rows(figures: list[Figure]) -> list[Row]:
    return [asdict(figure) for figure in figures]
