"""The README's commands, typed into the shells of this system."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from django_mqlite.utils.extras import PACKAGE
from tests.platforms.console import Console, user_environment
from tests.support.pages import calls_of
from tests.support.quick_start import (
    COMMANDS,
    CREATE_PROJECT,
    FILES,
    FIRST_EXAMPLE,
    PRINTED,
    SETTINGS,
)
from tests.support.source import ROOT
from tests.support.walk import Walk

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("subprocesses")]

STEPS = [FIRST_EXAMPLE, *FILES, COMMANDS]
SHELLS = ["default", *filter(shutil.which, ["powershell", "pwsh"])]
"""The default shell is cmd.exe on Windows, and sh elsewhere."""


def typed(shell, command):
    """Return the command for Popen, and its argument `shell`."""
    if shell == "default":
        return command, True
    return [shutil.which(shell), "-NoProfile", "-Command", command], False


def path_with(scripts):
    return f"{scripts}{os.pathsep}{os.environ['PATH']}"


@pytest.mark.parametrize("shell", SHELLS)
def test_quick_start_installs_without_a_compiler_and_runs(shell, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    scripts = Path(sysconfig.get_path("scripts", "venv", {"base": tmp_path / "venv"}))
    variables = {"PATH": path_with(scripts), "PIP_ONLY_BINARY": ":all:"}
    walk = Walk(directory=tmp_path / "a shop", binaries=scripts)
    walk.directory.mkdir()
    for block in (CREATE_PROJECT, SETTINGS, *STEPS):
        if block.language == "python":
            walk.write(block)
        for call in calls_of(block):
            line = call.command.replace(f"{PACKAGE}[", f"{ROOT.as_posix()}[")
            command, is_text = typed(shell, line)
            if not call.command.endswith("runworker"):
                environment = {**user_environment(), **variables}
                subprocess.run(
                    command, shell=is_text, cwd=walk.directory, env=environment, check=True
                )

    worker = Console(command, walk.directory, shell=is_text, **variables)
    try:
        for line in PRINTED:
            worker.wait_for(line)
        worker.press("Ctrl-C")
        worker.wait_for("stopped after")
    finally:
        worker.close()

    assert worker.output.count("Thank you") == 3


def test_demo_runs_without_make():
    text = "".join((ROOT / name).read_text("utf-8") for name in ("README.md", "CONTRIBUTING.md"))
    (command,) = set(re.findall(r"`(python -m \S+demo.*?)`", text))
    environment = {**user_environment(), "PATH": path_with(Path(sys.executable).parent)}

    output = subprocess.check_output(command, shell=True, cwd=ROOT, env=environment)

    assert re.search(rb"lost\W+0\b", output)
    assert re.search(rb"handled\W+1,?000\b", output)
