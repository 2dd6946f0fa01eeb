"""A pytest session that collects the tests of one database once, and forks for each trial."""

import os
import pickle
import re
import shutil
import sys
import time
import traceback
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from itertools import accumulate
from pathlib import Path

import pytest
from django.db import connection, connections

from tests.mutants import python, sql
from tests.mutants.base import RESULTS, Mutant, Verdict, load, save
from tests.mutants.trial import Trial, passes
from tests.support import areas, postgresql

SQLITE_PLANS = "tests/plans/test_plans.py"
"""These tests execute no statement, and have its name among their parameters."""

SLOW_FIXTURES = ("db", "databases")
"""The session runs one test with each of them, so that the forks inherit their databases."""

PYTEST = (
    *("-qq", "--tb=short", "--tier=quick", "-ofaulthandler_timeout=0", "-p", "no:cacheprovider"),
    "-Wignore::pytest.PytestAssertRewriteWarning",  # some plugins are imported before pytest starts
)


@cache
def checksum(path: Path) -> int:
    return zlib.crc32(path.read_bytes())


@cache
def stems(text: str) -> set[str]:
    return {word[:5] for word in re.findall("[a-z]{3,}", text.lower())}


def snapshot_database(directory: Path) -> Callable[[], None]:
    """Return a function that restores the database, because a mutant can leave it in any state."""
    connections.close_all()
    name = connection.settings_dict["NAME"]
    if connection.vendor == "postgresql":
        template = postgresql.create_database(name)

        def restore():
            postgresql.drop_database(name)
            postgresql.create_database(template, name)
    else:
        copy = shutil.copytree(Path(name).parent, directory / "database")

        def restore():
            shutil.rmtree(Path(name).parent)
            shutil.copytree(copy, Path(name).parent)

    return restore


