"""How many instructions does a message take at MQLITE_BENCHMARK_BEFORE, now, and with workflows?

Valgrind counts the processor's instructions, those of SQLite included, which shows differences that
are too small for `revisions`. A worker's counts vary by about 1% on a quiet machine, and the
others by less. They leave out the kernel and the reaper, and the worker's start has its own row.
The last column is the cost of `django_mqlite.workflows`.
"""

import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.measure import Row
from benchmarks.processes import ROOT
from benchmarks.revisions.counted_process import START
from benchmarks.revisions.revisions import BEFORE, checkout

# The process calls getloadavg() before and after each operation, so every second dump is its cost.
CALLGRIND = ("valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--dump-before=getloadavg")


def run() -> list[Row]:
    if not shutil.which("valgrind"):
        raise SystemExit("This scenario needs Valgrind. On Debian: apt-get install valgrind")
    with checkout(BEFORE) as before, ThreadPoolExecutor(os.cpu_count()) as pool:
        old, new, with_app = pool.map(count, (before, ROOT, ROOT), ("", "", "1"))
    return [
        {
            "name": name,
            BEFORE: round(old[name]),
            "now": round(new[name]),
            "change": f"{new[name] / old[name] - 1:+.1%}",
            "change by the app": f"{with_app[name] / new[name] - 1:+.1%}",
        }
        for name in new
    ]


def count(root: Path, workflows: str) -> dict[str, float]:
    """Return the instructions per message of each operation."""
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory:
        output = Path(directory, "callgrind")
        script = (sys.executable, "-m", "benchmarks.revisions.counted_process")
        lines = subprocess.check_output(
            [*CALLGRIND, f"--callgrind-out-file={output}", *script],
            cwd=root,
            env={**os.environ, "PYTHONHASHSEED": "0", "MQLITE_BENCHMARK_WORKFLOWS": workflows},
            text=True,
        ).splitlines()
        counts = {}
        for number, line in enumerate(lines, start=1):
            messages, _, name = line.partition(" ")
            dump = output.with_suffix(f".{2 * number}").read_text(encoding="utf-8")
            total = int(re.search(r"^totals: (\d+)", dump, re.MULTILINE)[1])
            start = counts[START] if name.startswith("a worker") else 0
            counts[name] = (total - start) / int(messages)
        return counts
