"""Try the mutants, print the scores, and fail if a survivor is not listed with a reason."""

import argparse
import math
import os
import pickle
import random
import re
import subprocess
import sys
from collections import Counter
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.mutants import python, sql
from tests.mutants.base import DATABASES, DETECTED, RESULTS, Mutant, Verdict, load

KINDS = {"sql": sql, "python": python}
SECONDS_IF_LISTED = 0.5


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    add = parser.add_argument
    add("kind", nargs="?", choices=KINDS, help="default: both")
    add("--seed", default="1", help="the seed of the sample of Python mutants")
    add("--sample", type=int, default=150, help="the size of that sample")
    add("--only", default="", metavar="REGEX", help="only the mutants whose names match")
    add("--folder", nargs="+", default=[""], help="only the mutants in these folders")
    add("--database", choices=DATABASES, help="default: both")
    add("--seconds", type=float, default=math.inf, help="limit the tests of each mutant")
    add("--reuse", action="store_true", help="record only the test files that have changed")
    add("--survivors", action="store_true", help="also keep earlier catches and listed survivors")
    add("--list", action="store_true", help="print the last verdicts, and run nothing")
    return parser.parse_args()


@cache
def listed(kind: str) -> dict[str, re.Pattern]:
    """Read a list: each paragraph has a reason after "#", and names, in which "…" is any text."""
    text = Path(__file__).with_name(f"{kind}_survivors.txt").read_text("utf-8")
    for paragraph in text.strip().split("\n\n"):
        if not paragraph.startswith("# "):
            sys.exit(f"These survivors need a reason:\n{paragraph}")
    names = [line for line in text.splitlines() if line and not line.startswith("#")]
    return {name: re.compile(re.escape(name).replace("…", ".*")) for name in names}


def is_listed(mutant: Mutant) -> bool:
    return any(entry.fullmatch(mutant.name) for kind in KINDS for entry in listed(kind).values())


def choose(kind: str, options: argparse.Namespace) -> list[Mutant]:
    mutants = list(KINDS[kind].mutants())
    for name, entry in listed(kind).items():
        if not any(entry.fullmatch(mutant.name) for mutant in mutants):
            print(f"Listed, but no longer a mutant: {name}")
    mutants = [m for m in mutants if re.search(options.only, m.name)]
    mutants = [m for m in mutants if m.folder.startswith(tuple(options.folder))]
    if kind == "python":  # each name has its own rank, so that an edit keeps most of the sample
        ranked = sorted(mutants, key=lambda m: random.Random(options.seed + m.name).random())
        mutants = sorted(ranked[: options.sample], key=mutants.index)
    return [m for m in mutants if options.database in (None, *m.databases)]


def run(database: str, mutants: list[Mutant], options: argparse.Namespace) -> None:
    if options.survivors:
        results = load(RESULTS / f"{database}.json")
        mutants = undetected(mutants, DATABASES)
        mutants = [m for m in mutants if not (m.name in results and is_listed(m))]
    mutants = [mutant for mutant in mutants if database in mutant.databases]
    if not mutants:
        return
    budgets = {m: SECONDS_IF_LISTED if is_listed(m) else options.seconds for m in mutants}
    engine = "postgresql" if database == "postgresql" else "django_mqlite.sqlite3"
    with TemporaryDirectory(prefix="mutants-") as directory:
        job = (database, budgets, options.reuse or options.survivors, Path(directory))
        command = [sys.executable, "-m", "tests.mutants.session"]
        environment = os.environ | {"MQLITE_TEST_ENGINE": engine}
        session = subprocess.run(command, input=pickle.dumps(job), env=environment, check=False)
    if session.returncode:
        sys.exit(session.returncode)


def verdicts(mutants: list[Mutant], databases: tuple[str, ...]) -> dict[Mutant, tuple[str, str]]:
    """Return each mutant's verdict, and the first database on which it was detected."""
    outcomes = dict.fromkeys(mutants, ("not tried", ""))
    for database in databases:
        results = load(RESULTS / f"{database}.json")
        for mutant in mutants:
            if mutant.name in results and not outcomes[mutant][1]:
                verdict = Verdict(results[mutant.name][0])
                outcomes[mutant] = verdict, database if verdict in DETECTED else ""
    return outcomes


def undetected(mutants: list[Mutant], databases: tuple[str, ...]) -> list[Mutant]:
    return [m for m, (_, database) in verdicts(mutants, databases).items() if not database]


def report(kind: str, mutants: list[Mutant], databases: tuple[str, ...]) -> bool:
    """Print the score, and return whether every mutant is detected or listed."""
    counts = Counter()
    print(f"\n{len(mutants)} {kind} mutants")
    for mutant, (verdict, database) in verdicts(mutants, databases).items():
        label = f"{verdict} on {database}" if database else verdict
        counts[f"{label}, listed" if is_listed(mutant) and not database else label] += 1
        if is_listed(mutant) and verdict == Verdict.CAUGHT:
            print(f"listed, but {label}: {mutant.name}")
        elif not is_listed(mutant) and verdict != Verdict.CAUGHT:
            print(f"{verdict}: {mutant.name}")
    for label, count in sorted(counts.items()):
        print(f"{count:6} {count / len(mutants):6.1%}  {label}")
    survivors = undetected(mutants, databases)
    missed = Counter(mutant.folder for mutant in survivors)
    for folder, count in sorted(Counter(mutant.folder for mutant in mutants).items()):
        detected = count - missed[folder]
        print(f"{detected:6} {detected / count:6.1%}  of {count} detected in {folder}/")
    return all(map(is_listed, survivors))


def main() -> int:
    options = parse_arguments()
    chosen = {kind: choose(kind, options) for kind in KINDS if options.kind in (None, kind)}
    databases = (options.database,) if options.database else DATABASES
    if not (remaining := [mutant for mutants in chosen.values() for mutant in mutants]):
        sys.exit(f"No mutant matches {options.only!r}.")
    for database in () if options.list else databases:
        run(database, remaining, options)
        remaining = undetected(remaining, (database,))
    accepted = [report(kind, mutants, databases) for kind, mutants in chosen.items()]
    return 0 if all(accepted) else 1


if __name__ == "__main__":
    sys.exit(main())
