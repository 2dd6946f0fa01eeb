"""A pytest plugin for the lanes of CI: run one part of a lane, and report its slowest files."""

import re
import zlib
from argparse import ArgumentTypeError
from collections import Counter, defaultdict

import pytest


def part(text):
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not (match and 1 <= int(match[1]) <= int(match[2])):
        raise ArgumentTypeError(f"{text!r} is not a valid part: use 1/2 for the first of two.")
    return int(match[1]), int(match[2])


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--part", type=part, default="1/1", metavar="K/N", help="run only the Kth of N parts"
    )
    parser.addoption(
        "--slowest-files", type=int, default=0, metavar="N", help="show the N slowest files"
    )


def file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


def part_of(item: pytest.Item, parts: int) -> int:
    """Return the test's part, from 1. A file or a group shares fixtures, so it stays together."""
    group = item.get_closest_marker("xdist_group")
    return zlib.crc32((group.args[0] if group else file_of(item.nodeid)).encode()) % parts + 1


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    number, parts = config.getoption("--part")
    config.hook.pytest_deselected(items=[item for item in items if part_of(item, parts) != number])
    items[:] = [item for item in items if part_of(item, parts) == number]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config):
    if not (count := config.getoption("--slowest-files")):
        return
    seconds, cases = Counter(), defaultdict(set)
    for reports in terminalreporter.stats.values():
        for report in reports:
            if type(report) is pytest.TestReport:  # a subtest's time is part of its test's
                seconds[file_of(report.nodeid)] += report.duration
                cases[file_of(report.nodeid)].add(report.nodeid)
    terminalreporter.section(f"slowest files (all files: {seconds.total():.0f} s)")
    terminalreporter.write_line("seconds  cases  file")
    for file, duration in seconds.most_common(count):
        terminalreporter.write_line(f"{duration:7.1f} {len(cases[file]):6}  {file}")
