"""Run pytest in a Windows Python under Wine: `python -m tests.platforms.wine DIRECTORY ARGUMENTS`.

The first run installs Python into DIRECTORY. It needs Wine 9 or newer, micromamba and uv.
PostgreSQL runs outside Wine.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from example_project.postgresql import running_server
from tests.support.shop import free_port
from tests.support.source import ROOT

PYTHON = (ROOT / ".python-version").read_text().strip()


def run(*command, **options):
    subprocess.run(command, check=True, **options)


def wine(*command):
    """Run the command with pipes as its streams: Python cannot use a file that Wine inherits."""
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    # With shared caches, the tests on Linux would load Windows' file names.
    environment = {**os.environ, "PYTHONPYCACHEPREFIX": r"C:\pycache"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    with subprocess.Popen(["wine", *command], cwd=ROOT, env=environment, **streams) as process:
        while output := process.stdout.read1():
            os.write(sys.stdout.fileno(), output)
    if process.returncode:
        sys.exit(process.returncode)


def install_python(drive):
    wine("winecfg", "-v", "win10")
    python = drive / "python"
    channel = ("--platform=win-64", "--channel=conda-forge")
    run(
        "micromamba",
        "create",
        "--yes",
        "--quiet",
        f"--prefix={python}",
        *channel,
        f"python={PYTHON}",
    )
    shutil.rmtree(python / "lib", ignore_errors=True)  # a lower-case twin of Lib
    wine("python", "-m", "venv", "--without-pip", r"C:\venv")


def install_packages(drive):
    target = drive / "venv" / "Lib" / "site-packages"
    windows = ("--python-platform=x86_64-pc-windows-msvc", f"--python-version={PYTHON}")
    packages = ("--editable", ROOT, f"--group={ROOT / 'pyproject.toml'}:dev")
    run("uv", "pip", "install", "--quiet", *windows, f"--target={target}", *packages)
    (link,) = target.glob("*django_mqlite.pth")
    link.write_text(f"Z:{ROOT}")


def main(directory, *arguments):
    prefix, port = Path(directory).resolve(), free_port()
    os.environ.update(
        WINEPREFIX=str(prefix),
        WINEDEBUG="-all",
        WINEDLLOVERRIDES="mscoree,mshtml,winedbg.exe=",  # no dialogs
        WINEPATH=r"C:\venv\Scripts;C:\python;C:\python\Library\bin",
        MQLITE_TEST_POSTGRESQL_PORT=str(port),
    )
    # Each start of Django takes about 10 s here, and `rundev` needs three in a row.
    os.environ.setdefault("MQLITE_TEST_PATIENCE", "180")
    if not (prefix / "drive_c" / "venv").exists():
        install_python(prefix / "drive_c")
    install_packages(prefix / "drive_c")
    stub = prefix / "drive_c" / "windows" / "system32" / "WindowsPowerShell"
    shutil.rmtree(stub, ignore_errors=True)  # Wine's powershell.exe ignores its commands
    with running_server("listen_addresses=127.0.0.1", f"port={port}"):
        wine("python", "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup", *arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
