"""django-celery-results and Redis as the result backend, and none."""

import subprocess

import pytest

from tests.support.shop import free_port

pytestmark = pytest.mark.exhaustive

OPTIONS = {"CELERY_RESULT_EXTENDED": True, "CELERY_TASK_TRACK_STARTED": True}
SUPERVISED = ("--processes", "2", "--threads", "1")
"""A task that kills its worker ends no other task, and the supervisor starts a new worker."""


@pytest.fixture
def redis_url(subprocesses, tmp_path):
    port = str(free_port())
    command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert any("Ready to accept connections" in line for line in server.stdout)
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()


@pytest.mark.parametrize("scenario", ["run", "rows_of_django_db", "kill_with_django_db"])
def test_django_db_stores_results_with_the_completion(project, scenario):
    project.install_celery("django_celery_results", CELERY_RESULT_BACKEND="django-db", **OPTIONS)

    project.visit(f"celery_results:{scenario}", *SUPERVISED)


def test_django_cache_stores_results(project):
    cache = {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"}
    project.install_celery(
        "django_celery_results",
        CELERY_RESULT_BACKEND="django-cache",
        CACHES={"default": cache},
        **OPTIONS,
    )
    project.run("manage.py", "createcachetable")

    project.visit("celery_results", *SUPERVISED)


@pytest.mark.parametrize("scenario", ["run", "kill_with_redis"])
def test_redis_stores_results(project, redis_url, scenario):
    project.install_celery(CELERY_RESULT_BACKEND=redis_url, **OPTIONS)

    project.visit(f"celery_results:{scenario}", *SUPERVISED)


def test_chains_and_errbacks_need_no_result_backend(project):
    project.install_celery()

    project.visit("celery_results:without_backend", *SUPERVISED)
