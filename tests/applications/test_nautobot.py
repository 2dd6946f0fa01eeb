"""Nautobot on PostgreSQL, with its own result backend, serializer, scheduler and probes."""

import csv
import socket
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest

from tests.applications.site import Browser, Site, poll, successful

pytestmark = pytest.mark.exhaustive

NODE = f"celery@{socket.gethostname()}"
WORKER = "nautobot-server celery worker --loglevel INFO --pidfile worker.pid"
BEAT = "nautobot-server celery beat --loglevel INFO --pidfile beat.pid"
PING = f"nautobot-server celery inspect ping --destination {NODE}"
TOKEN = "0" * 40

SETTINGS = """
from nautobot.core.settings import *

INSTALLED_APPS += ["django_mqlite", "django_mqlite.celery"]
"""

JOBS = """
import time
from nautobot.apps.jobs import IntegerVar, Job, register_jobs

class Pause(Job):
    seconds = IntegerVar()

    class Meta:
        has_sensitive_variables = False

    def run(self, seconds):
        self.logger.info("Pausing")
        time.sleep(seconds)
        print("Resuming")
        return 1 / seconds

register_jobs(Pause)
"""

CREATE_USER = f"""
from nautobot.extras.models import Job
from nautobot.users.models import Token, User

Token.objects.create(user=User.objects.create_superuser("admin", password="secret"), key="{TOKEN}")
Job.objects.update(enabled=True)
"""

