"""The module of the system that runs the tests, and the rule that no other code asks for it."""

import ast
import os
import re
import subprocess
import sys
import tomllib
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import psutil
import pytest
from packaging.requirements import Requirement

from django_mqlite.sqlite3.driver import Database
from django_mqlite.sqlite3.paths import absolute_name, file_of
from django_mqlite.utils.platforms import system
from tests.support.source import PACKAGE, ROOT, python_files, tree_of
from tests.support.waiting import PATIENCE

SYSTEM_CHECK = re.compile(
    r"sys\.platform|os\.name\b|platform\.system|psutil\.[A-Z]{3,7}\b|(has|get)attr\((os|signal)\b"
)
IDENTITY = (
    "from django_mqlite.utils.platforms import system as s; print(s.boot_id(), s.pid_namespace())"
)


def test_only_one_package_checks_the_system():
    paths = [p for p in python_files(PACKAGE) if SYSTEM_CHECK.search(p.read_text(encoding="utf-8"))]

    assert {path.parent.name for path in paths} == {"platforms"}


@pytest.mark.sample
def test_windows_has_every_name_of_posix():
    def names(module):
        body = tree_of(PACKAGE / "utils/platforms" / module).body
        functions = {node.name for node in body if isinstance(node, ast.FunctionDef)}
        return functions | {node.target.id for node in body if isinstance(node, ast.AnnAssign)}

    assert "CAN_FORK" in names("posix.py")
    assert names("posix.py") - names("windows.py") == set()


@pytest.mark.parametrize(
    ("platform", "machine", "has_wheel"),
    [
        ("linux", "x86_64", True),
        ("linux", "aarch64", False),
        ("darwin", "arm64", True),
        ("darwin", "x86_64", False),
        ("win32", "AMD64", True),
        ("win32", "ARM64", False),
    ],
)
def test_sqlite_extra_needs_no_compiler(platform, machine, has_wheel):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    markers = [Requirement(line).marker for line in project["optional-dependencies"]["sqlite"]]
    environment = {"sys_platform": platform, "platform_machine": machine}

    assert any(marker.evaluate(environment) for marker in markers) == has_wheel


def test_processes_agree_on_their_machine(subprocesses):
    boot, namespace = system.boot_id(), system.pid_namespace()

    output = subprocess.check_output([sys.executable, "-c", IDENTITY], text=True)

    assert output.split() == [boot, str(namespace)]
    assert re.fullmatch(r"[0-9a-f-]{36}(@.+)?", boot.lower())


def test_start_time_is_that_of_psutil():
    origin = psutil.boot_time() if psutil.LINUX else 0

    expected = psutil.Process().create_time() - origin

    assert system.started_at(os.getpid()) == pytest.approx(expected, abs=2)


def test_file_uri_of_this_system_names_its_file(tmp_path):
    path = tmp_path / "a b#.sqlite3"
    name = absolute_name(f"{path.as_uri()}?mode=rwc")

    with closing(Database.connect(name, uri=True)) as connection:
        connection.execute("CREATE TABLE t (id)")

    assert [file_of(name)] == list(tmp_path.iterdir()) == [path]


if psutil.WINDOWS:

    @pytest.mark.parametrize(
        ("name", "path"),
        [
            ("file:///C:/shop/db.sqlite3", r"C:\shop\db.sqlite3"),
            ("file:C:/shop/db.sqlite3", r"C:\shop\db.sqlite3"),
            ("file://localhost/c%3A/shop/db.sqlite3", r"C:\shop\db.sqlite3"),
            ("file:////server/share/db.sqlite3", r"\\server\share\db.sqlite3"),
        ],
    )
    def test_uri_has_a_drive_or_a_share(name, path):
        assert file_of(name) == file_of(absolute_name(name)) == Path(path)

    @pytest.mark.parametrize(
        ("path", "kind"),
        [
            (r"\\server\share\shop", "smb"),
            (r"\\?\UNC\server\share\shop", "smb"),
            (r"\\wsl.localhost\Debian\srv", "smb"),
            (r"C:\shop", ""),
            (r"\\?\C:\shop", ""),
        ],
    )
    def test_unc_path_is_a_network_file_system(path, kind):
        assert system.file_system_of(Path(path)) == kind

    def test_mapped_drive_is_a_network_file_system(monkeypatch):
        monkeypatch.setattr(system.kernel32, "GetDriveTypeW", {"N:\\": system.DRIVE_REMOTE}.get)

        assert system.file_system_of(Path(r"N:\shop")) == "smb"

    def test_terminate_reaches_a_process_that_receives_stop_requests():
        received = SimpleQueue()
        with system.stop_requests(received.put):
            system.terminate(os.getpid())

            assert received.get(timeout=PATIENCE) == 0
