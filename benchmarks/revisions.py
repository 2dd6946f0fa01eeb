"""How does this revision compare with another one, MQLITE_BENCHMARK_BEFORE (HEAD~1)?

Each revision has a process and a database of its own, and they take turns. Both run the scenarios
of this revision, so the other one needs the same interface.
"""

import os
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE, Popen
from tempfile import TemporaryDirectory

from benchmarks.measure import ROUNDS, Row
from benchmarks.processes import ROOT

BEFORE = os.environ.get("MQLITE_BENCHMARK_BEFORE", "HEAD~1")


def run() -> list[Row]:
    with checkout(BEFORE) as before, started(before) as old, started(ROOT) as new:
        names = [process.stdout.readline().strip().split("|") for process in (old, new)][-1]
        return [
            row(name, [(measure(old, name), measure(new, name)) for _ in range(ROUNDS)])
            for name in names
        ]


def row(name: str, pairs: list[tuple[float, float]]) -> Row:
    ratios = [old / new for old, new in pairs]
    return {
        "name": name,
        f"{BEFORE}, µs": round(statistics.median(old for old, _ in pairs)),
        "now, µs": round(statistics.median(new for _, new in pairs)),
        "times as fast": round(statistics.median(ratios), 2),
        "spread": f"{min(ratios):.2f}–{max(ratios):.2f}",
    }


@contextmanager
def checkout(revision: str) -> Iterator[Path]:
    """Yield a directory with the package of that revision and the benchmarks of this one."""
    with TemporaryDirectory(prefix="mqlite-benchmark-") as name:
        directory = Path(name)
        archive = directory / "package.zip"
        command = ["git", "archive", f"--output={archive}", revision, "django_mqlite"]
        subprocess.run(command, cwd=ROOT, check=True)
        shutil.unpack_archive(archive, directory)
        for package in ("benchmarks", "example_project"):
            shutil.copytree(ROOT / package, directory / package)
        (directory / "benchmarks" / "tasks.py").unlink()  # a worker would import it
        yield directory


def started(root: Path) -> Popen[str]:
    command = [sys.executable, "-m", "benchmarks.revision_process"]
    return Popen(command, cwd=root, stdin=PIPE, stdout=PIPE, text=True)


def measure(process: Popen[str], name: str) -> float:
    print(name, file=process.stdin, flush=True)
    return float(process.stdout.readline())
