"""An alert that an earlier release has mailed is not mailed again too early after the upgrade."""

import pytest

from django_mqlite.monitoring.alerts.stored import update_alerts
from django_mqlite.monitoring.health import lasting_problems
from tests.releases.releases import VERSION_0_5, VERSION_0_6, VERSION_0_7, VERSION_0_8, VERSION_0_9
from tests.support.workers import ALIAS


@pytest.mark.rule("11.4")
@pytest.mark.parametrize(
    "release", [VERSION_0_5, VERSION_0_6, VERSION_0_7, VERSION_0_8, VERSION_0_9]
)
def test_mailed_problem_that_returns_is_mailed_only_after_an_hour(upgraded, clock):
    def check(problems, after):
        clock.advance(after)
        return update_alerts(ALIAS, problems, max_age_ms=60_000)

    problems = lasting_problems(ALIAS, loaded_at=clock.now_ms())
    (problem,) = [problem for problem in problems if problem.code == "in_doubt"]
    check([], after=0)
    assert len(check([], after=60).ended) == 1

    returned, later = check([problem], after=60), check([problem], after=3_600)

    assert (returned.began, returned.to_mail, later.to_mail) == ([problem], [], [problem])
