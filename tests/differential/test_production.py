"""Settings from the environment, probes, progress and guarded queries."""

import pytest

from tests.support.workers import IS_POSTGRESQL

SOFT, HARD = "SoftTimeLimitExceeded", "TimeLimitExceeded"


@pytest.mark.parametrize(
    ("setting", "error"), [("CELERY_TASK_SOFT_TIME_LIMIT", SOFT), ("CELERY_TASK_TIME_LIMIT", HARD)]
)
def test_limit_in_the_settings_may_be_text(site, setting, error):
    site.settings[setting] = "2"
    site.start_worker("-c 1")

    quick, slow = site.send("add", 1, 2), site.send("hold", "held")

    assert [site.outcome(quick), site.outcome(slow)] == [["SUCCESS", 3], ["FAILURE", error]]


@pytest.mark.parametrize(
    ("task", "options", "error"),
    [
        ("hold_briefly", {}, SOFT),
        ("hold", {"soft_time_limit": "0.5"}, SOFT),
        ("hold", {"time_limit": "0.5"}, HARD),
        ("hold", {"headers": {"timelimit": [None, "0.5"]}}, SOFT),
        ("hold", {"headers": {"timelimit": ["0.5", None]}}, HARD),
    ],
    ids=["attribute", "soft option", "hard option", "soft header", "hard header"],
)
def test_limit_of_a_task_or_a_call_may_be_text(shared, task, options, error):
    assert shared.outcome(shared.send(task, "never released", **options)) == ["FAILURE", error]


@pytest.mark.parametrize("command", ["status -t 5", "inspect ping -t 5", "inspect stats -t 5"])
def test_probe_does_not_import_the_apps_of_the_project(site, command):
    site.settings["MORE_APPS"] = ["proj.large"]
    site.start_worker("-c 1 -n mail@host")
    imports = len(site.events("large app"))

    output = site.run(f"celery -A proj {command}")

    assert "mail@host: OK" in output
    assert len(site.events("large app")) == imports > 0


def test_state_inside_atomic_is_visible_before_the_commit(shared):
    task_id = shared.send("report_in_atomic", "reported")
    shared.wait_for("reported")

    state = shared.evaluate(f"app.backend.get_task_meta({task_id!r})['status']")
    shared.release("reported")

    on_sqlite = shared.differs("Transactions", redis="PROGRESS", mqlite="PENDING")
    assert state == ("PROGRESS" if IS_POSTGRESQL else on_sqlite)
    assert shared.outcome(task_id) == ["SUCCESS", None]


def test_execute_wrapper_sees_no_query_of_celery(shared):
    task_id, statements = shared.evaluate("watched(lambda: tasks.guarded.delay().id)")

    assert statements == []
    assert shared.evaluate(f"watched(lambda: outcome({task_id!r}))") == [["SUCCESS", []], []]
