"""The hint for a due time that comes from timezone.now() while a FakeClock is in use."""

from datetime import timedelta

import pytest
from django.utils import timezone

from django_mqlite.testing import FakeClock, drain
from tests.integration.tasks.calls import note

DAY = timedelta(days=1)


@pytest.mark.parametrize(
    ("days_behind", "is_real", "days", "delivered", "hinted"),
    [
        (300, True, 2, 0, True),
        (300, True, 0.5, 0, False),
        (300, False, 0.5, 0, False),
        (300, False, 2, 1, False),
        (0, True, 2, 1, False),
    ],
)
def test_drain_explains_a_task_that_only_the_real_time_holds_back(
    make_queue, caplog, days_behind, is_real, days, delivered, hinted
):
    make_queue("default")
    with FakeClock(timezone.now() - days_behind * DAY) as clock:
        note.using(run_after=(timezone.now() if is_real else clock.now) + DAY).enqueue()
        clock.advance(days * DAY)

        assert len(drain("default")) == delivered

    assert ("FakeClock(timezone.now())" in caplog.text) == hinted
