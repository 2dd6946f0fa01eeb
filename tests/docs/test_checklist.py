"""Follow the production checklist, and the recipes for cron and logs, in a new project."""

import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest
from django.db import connection

from example_project.postgresql import find_binaries
from tests.support import postgresql
from tests.support.pages import block_of, python_block
from tests.support.quick_start import new_project
from tests.support.shop import answers
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.any_database, pytest.mark.usefixtures("subprocesses")]

ON_POSTGRESQL = connection.vendor == "postgresql"
PRODUCTION = """
DEBUG, ALLOWED_HOSTS = False, ["127.0.0.1"]
MQLITE["HEALTH_MAX_AGE"] = 2  # instead of a minute
"""
FROM_ENVIRONMENT = """
import os

DATABASES["default"]["NAME"] = os.environ.get("SHOP_DATABASE", BASE_DIR / "fallback.sqlite3")
"""
ORDER = "from shop.tasks import place_order; print(place_order('Ada'))"
LOGGING_TASK = """
import logging

@task
def note():
    logging.getLogger(__name__).info("Noted.")
"""


@pytest.fixture
def shop(tmp_path):
    settings = python_block("production.md", "TIMEOUT") + PRODUCTION
    with new_project(tmp_path, settings, on_postgresql=ON_POSTGRESQL) as walk:
        walk.manage("makemigrations", "shop")
        walk.manage("migrate")
        yield walk


def run_from_cron(walk, page, containing, **changes):
    """Run the command of the page's crontab line, with this project's paths."""
    lines = block_of(page, "text", containing).text.splitlines()
    (command,) = [line.split(maxsplit=5)[5] for line in lines if containing in line]
    assert "%" not in command  # cron would end the command there
    paths = {"/srv/shop": ".", "/var/backups/shop": ".", ".venv/bin/python": sys.executable}
    paths["/etc/shop.env"] = "./shop.env"
    walk.append("shop.env", "")
    for old, new in (paths | changes).items():
        command = command.replace(old, new)
    environment = {"PATH": "/usr/bin:/bin"}
    subprocess.run(
        command, shell=True, cwd=walk.directory, env=environment, check=True, timeout=PATIENCE
    )


def health(walk):
    with closing(HTTPConnection("127.0.0.1", walk.port, timeout=PATIENCE)) as client:
        client.request("GET", "/health/queues/")
        return client.getresponse().status


def test_url_fails_until_the_service_has_run_the_task(shop):
    shop.follow(block_of("production.md", "python", "urls.py"))
    (service,) = re.findall("ExecStart=.*/(python .*)", block_of("production.md", "ini").text)
    shop.evaluate(ORDER)
    shop.leave_running("web", f"python -m uvicorn shop.asgi:application --port {shop.port}")
    wait_until(lambda: answers(shop.port) and health(shop) == 503, "the alert")

    shop.leave_running("worker", service)

    wait_until(lambda: "Thank you, Ada!" in shop.log("worker"), "the task")
    wait_until(lambda: health(shop) == 200, "the end of the alert")


def test_backup_has_the_order_and_its_task(shop):
    shop.evaluate(ORDER)

    if ON_POSTGRESQL:
        name = shop.evaluate("import shop.settings as s; print(s.DATABASES['default']['NAME'])")
        address = f"--host={postgresql.socket_directory()} --username=mqlite"
        changes = {
            "pg_dump": str(find_binaries() / "pg_dump"),
            "--host=localhost --username=shop": address,
            ".dump shop": f".dump {name}",
        }
        run_from_cron(shop, "production.md", "pg_dump", **changes)
        (backup,) = shop.directory.glob("2*.dump")
        command = [find_binaries() / "pg_restore", "--data-only", "--file=-", backup]
        contents = subprocess.check_output(command, text=True)
    else:
        shop.append("shop/settings.py", FROM_ENVIRONMENT)
        with pytest.raises(subprocess.CalledProcessError):
            run_from_cron(shop, "production.md", "mqlite backup")
        assert [*shop.directory.glob("fallback*"), *shop.directory.glob("2*")] == []
        assert "EnvironmentFile=/etc/shop.env" in block_of("production.md", "ini").text
        shop.append("shop.env", f"SHOP_DATABASE='{shop.directory / 'db.sqlite3'}'\n")
        run_from_cron(shop, "production.md", "mqlite backup")
        (backup,) = shop.directory.glob("2*.sqlite3")
        with closing(sqlite3.connect(backup)) as copy:
            contents = "".join(copy.iterdump())

    assert "Ada" in contents
    assert "shop.tasks.confirm" in contents


@pytest.mark.skipif(shutil.which("flock") is None, reason="NOT TESTED: no flock")
@pytest.mark.sqlite_only("logging does not depend on the database")
def test_worker_from_cron_shows_info_only_with_the_logging_setting(shop):
    shop.append("shop/tasks.py", LOGGING_TASK)

    for settings in ("", python_block("workers.md", "LOGGING")):
        shop.append("shop/settings.py", settings)
        shop.evaluate("from shop.tasks import note; print(note.enqueue())")
        run_from_cron(shop, "workers.md", "--burst")

    assert re.findall(".*Noted.*", shop.log("worker")) == ["INFO default#2 Noted."]
