"""Follow the README's quick start in a new project, on each database."""

import json

import pytest

from tests.support.quick_start import follow_quick_start, new_project

REPORT = """
import json
from django.db import connection
from django_mqlite.models import Message
from shop.tasks import confirm

ids = Message.objects.filter(queue="mail").values_list("message_id", flat=True)
starts = sorted(confirm.get_result(id).started_at.timestamp() for id in ids)
print(json.dumps([connection.settings_dict["ENGINE"], starts]))
"""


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
def test_quick_start_runs_a_task_a_schedule_and_a_rate_limit(subprocesses, tmp_path, engine):
    with new_project(tmp_path, on_postgresql=engine.endswith("postgresql")) as walk:
        follow_quick_start(walk)

        used, (first, _, third) = json.loads(walk.evaluate(REPORT))

    assert used == engine
    assert round(third - first, 2) >= 2
