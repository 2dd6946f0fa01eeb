"""A pickled Celery task and a unique key of 0.6.0 or later are kept."""

import re

import pytest

from tests.releases.project.reports import summarize
from tests.releases.releases import VERSION_0_6, VERSION_0_7, VERSION_0_8, VERSION_0_9

pytestmark = [
    pytest.mark.rule("11.4"),
    pytest.mark.parametrize("release", [VERSION_0_6, VERSION_0_7, VERSION_0_8, VERSION_0_9]),
]


def test_workers_run_the_pickled_task_once(finish):
    output = finish("reports")

    assert re.findall(r"^celery .*", output, re.MULTILINE) == ["celery double (1, 2)"]


def test_stored_key_matches_a_call_by_position_or_by_name(upgraded):
    results = [summarize.enqueue("May"), summarize.enqueue(month="May"), summarize.enqueue("June")]

    assert [result.id == "unique" for result in results] == [True, True, False]
