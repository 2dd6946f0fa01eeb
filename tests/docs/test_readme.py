"""Follow the README's quick start in a new project, on each database."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import postgresql
from tests.support.pages import blocks_of
from tests.support.source import ROOT
from tests.support.waiting import wait_until
from tests.support.walk import THIS_ENVIRONMENT, Walk

FIRST_EXAMPLE, CREATE_PROJECT, SETTINGS, *REST = blocks_of(ROOT / "README.md")
STEPS = [FIRST_EXAMPLE, *REST]
PRINTED = ("Thank you, Ada!", "Thank you, Alan!", "Thank you, Grace!", "The shop has 3 orders.")
REPORT = """
import json
from django.db import connection
from django_mqlite.models import Message
from shop.tasks import confirm

ids = Message.objects.filter(queue="mail").values_list("message_id", flat=True)
starts = sorted(confirm.get_result(id).started_at.timestamp() for id in ids)
print(json.dumps([connection.settings_dict["ENGINE"], starts]))
"""


@pytest.fixture
def walk(subprocesses, tmp_path: Path, engine: str) -> Iterator[Walk]:
    """Create the project; for PostgreSQL, replace DATABASES."""
    walk = Walk(directory=tmp_path, binaries=THIS_ENVIRONMENT)
    walk.follow(CREATE_PROJECT)
    walk.follow(SETTINGS)
    name = postgresql.create_database() if engine.endswith("postgresql") else None
    if name:
        database = {**postgresql.database_settings(postgresql.socket_directory()), "NAME": name}
        with (tmp_path / "shop" / "settings.py").open("a") as settings:
            settings.write(f"DATABASES = {{'default': {database!r}}}\n")
    yield walk
    walk.kill()
    if name:
        postgresql.drop_database(name)


@pytest.mark.parametrize(
    "engine",
    [
        "django_mqlite.sqlite3",
        pytest.param(
            "django.db.backends.postgresql",
            marks=pytest.mark.postgresql_only("the other case is for SQLite"),
        ),
    ],
)
def test_quick_start_runs_a_task_a_schedule_and_a_rate_limit(walk, engine):
    for step in STEPS:
        walk.follow(step)
    wait_until(lambda: all(line in walk.log("runworker") for line in PRINTED), "the tasks to run")

    assert walk.end() == [0]
    used, (first, _, third) = json.loads(walk.evaluate(REPORT))
    assert used == engine
    assert round(third - first, 2) >= 2
