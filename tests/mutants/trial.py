"""One run of some tests against one mutant, in a process that ends afterwards."""

import faulthandler
import os
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.mutants.base import Mutant, Verdict


def passes(item: pytest.Item) -> bool:
    """Run a test, and keep the fixtures of the session."""
    failures = item.session.testsfailed
    item.ihook.pytest_runtest_protocol(item=item, nextitem=item.session)
    return item.session.testsfailed == failures


@dataclass(frozen=True, eq=False)
class Trial:
    mutant: Mutant
    timeouts: dict[str, float]
    """The tests in their order, each with the seconds after which it counts as hanging."""
    outcome: Path
    """A file with the verdict and the test that apply if the process ends now."""

    def run(self, session: pytest.Session) -> None:
        self.note(Verdict.INVALID, next(iter(self.timeouts)))
        self.mutant.apply()
        session.config.pluginmanager.register(self)
        session.config.option.tbstyle = "native"  # the other styles parse the source
        items = {item.nodeid: item for item in session.items}
        for test, seconds in self.timeouts.items():
            self.note(self.mutant.verdict(test), test)
            faulthandler.dump_traceback_later(seconds, exit=True, file=sys.__stderr__)
            passes(items[test])
        self.note(Verdict.SURVIVED, "")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.note(self.mutant.verdict(report.nodeid), report.nodeid)
            os._exit(0)

    def note(self, verdict: Verdict, test: str) -> None:
        """Replace the file in one step, because a mutant can end the process at any moment."""
        self.outcome.with_suffix(".new").write_text(f"{verdict}\n{test}")
        self.outcome.with_suffix(".new").replace(self.outcome)