@dataclass(eq=False)
class Session:
    database: str
    budgets: dict[Mutant, float]
    """The mutants, each with the seconds of tests that it gets."""
    reuse: bool
    directory: Path

    def run(self) -> int:
        modules = sorted(areas.TESTS.rglob("test_*.py"))
        others = [path for path in modules if not areas.may_contain(path, "core")]
        ignored = [f"--ignore={path}" for path in others if not path.match(SQLITE_PLANS)]
        return pytest.main([*PYTEST, f"--basetemp={self.directory}/tmp", *ignored], plugins=[self])

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [i for i in items if areas.is_in_area(i, "core") or SQLITE_PLANS in i.nodeid]

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str]:
        """Print nothing for a single test."""
        return report.outcome, "", ""

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        first_users = {name: item for item in session.items[::-1] for name in item.fixturenames}
        warming = [first_users[name] for name in SLOW_FIXTURES if name in first_users]
        if session.testsfailed or not all(map(passes, warming)):
            return True
        python.live_functions()
        self.session, self.restore = session, snapshot_database(self.directory)
        self.read_records()
        self.control_passes = cache(lambda control, test: not self.trial(control, [test])[1])
        self.results = load(RESULTS / f"{self.database}.json")
        for number, mutant in enumerate(self.budgets, start=1):
            verdict, _ = self.results[mutant.name] = self.judge(mutant)
            save(RESULTS / f"{self.database}.json", self.results)
            print(f"{number}/{len(self.budgets)} {verdict}: {mutant.name}", flush=True)
        return True

    def in_fork(self, function: Callable[[], None]) -> bool:
        """Call the function with a new database, and return whether it succeeded."""
        self.restore()
        if pid := os.fork():
            return os.waitpid(pid, 0)[1] == 0
        try:
            function()
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(1)

    def read_records(self) -> None:
        path = RESULTS / f"{self.database}-tests.json"
        if not self.in_fork(lambda: self.record(path)):
            pytest.exit("The tests must pass without a mutant.", returncode=1)
        records, items = load(path), self.session.items
        files = sorted({item.path for item in items}, key=os.path.getmtime)[-20:]
        self.newest = [item.nodeid for item in items if item.path in files]
        self.seconds, self.reaching = {}, defaultdict(set)
        for test in (item.nodeid for item in items):
            _, self.seconds[test], places = records[test]
            for place in places:
                self.reaching[place].add(test)

    def record(self, path: Path) -> None:
        """Run the tests without a mutant, and store their times and the places that they reach."""
        records, reached, failed = load(path) if self.reuse else {}, set(), []
        sql.watch(self.database, reached.add)
        python.watch(reached.add)
        items = [i for i in self.session.items if records.get(i.nodeid, [0])[0] != checksum(i.path)]
        print(f"Running {len(items)} tests on {self.database} without a mutant ...", flush=True)
        for item in items:
            reached.clear()
            if SQLITE_PLANS in item.nodeid:
                reached.update(re.findall(r"\w+\.[A-Z_]+", item.name))
            started = time.monotonic()
            if passes(item):
                records[item.nodeid] = checksum(item.path), time.monotonic() - started, [*reached]
            else:
                failed.append(item.nodeid)
        save(path, records)
        assert not failed, "\n".join(failed)

    def likeliest_first(self, mutant: Mutant, tests: set[str]) -> list[str]:
        """Prefer tests that are quick, new, similar in name, or have caught similar mutants."""
        weights, repeats, costs = Counter(dict.fromkeys(self.newest, 20)), Counter(), {}
        subject = mutant.name.partition(":")[0]
        for name, (_, test) in self.results.items():
            weights[test] += 10**9 if name == mutant.name else 50 if name.startswith(subject) else 1
        for test in sorted(tests):
            likelihood = (1 + weights[test]) * 3 ** len(stems(test) & stems(mutant.name))
            costs[test] = (self.seconds[test] + 0.02) / likelihood
        nearby = [others for place, others in self.reaching.items() if place.startswith(subject)]
        for test in sorted(costs, key=costs.get):  # try each path and each table early
            path = tuple(test in others for others in nearby)
            repeats.update([path, function := test.partition("[")[0]])
            costs[test] *= repeats[path] * repeats[function] ** 2
        ranked = sorted(costs, key=costs.get)
        starts = accumulate(map(self.seconds.get, ranked), initial=0)
        return [t for t, start in zip(ranked, starts, strict=False) if start < self.budgets[mutant]]

    def judge(self, mutant: Mutant) -> tuple[Verdict, str]:
        """Return the verdict, and the test that fails on its own but passes with the control."""
        reaching = set().union(*(self.reaching[place] for place in mutant.places))
        plans = set(filter(sql.PLAN_TESTS.search, reaching))
        tests = self.likeliest_first(mutant, reaching - plans) + self.likeliest_first(mutant, plans)
        while tests:
            verdict, test = self.trial(mutant, tests)
            if test and test != tests[0]:
                verdict, _ = self.trial(mutant, [test])
            if verdict != Verdict.SURVIVED and self.control_passes(mutant.control(), test):
                return verdict, test
            tests = tests[tests.index(test) + 1 :] if test else []
        return Verdict.SURVIVED, ""

    def trial(self, mutant: Mutant, tests: list[str]) -> tuple[Verdict, str]:
        timeouts = {test: 5 + 5 * self.seconds[test] for test in tests}
        trial = Trial(mutant, timeouts, self.directory / "outcome")

        def run_silently():
            capture = self.session.config.pluginmanager.get_plugin("capturemanager")
            capture.stop_global_capturing()
            for stream in (1, 2):
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
            capture.start_global_capturing()
            trial.run(self.session)

        self.in_fork(run_silently)
        verdict, _, test = trial.outcome.read_text().partition("\n")
        return Verdict(verdict), test


if __name__ == "__main__":
    sys.exit(Session(*pickle.load(sys.stdin.buffer)).run())
