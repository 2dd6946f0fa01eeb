"""The virtual environments of the peers."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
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
    min_python: tuple[int, int]
    """The minimum version of Python."""
    suffix: str = ""
    """The end of the interpreter's name: "t" for a free-threaded build."""

    @property
    def home(self) -> Path:
        return ENVIRONMENTS / f"{self.name}-{self.min_python[0]}.{self.min_python[1]}"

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
    python = next(pythons(environment.min_python, environment.suffix), None)
    if python is None:
        return "needs Python {}.{}{}, which is not installed".format(
            *environment.min_python, environment.suffix
        )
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


def pythons(min_python: tuple[int, int], suffix: str) -> Iterator[str]:
    """Yield interpreters of at least this version: the current one, in PATH, from pyenv."""
    if sys.version_info >= min_python and not suffix:
        yield sys.executable
        return
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    for minor in range(min_python[1], min_python[1] + 4):
        name = f"python{min_python[0]}.{minor}{suffix}"
        for path in (shutil.which(name), *pyenv.glob(f"versions/*/bin/{name}")):
            if path and works(path):
                yield str(path)


def works(python: str | Path) -> bool:
    """Return False for a pyenv shim without a selected version."""
    return not subprocess.run([python, "-c", ""], capture_output=True, check=False).returncode


def versions(python: str | Path, package: str) -> str:
    """Return the versions of the package, of Django if installed, and of Python."""
    command = [python, "-c", PRINT_VERSIONS, package]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
