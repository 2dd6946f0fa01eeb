"""Engines that wrap Django's for PostgreSQL."""

import pytest

pytestmark = pytest.mark.postgresql_only("these engines are for PostgreSQL")

GEVENT_POOL = "django_db_geventpool.backends.postgresql_psycopg3"
ENGINES = {
    "geventpool": {"ENGINE": GEVENT_POOL, "OPTIONS": {"MAX_CONNS": 20, "REUSE_CONNS": 3}},
    "connection-pool": {"ENGINE": "dj_db_conn_pool.backends.postgresql"},
    "postgres-extra": {"ENGINE": "psqlextra.backend"},
    "prometheus": {"ENGINE": "django_prometheus.db.backends.postgresql"},
    "zero-downtime": {"ENGINE": "django_zero_downtime_migrations.backends.postgres"},
    "postgis": {"ENGINE": "django.contrib.gis.db.backends.postgis"},
}
SETTINGS = {
    "TASKS": {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}},
    "CELERY_RESULT_BACKEND": "mqlite://",
}
WORKERS = {
    "threads": "manage.py runworker",
    "processes": "manage.py runworker --processes=2 --threads=4",
    "celery": "-m celery -A mysite worker -c 3 -Q celery,default -l info",
}


@pytest.mark.parametrize("command", WORKERS.values(), ids=WORKERS)
@pytest.mark.parametrize("database", ENGINES.values(), ids=ENGINES)
def test_every_task_runs_once(project, database, command):
    project.database.update(database)
    project.install_celery("tests.neighbors.engines", **SETTINGS)
    project.run("manage.py", "mqlite", "doctor")

    with project.running(*command.split()) as worker:
        worker.wait_ready()
        project.play("engines")
        worker.terminate()
        assert worker.exit_code() == 0


def test_default_gevent_pool_is_enough_for_processes_and_reported_for_threads(project):
    project.database["ENGINE"] = GEVENT_POOL
    project.install_celery("tests.neighbors.engines", **SETTINGS)

    assert "mqlite.W023" in project.run("manage.py", "runworker", "--burst")
    assert "mqlite.W023" not in project.visit("engines", "--pool=processes", "--processes=3")


def test_default_gevent_pool_is_enough_for_celerys_default_pool(project):
    test_every_task_runs_once(project, {"ENGINE": GEVENT_POOL}, WORKERS["celery"])
