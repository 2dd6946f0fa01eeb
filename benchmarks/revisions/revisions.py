"""How does this revision compare with MQLITE_BENCHMARK_BEFORE (HEAD~1) on SQLite?

Each revision has a process and a database of its own, and they take turns. Both run the benchmarks
of the working tree, so `process.py` and its imports use only the public names of django_mqlite.

MQLITE_BENCHMARK_WORKFLOWS=1 installs `django_mqlite.workflows` in the working tree's process only.
MQLITE_BENCHMARK_ONLY is a regular expression that selects operations by their names.
"""

import os
import re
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
ONLY = re.compile(os.environ.get("MQLITE_BENCHMARK_ONLY", ""))


def run() -> list[Row]:
    with checkout(BEFORE) as before, started(before, "old") as old, started(ROOT, "new") as new:
        names = [read_line(process).split("|") for process in (old, new)][-1]
        return [row(name, measure_pairs(old, new, name)) for name in names if ONLY.search(name)]


def measure_pairs(old: Popen[str], new: Popen[str], name: str) -> list[tuple[float, float]]:
    """Return the old and the new time of each round; the revisions alternate in going first."""
    pairs = []
    for number in range(ROUNDS):
        order = (new, old) if number % 2 else (old, new)
        spent = {process: measure(process, name) for process in order}
        pairs.append((spent[old], spent[new]))
    return pairs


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
        packages = ("django_mqlite", "example_project")  # the example uses private names
        command = ["git", "archive", f"--output={archive}", revision, *packages]
        subprocess.run(command, cwd=ROOT, check=True)
        shutil.unpack_archive(archive, directory)
        shutil.copytree(ROOT / "benchmarks", directory / "benchmarks")
        yield directory


def started(root: Path, database: str) -> Popen[str]:
    """Start one side; only PostgreSQL uses the name of the database."""
    command = [sys.executable, "-m", "benchmarks.revisions.process"]
    environment = {**os.environ, "MQLITE_BENCHMARK_DATABASE": database}
    if root != ROOT:
        environment.pop("MQLITE_BENCHMARK_WORKFLOWS", None)
    return Popen(command, cwd=root, env=environment, stdin=PIPE, stdout=PIPE, text=True)


def measure(process: Popen[str], name: str) -> float:
    print(name, file=process.stdin, flush=True)
    return float(read_line(process))


def read_line(process: Popen[str]) -> str:
    if not (line := process.stdout.readline()):
        raise SystemExit("The process of a revision has failed; its error is above.")
    return line.strip()
