"""A real Exim with its default limits. It delivers no mail beyond its own log."""

import os
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from tests.mail.conftest import smtp_settings
from tests.mail.test_new_project import SEND_MANY
from tests.support.shop import free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.exhaustive

CONFIG = """
primary_hostname = mx.example.com
keep_environment =
tls_advertise_hosts =
spool_directory = {directory}/spool
log_file_path = {directory}/%slog
local_interfaces = 127.0.0.1.{port}
acl_smtp_rcpt = recipient
begin acl
recipient:
  require verify = sender
  accept
begin routers
known:
  driver = redirect
  condition = ${{if exists{{{directory}/open}}}}
  data = :blackhole:
"""


@pytest.fixture
def exim(project):
    """Start Exim, and queue 60 mails. It knows no address until the file `open` exists."""
    with TemporaryDirectory() as name:  # Exim's own user cannot enter pytest's directory
        directory, port = Path(name), free_port()
        directory.chmod(0o777)
        user = f"exim_user = {os.getuid()}\nexim_group = {os.getgid()}" if os.getuid() else ""
        (directory / "conf").write_text(user + CONFIG.format(directory=directory, port=port))
        program = shutil.which("exim") or "/usr/sbin/exim4"
        project.run("-m", "django", "startproject", "mysite", ".")
        project.install_queue("mysite/settings.py")
        for setting, value in smtp_settings(SimpleNamespace(port=port)).items():
            project.append("mysite/settings.py", f"{setting} = {value!r}\n")
        project.run("manage.py", "migrate")
        project.run("manage.py", "shell", "-c", SEND_MANY)
        with subprocess.Popen([program, "-C", directory / "conf", "-bdf"]) as server:
            try:
                wait_until((directory / "mainlog").exists, "Exim's start")
                yield directory
            finally:
                server.terminate()


def wait_for_deliveries(exim):
    wait_until(lambda: (exim / "mainlog").read_text().count(" Completed") == 60, "60 deliveries")


def test_exim_holds_back_no_mail(project, exim):
    (exim / "open").touch()

    project.run("manage.py", "runworker", "--burst")

    assert "no immediate delivery" not in (exim / "mainlog").read_text()
    wait_for_deliveries(exim)


def test_failed_sender_verification_fails_no_mail(project, exim):
    with project.running("manage.py", "runworker") as worker:
        worker.wait_said("mail is paused")

        (exim / "open").touch()

        wait_for_deliveries(exim)
