"""Write the rules and the tier of every test case on each of its databases into a JSON file."""

import json
import sys
from pathlib import Path

import pytest


class Inventory:
    @pytest.hookimpl(tryfirst=True)  # before any test is deselected
    def pytest_collection_modifyitems(self, items):
        from tests.conftest import databases_of  # noqa: PLC0415 - pytest imports them first
        from tests.support.rules import rules_of  # noqa: PLC0415
        from tests.support.tiers import tier_of  # noqa: PLC0415

        cases = [
            {"rules": rules_of(item), "database": database, "tier": tier_of(item, database)}
            for item in items
            for database in databases_of(item)
        ]
        Path(sys.argv[1]).write_text(json.dumps(cases), encoding="utf-8")


if __name__ == "__main__":
    sys.exit(pytest.main(["--collect-only", "-qqq", "--assert=plain"], plugins=[Inventory()]))
