"""django-cachalot and django-cacheops cache the project's queries, but not the queue's."""

import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.waiting import wait_until

pytestmark = pytest.mark.exhaustive

SETTINGS = """
INSTALLED_APPS.insert({position}, {app!r})
CACHEOPS_REDIS = {url!r}
CACHEOPS = {{"*.*": {{"ops": "all", "timeout": 3600}}, "migrations.*": None}}
CACHES = {{"default": {{"BACKEND": "django.core.cache.backends.redis.RedisCache"}}}}
CACHES["default"]["LOCATION"] = {url!r}
CACHALOT_INVALIDATE_RAW = False
"""


@pytest.fixture
def redis_url(subprocesses):
    with TemporaryDirectory() as directory:  # tmp_path is too long for a socket
        socket = Path(directory, "redis")
        command = ["redis-server", "--port", "0", "--save", "", "--unixsocket", socket]
        with subprocess.Popen(command, cwd=directory) as server:
            try:
                wait_until(socket.exists, "Redis to start")
                yield f"unix://{socket}"
            finally:
                server.kill()


@pytest.mark.parametrize("position", [0, 99], ids=["first", "last"])
@pytest.mark.parametrize("app", ["cachalot", "cacheops"])
def test_queries_of_the_queue_are_not_cached(project, redis_url, app, position):
    project.install_shop(SETTINGS.format(position=position, app=app, url=redis_url))

    project.visit("query_caches")