# The API does not accept the URL of a directory.
CREATE_REPOSITORY = """
from nautobot.extras.models import GitRepository

repository = GitRepository(name="Extra", remote_url="{url}", provided_contents=["extras.job"])
repository.save()
result = str(repository.pk)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, database, redis_port):
    site = Site(directory=tmp_path_factory.mktemp("nautobot"), manage="nautobot-server")
    root = site.directory / "root"  # not importable, as in a real installation
    (root / "jobs").mkdir(parents=True)
    (root / "jobs/pauses.py").write_text(JOBS)
    (root / "nautobot_config.py").write_text(SETTINGS)
    site.environment.update(
        {f"NAUTOBOT_DB_{name}": value for name, value in database.items()},
        NAUTOBOT_ALLOWED_HOSTS="127.0.0.1",
        NAUTOBOT_CELERY_BROKER_URL="mqlite://",
        NAUTOBOT_CELERY_HEALTH_PROBES_AS_FILES=True,
        NAUTOBOT_INSTALLATION_METRICS_ENABLED=False,
        NAUTOBOT_REDIS_HOST="127.0.0.1",
        NAUTOBOT_REDIS_PORT=redis_port,
        NAUTOBOT_ROOT=root,
        NAUTOBOT_SECRET_KEY="secret" * 10,
    )
    site.migrate()
    site.shell(CREATE_USER)
    with site.serving(f"nautobot-server start --master --http-socket 127.0.0.1:{site.port}"):
        yield site


@pytest.fixture
def api(site):
    with Browser(f"{site.url}/api") as api:
        api.headers["Authorization"] = f"Token {TOKEN}"
        yield api


@pytest.fixture
def browser(site):
    with Browser(site.url) as browser:
        browser.open("/login/")
        browser.submit("/login/", username="admin", password="secret")
        yield browser


def worker_count(api):
    return api.open("/status/").json()["celery-workers-running"]


@contextmanager
def working(site, api):
    """Run a worker and wait for it, because Nautobot refuses jobs without one."""
    with site.working(WORKER) as worker:
        poll(lambda: worker_count(api) == 1, "the worker")
        yield worker


def rows(api, path, **filters):
    return api.open(path, params=filters).json()["results"]


def post(api, path, **body):
    return successful(api.post(path, json=body)).json()


def start_job(api, name, **data):
    return post(api, f"/extras/jobs/{name}/run/", data=data)["job_result"]


def wait_for_job(api, job, status="SUCCESS"):
    """Return the finished job, which must have this status."""
    poll(lambda: api.open(job["url"]).json()["date_done"], "the end of the job")
    job = api.open(job["url"]).json()
    assert job["status"]["value"] == status, job
    return job


def log_of(api, job):
    return [entry["message"] for entry in api.open(f"{job['url']}logs/").json()]


def test_probes_follow_the_worker(site, api, browser):
    ready = site.directory / "nautobot_celery_worker_ready"
    heartbeat = site.directory / "nautobot_celery_worker_heartbeat"
    pidfile = site.directory / "worker.pid"
    assert worker_count(api) == 0

    with working(site, api) as worker:
        poll(lambda: ready.exists() and heartbeat.exists(), "the probe files")
        first_beat = heartbeat.stat().st_mtime
        poll(lambda: heartbeat.stat().st_mtime > first_beat, "another heartbeat")
        assert int(pidfile.read_text()) == worker.pid
        assert "pong" in site.run(PING)
        assert NODE in browser.open("/worker-status/").text

    assert worker_count(api) == 0
    assert not ready.exists()
    assert not pidfile.exists()
    assert "No nodes replied" in site.run(PING, exit_code=69)
    assert NODE not in browser.open("/worker-status/").text
    assert "Traceback" not in worker.output


def test_imported_rows_are_exported_once(site, api):
    [kind] = rows(api, "/extras/content-types/", model="manufacturer")

    with working(site, api):
        job = start_job(
            api, "Import Objects", content_type=kind["id"], csv_data="name\nAcme\nŠkoda"
        )
        wait_for_job(api, job)
        export = wait_for_job(api, start_job(api, "Export Object List", content_type=kind["id"]))

    [file] = rows(api, "/extras/file-proxies/", job_result_id=export["id"])
    lines = api.open(f"{file['url']}download/").content.decode("utf-8-sig").splitlines()
    table = csv.DictReader(line for line in lines if not line.startswith("#"))
    assert [row["name"] for row in table] == ["Acme", "Škoda"]
    assert log_of(api, job).count("Processing 2 rows of data") == 1


def test_failed_job_keeps_its_log_output_and_traceback(site, api):
    with working(site, api):
        job = wait_for_job(api, start_job(api, "Pause", seconds=0), "FAILURE")

    assert log_of(api, job)[1:] == ["Pausing", "Resuming"]
    assert "ZeroDivisionError" in job["traceback"]


def test_running_job_is_listed_and_can_be_cancelled(site, api, browser):
    with working(site, api):
        job = start_job(api, "Pause", seconds=3_600)
        poll(lambda: "Pausing" in log_of(api, job), "the start of the job")
        assert job["id"] in browser.open("/worker-status/").text
        assert api.open(f"{job['url']}cancel/").json()["job_status"] == "RUNNING"

        post(api, f"{job['url']}cancel/")
        poll(lambda: job["id"] not in browser.open("/worker-status/").text, "an idle worker")
        wait_for_job(api, start_job(api, "Pause", seconds=1))

    wait_for_job(api, job, "REVOKED")
    assert log_of(api, job).count("Pausing") == 1


def test_scheduled_job_runs_once(site, api):
    with working(site, api), site.working(BEAT):
        poll((site.directory / "nautobot_celery_beat_heartbeat").exists, "the scheduler")
        start = datetime.now(UTC) + timedelta(seconds=30)  # the minimum is 15 s
        schedule = {"name": "Later", "interval": "future", "start_time": start.isoformat()}
        post(api, "/extras/jobs/Pause/run/", data={"seconds": 1}, schedule=schedule)
        [job] = poll(lambda: rows(api, "/extras/job-results/", scheduled_job="Later"), "the job")
        wait_for_job(api, job)

    assert len(rows(api, "/extras/job-results/", scheduled_job="Later")) == 1
    assert log_of(api, job).count("Pausing") == 1


def test_job_from_git_repository_runs(site, api):
    """The synchronization broadcasts one of Nautobot's own remote control commands."""
    origin = site.directory / "origin"
    origin.mkdir()
    (origin / "__init__.py").touch()
    (origin / "jobs.py").write_text(JOBS.replace("Pause", "Rest"))
    for command in ("init --initial-branch main", "add .", "commit --message Jobs"):
        site.run(f"git -C origin -c user.name=Admin -c user.email=admin@network.test {command}")
    repository = site.shell(CREATE_REPOSITORY.format(url=origin.as_uri()))

    with working(site, api):
        wait_for_job(api, post(api, f"/extras/git-repositories/{repository}/sync/")["job_result"])
        api.patch("/extras/jobs/Rest/", json={"enabled": True}).raise_for_status()
        job = wait_for_job(api, start_job(api, "Rest", seconds=2))

    assert job["result"] == 0.5
