"""The differences that these tests expect are in the manual."""

import re

from tests.support.source import ROOT

from .deployment import HERE


def test_expected_differences_are_rows_of_the_table():
    page = (ROOT / "docs" / "reference/celery.md").read_text(encoding="utf-8")
    table = page.partition("## What behaves differently\n")[2].partition("\n## ")[0]
    sources = "".join(path.read_text(encoding="utf-8") for path in HERE.glob("test_*.py"))

    rows = re.findall(r"^\| (.+?) \|", table, flags=re.MULTILINE)
    named = re.findall(r'\.differs\(\s*"(.+?)"', sources)

    assert len(named) == len(re.findall(r"\.differs\(", sources)) > 0
    assert set(named) - set(rows) == set()
