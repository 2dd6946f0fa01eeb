"""The virtual environments of the peers."""

import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from tempfile import gettempdir

SCRIPTS = Path(__file__).with_name("scripts")
ENVIRONMENTS = Path(gettempdir()) / "mqlite-benchmark-peers"

# Prints the versions of the given package, of Django if installed, and of Python.
PRINT_VERSIONS = """
import platform, sys
from importlib.metadata import packages_distributions, version
django = [f"Django {version('django')}"] if "django" in packages_distributions() else []
print(", ".join([version(sys.argv[1]), *django, f"Python {platform.python_version()}"]))
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """A virtual environment with the packages that a scenario compares."""

    name: str
    packages: tuple[str, ...]
    interpreter: str = sys.executable

    @property
    def home(self) -> Path:
        return ENVIRONMENTS / self.name

    @property
    def python(self) -> Path:
        return self.home / "bin" / "python"

    @property
    def installed(self) -> Path:
        """The file that lists the installed packages; it is written last."""
        return self.home / "installed"


def prepare(environment: Environment) -> str:
    """Create its virtual environment if missing; return the reason for a failure, or ''.

    An incomplete environment, or one for other packages, is created again.
    """
    requirements = "\n".join(environment.packages)
    if (
        environment.installed.exists()
        and environment.installed.read_text(encoding="utf-8") == requirements
    ):
        return ""
    if not (python := shutil.which(environment.interpreter)):
        return f"needs {environment.interpreter}, which is not installed"
    for command in (
        [python, "-m", "venv", "--clear", environment.home],
        [environment.python, "-m", "pip", "install", "--quiet", *environment.packages],
    ):
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            print(f"{environment.name}:\n{result.stderr[-2000:]}", file=sys.stderr)
            return "could not be installed"
    environment.installed.write_text(requirements, encoding="utf-8")
    return ""


def versions(python: str | Path, package: str) -> str:
    """Return the versions of the package, of Django if installed, and of Python."""
    command = [python, "-c", PRINT_VERSIONS, package]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
