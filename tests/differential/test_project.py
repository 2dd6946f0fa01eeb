"""A project's other apps, its own settings and its own tests."""

import pytest


def test_unused_pickle_task_does_not_stop_migrate_or_a_worker(site):
    site.settings["MORE_APPS"] = ["imagekit"]
    site.settings["CELERY_IMPORTS"] = ["imagekit.cachefiles.backends"]

    output = site.manage("migrate")
    site.start_worker("-c 1")

    site.drain()
    assert ("imagekit" in output) == site.differs("Serializers", redis=False, mqlite=True)


def test_checks_ignore_the_settings_of_the_application(site):
    site.settings["CELERY_EXPORT_BATCH_SIZE"] = 100

    output = site.manage("check")

    assert "EXPORT_BATCH_SIZE" not in output
    assert "SINGLETON_BACKEND_URL" not in output


def test_task_of_a_second_app_is_bound_to_that_app(site):
    site.start_worker("-c 1", app="proj.second")

    assert site.evaluate("call_second_app()") == ["second", "second"]


@pytest.mark.parametrize("options", ["", "perform_ping_check=False, pool='threads'"])
def test_start_worker_runs_tasks_and_stops(site, options):
    assert site.evaluate(f"add_with_embedded_worker({options})") == 3


def test_eager_task_updates_its_state_without_a_database(site):
    site.settings["CELERY_TASK_ALWAYS_EAGER"] = True

    assert "Ran 1 test" in site.manage("test proj.eager")


def test_queue_has_no_length_before_migrate(deploy):
    """Applications such as pretalx read the length in a system check."""
    with deploy() as site:
        assert site.evaluate("redis_client().llen('celery')") == 0
