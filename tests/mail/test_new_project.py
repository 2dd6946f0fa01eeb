"""Mail in a new project without TASKS, with real workers."""

import pytest

from tests.neighbors.conftest import project  # noqa: F401 - a fixture
from tests.support.pages import python_block
from tests.support.waiting import wait_until

from .conftest import ANN, BOB, EVE, SECRET, smtp_settings

SEND = f"""
from django.core.mail import send_mail
send_mail("Hi", "{SECRET}", None, {[ANN, BOB, EVE]})
"""

SEND_LARGE = f"""
from random import Random
from django.core.mail import EmailMessage
for address in {[ANN, BOB, EVE]}:
    EmailMessage(to=[address], attachments=[("a.bin", Random(0).randbytes(35_000_000))]).send()
"""

SEND_MANY = """
from django.core.mail import send_mass_mail
send_mass_mail([("News", "", None, [f"u{n}@example.com"]) for n in range(60)])
"""

SETTINGS = """
import sys
sys.modules["django_tasks"] = None
INSTALLED_APPS += ["django_mqlite"]
MQLITE = {"QUEUES": {"mail": {}}}
"""

TESTS = f"""
from django.core import mail
from django.core.mail import send_mail
from django.test import TestCase, override_settings
from django_mqlite.testing import drain

class OutboxTests(TestCase):
    def test_outbox(self):
        send_mail("Hi", "", None, ["{ANN}"])
        assert len(mail.outbox) == 1

{python_block("mail.md", "class WelcomeTests")}
"""


@pytest.fixture
def site(project, server):  # noqa: F811
    project.run("-m", "django", "startproject", "mysite", ".")
    project.append("mysite/settings.py", SETTINGS)
    values = {"DATABASES": {"default": project.database}, **smtp_settings(server)}
    for name, value in values.items():
        project.append("mysite/settings.py", f"{name} = {value!r}\n")
    return project


def assert_worker_sends(site, server, *command):
    server.replies = {BOB: ["452 Too many recipients"], EVE: ["550 Unknown"] * 9}
    site.run("manage.py", "shell", "-c", SEND)
    assert server.offered == []

    with site.running(*command) as worker:
        wait_until(lambda: "MailRefused" in worker.output, "the dead letter")

    assert server.recipients == [[ANN], [BOB]]
    assert [text for text in (SECRET, EVE, "Traceback") if text in worker.output] == []


def test_runworker_sends_mail(site, server):
    site.run("manage.py", "migrate")

    assert_worker_sends(site, server, "manage.py", "runworker")


def test_runworker_sends_mail_without_mailers(site, server):
    site.append("mysite/settings.py", f"del MAILERS\nEMAIL_PORT = {server.port}\n")
    site.append("mysite/settings.py", python_block("mail.md", "EMAIL_BACKEND = "))
    site.run("manage.py", "migrate")

    assert_worker_sends(site, server, "manage.py", "runworker")


@pytest.mark.parametrize(
    ("allowed", "options"), [(None, []), (1, []), (None, ["--pool=processes", "--processes=4"])]
)
def test_worker_sends_a_newsletter_on_few_connections(site, server, allowed, options):
    server.max_connections = allowed
    site.run("manage.py", "migrate")
    site.run("manage.py", "shell", "-c", SEND_MANY)

    output = site.run("manage.py", "runworker", "--burst", *options)

    assert sorted(server.recipients) == sorted([f"u{n}@example.com"] for n in range(60))
    assert server.peak <= 3
    assert server.connections < 10
    assert "will be retried" not in output


def test_worker_tries_a_wrong_password_once(site, server):
    server.replies["AUTH"] = ["535 Invalid"] * 99
    site.append("mysite/settings.py", 'MQLITE["MAIL_OPTIONS"] = {"username": "a", "password": "b"}')
    site.run("manage.py", "migrate")
    site.run("manage.py", "shell", "-c", SEND_MANY)

    output = site.run("manage.py", "runworker", "--burst")

    assert 1 <= output.count("retried: SMTPAuthenticationError: SMTP 535") == server.logins < 3


@pytest.mark.exhaustive
def test_worker_sends_several_of_the_largest_mails_once(site, server):
    site.run("manage.py", "migrate")
    site.run("manage.py", "shell", "-c", SEND_LARGE)

    site.run("manage.py", "runworker", "--burst")

    assert sorted(server.recipients) == [[ANN], [BOB], [EVE]]


@pytest.mark.parametrize("options", [{}, {"mqlite_queue": "mqlite-mail-news"}])
def test_celery_worker_sends_mail(project, server, options):  # noqa: F811
    project.install_celery(MQLITE={"MAIL_OPTIONS": options}, **smtp_settings(server))

    assert_worker_sends(project, server, "-m", "celery", "-A", "mysite", "worker", "-c1")


REPEATING = """
import os, signal, time
from pathlib import Path
from asgiref.sync import sync_to_async
from django.core.mail import send_mail
from django_mqlite import task

def send(recipient):
    send_mail("News", "Hello", None, [recipient])

def is_first(name):
    if Path(name).exists():
        return False
    Path(name).touch()
    return True

def work(context):
    send("bob@example.com")
    for item in context.iterate(range(10)):
        send("ann@example.com")
        if item == 2 and is_first("error"):
            raise ConnectionError
        if item == 5 and is_first("kill"):
            os.kill(os.getpid(), signal.SIGKILL)
        if item == 7 and is_first("hang"):
            time.sleep(600)
    send("eve@example.com")

@task(takes_context=True)
def plain(context):
    work(context)

@task(takes_context=True)
async def coroutine(context):
    await sync_to_async(work)(context)
"""


@pytest.mark.parametrize(
    ("name", "pool"), [("plain", "threads"), ("plain", "processes"), ("coroutine", "threads")]
)
def test_task_sends_each_mail_once_despite_an_error_a_kill_and_a_shutdown(
    project,  # noqa: F811
    server,
    name,
    pool,
):
    project.install_shop(f"MAILERS = {smtp_settings(server)['MAILERS']!r}\n")
    project.append("mysite/tasks.py", REPEATING)
    project.run("manage.py", "shell", "-c", f"from mysite import tasks; tasks.{name}.enqueue()")
    command = ("manage.py", "runworker", f"--pool={pool}", "--shutdown-timeout=0.1")

    if pool == "threads":
        with project.running(*command, "--queues=default") as worker:
            assert worker.exit_code() != 0
    with project.running(*command, "--queues=default") as worker:
        wait_until((project.directory / "hang").exists, "the item that hangs")
        worker.terminate()
        worker.exit_code()
    project.run("manage.py", "runworker", f"--pool={pool}", "--burst")

    assert sorted(server.recipients) == [[ANN]] * 10 + [[BOB], [EVE]]


def test_project_can_test_with_and_without_the_queue(site, server):
    site.append("mysite/tests.py", TESTS)

    assert "Ran 2 tests" in site.run("manage.py", "test", "--noinput")
    assert server.offered == []
