"""pretalx on SQLite: an organizer mails the speakers and exports the schedule."""

import re
from io import BytesIO
from zipfile import ZipFile

import pytest

from tests.applications.site import Browser, Site, poll

pytestmark = pytest.mark.exhaustive

WORKER = "celery -A pretalx.celery_app worker -l info"
EVENT = "/orga/event/democon"

SETTINGS = """
from pretalx.settings import *

INSTALLED_APPS += ["django_mqlite", "django_mqlite.celery"]
DATABASES["default"]["ENGINE"] = "django_mqlite.sqlite3"
"""

CREATE_EVENT = """
from django.core.management import call_command
from pretalx.common.models.settings import GlobalSettings
from pretalx.person.models import User

GlobalSettings().settings.update_check_enabled = False
User.objects.create_user(email="admin@democon.test", password="secret", is_administrator=True)
call_command("create_test_event", seed=1)
for user in User.objects.filter(is_administrator=False):  # pretalx never mails example.org
    User.objects.filter(pk=user.pk).update(email=f"user{user.pk}@democon.test")
"""

OUTBOX = """
from pretalx.mail.models import QueuedMail
result = sorted(QueuedMail.objects.filter(state="draft").values_list("to_users__email", flat=True))
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, redis_port, inbox):
    site = Site(
        directory=tmp_path_factory.mktemp("pretalx"),
        manage="python -m pretalx",
        shell_options="--unsafe-disable-scopes",
    )
    (site.directory / "site_settings.py").write_text(SETTINGS)
    site.environment.update(
        DJANGO_SETTINGS_MODULE="site_settings",
        PRETALX_CELERY_BROKER="mqlite://",
        PRETALX_CELERY_BACKEND="mqlite://",
        PRETALX_CONFIG_FILE="/dev/null",
        PRETALX_DATA_DIR=site.directory / "data",
        PRETALX_FILESYSTEM_STATIC=site.directory / "static",
        PRETALX_MAIL_HOST="127.0.0.1",
        PRETALX_MAIL_PORT=inbox.port,
        PRETALX_REDIS=f"redis://127.0.0.1:{redis_port}/1",
        PRETALX_SITE_URL=site.url,
    )
    site.migrate()
    site.run("python -m pretalx rebuild")
    site.shell(CREATE_EVENT)
    with site.serving(f"gunicorn pretalx.wsgi --timeout 0 --bind 127.0.0.1:{site.port}"):
        yield site


@pytest.fixture
def browser(site):
    with Browser(site.url) as browser:
        browser.open("/orga/login/")
        browser.submit("/orga/login/", login_email="admin@democon.test", login_password="secret")
        yield browser


def queue_length(browser):
    return int(re.search(r"queue length: <strong>(.*?)<", browser.open("/orga/admin/").text)[1])


def test_system_check_reaches_the_broker(site):
    assert "(pretalx." not in site.run("python -m pretalx check")


def test_outbox_is_sent_once(site, browser, inbox):
    recipients = site.shell(OUTBOX)
    waiting = queue_length(browser)
    assert len(recipients) > 30

    progress = browser.submit(f"{EVENT}/mails/outbox/send")
    assert queue_length(browser) == waiting + 1
    assert not inbox.mails
    with site.working(WORKER) as worker:
        page = browser.wait_for_task(progress)
        poll(lambda: len(inbox.mails) >= len(recipients), "the mails")
        poll(lambda: queue_length(browser) == 0, "an empty queue")

    assert f"{len(recipients)} emails have been processed." in page.text
    assert inbox.recipients == recipients
    assert site.shell(OUTBOX) == []
    assert site.unfinished_tasks() == 0
    assert "Traceback" not in worker.output


def test_schedule_is_exported_once(site, browser):
    with site.working(WORKER):
        download = browser.wait_for_task(browser.submit(f"{EVENT}/schedule/export/trigger"))

    pages = ZipFile(BytesIO(download.content)).namelist()
    assert len([page for page in pages if re.search(r"/talk/\w+/index.html", page)]) == 36
    assert [file.read_bytes() for file in site.directory.rglob("*.zip")] == [download.content]
    assert site.unfinished_tasks() == 0
