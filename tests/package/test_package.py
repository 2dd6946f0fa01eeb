"""Build the wheel and the sdist, check their contents, and install each of them.

With MQLITE_TEST_DIST, the tests use the files in that directory instead of building their own.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from email import message_from_string
from pathlib import Path

import pytest

import django_mqlite
from tests.support.pages import blocks_of
from tests.support.quick_start import follow_quick_start, new_project
from tests.support.source import PACKAGE, ROOT
from tests.support.walk import MARKS, Walk

# One process builds and installs, whatever the number of workers.
pytestmark = pytest.mark.xdist_group("package")

VERSION = django_mqlite.__version__
NAME = f"django_mqlite-{VERSION}"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
TOP_LEVEL_OF_SDIST = {
    ".gitignore", ".python-version", "ARCHITECTURE.md", "benchmarks", "CHANGELOG.md",
    "CONTRIBUTING.md", "django_mqlite", "_django_mqlite_kombu.py", "docs",
    "example_project", "LICENSE", "Makefile", "noxfile.py", "PKG-INFO", "pyproject.toml",
    "README.md", "SECURITY.md", "schema", "tests",
}  # fmt: skip


def run(*command: object, cwd: Path = ROOT) -> str:
    process = subprocess.run(
        list(map(str, command)),
        cwd=cwd,
        env={name: value for name, value in os.environ.items() if name != "PYTHONPATH"},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


def build(source: Path, target: str, into: Path) -> Path:
    run(sys.executable, "-m", "hatchling", "build", "-t", target, "-d", into, cwd=source)
    (built,) = into.iterdir()
    return built


def given(name: str) -> Path | None:
    directory = os.environ.get("MQLITE_TEST_DIST")
    return Path(directory, name).resolve(strict=True) if directory else None


@pytest.fixture(scope="module")
def wheel(subprocesses, tmp_path_factory) -> Path:
    name = f"{NAME}-py3-none-any.whl"
    return given(name) or build(ROOT, "wheel", tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def sdist(subprocesses, tmp_path_factory) -> Path:
    return given(f"{NAME}.tar.gz") or build(ROOT, "sdist", tmp_path_factory.mktemp("sdist"))


def files_in(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


def test_wheel_is_named_by_version_and_runs_everywhere(wheel):
    assert wheel.name == f"{NAME}-py3-none-any.whl"


def test_wheel_contains_only_the_package_and_the_hook_for_kombu(wheel):
    files = {name for name in files_in(wheel) if not name.startswith(f"{NAME}.dist-info/")}
    source = {
        path.relative_to(ROOT).as_posix()
        for path in PACKAGE.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }

    assert files == {*source, "_django_mqlite_kombu.py"}
    assert {
        "django_mqlite/py.typed",
        "django_mqlite/migrations/0001_initial.py",
        "django_mqlite/workflows/migrations/0001_initial.py",
        "django_mqlite/templates/admin/django_mqlite/confirm.html",
    } <= files


def test_wheel_has_the_metadata_of_the_project(wheel):
    with zipfile.ZipFile(wheel) as archive:
        metadata = message_from_string(archive.read(f"{NAME}.dist-info/METADATA").decode())
        assert archive.read(f"{NAME}.dist-info/licenses/LICENSE")

    assert metadata["Name"] == "django-mqlite"
    assert metadata["Version"] == PYPROJECT["version"] == VERSION
    assert metadata["License-Expression"] == "MIT"
    assert metadata["Requires-Python"] == ">=3.15"
    assert metadata["Description-Content-Type"] == "text/markdown"
    assert [line for line in metadata.get_all("Requires-Dist") if "extra ==" not in line] == sorted(
        dependency.lower() for dependency in PYPROJECT["dependencies"]
    )
    assert set(metadata.get_all("Provides-Extra")) == set(PYPROJECT["optional-dependencies"])
    assert "Typing :: Typed" in metadata.get_all("Classifier")


def test_versions_of_the_classifiers_are_in_the_docs():
    text = (ROOT / "docs" / "installation.md").read_text(encoding="utf-8")
    for row, classifier in (
        ("Python", "Programming Language :: Python :: 3."),
        ("Django", "Framework :: Django :: "),
    ):
        versions = [
            declared.rpartition(" ")[2]
            for declared in PYPROJECT["classifiers"]
            if declared.startswith(classifier)
        ]

        assert versions
        assert f"| {row} | {', '.join(versions)} |" in text


@pytest.mark.sample
def test_extras_are_in_the_docs():
    text = (ROOT / "docs" / "installation.md").read_text(encoding="utf-8")

    for extra in PYPROJECT["optional-dependencies"]:
        assert f"`{extra}`" in text.partition("## Extras")[2]


def test_requirement_in_the_docs_names_the_wheel(wheel):
    text = (ROOT / "docs" / "installation.md").read_text(encoding="utf-8")

    named = re.findall(r"\./vendor/(.+?)\[", text)

    assert named == ([] if "urls" in PYPROJECT else [wheel.name])  # PyPI replaces that section


def test_sdist_contains_the_project_and_builds_the_wheel(sdist, wheel, tmp_path):
    with tarfile.open(sdist) as archive:
        names = {member.name for member in archive.getmembers()}
        archive.extractall(tmp_path)

    rebuilt = build(tmp_path / NAME, "wheel", tmp_path / "wheel")

    assert {name.split("/")[1] for name in names} == TOP_LEVEL_OF_SDIST
    assert not [name for name in names if name.endswith((".pyc", ".sqlite3"))]
    assert files_in(rebuilt) == files_in(wheel)


def environment_with(package: object, directory: Path) -> Path:
    """Return the programs of a new environment with the package and its dependencies."""
    run(sys.executable, "-m", "venv", directory)
    run(directory / "bin" / "python", "-m", "pip", "install", "--quiet", "--no-compile", package)
    return directory / "bin"


@pytest.mark.exhaustive
def test_wheel_without_extras_delivers_a_message(wheel, tmp_path, monkeypatch):
    python = environment_with(wheel, tmp_path / "environment") / "python"
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    run(python, "-m", "django", "startproject", "shop", ".", cwd=tmp_path)
    with (tmp_path / "shop" / "settings.py").open("a") as settings:
        settings.write('INSTALLED_APPS += ["django_mqlite", "shop"]\n')
        settings.write('DATABASES["default"]["ENGINE"] = "django_mqlite.sqlite3"\n')
        settings.write('MQLITE = {"QUEUES": {"jobs": {}}}\n')
    (tmp_path / "shop" / "handlers.py").write_text(
        "from django_mqlite import handler\n"
        "@handler('jobs')\n"
        "def greet(message): print('Hello', message.data)\n"
    )

    run(python, "manage.py", "migrate", cwd=tmp_path)
    run(python, "manage.py", "mqlite", "enqueue", "jobs", '"Ada"', cwd=tmp_path)

    assert "Hello Ada" in run(python, "manage.py", "runworker", "--burst", cwd=tmp_path)


@pytest.mark.exhaustive  # tests/docs follows the tutorial without the wheel
@pytest.mark.skipif(shutil.which("curl") is None, reason="NOT TESTED: no curl")
def test_tutorial_works_with_the_wheel(wheel, tmp_path, tmp_path_factory):
    bare = environment_with(f"{wheel}[sqlite]", tmp_path_factory.mktemp("bare"))
    walk = Walk(directory=tmp_path, binaries=bare, marks=MARKS)
    file = run(bare / "python", "-c", "import django_mqlite as m; print(m.__file__)", cwd=tmp_path)
    assert Path(file).is_relative_to(bare.parent)
    try:
        for step in blocks_of(ROOT / "docs" / "tutorial.md"):
            walk.follow(step)

        assert walk.end() == [0]
    finally:
        walk.kill()


@pytest.mark.exhaustive  # the nox session `release` runs it
@pytest.mark.parametrize("kind", ["wheel", "sdist"])
def test_quick_start_works_outside_the_checkout(request, kind, tmp_path, tmp_path_factory):
    package = f"{request.getfixturevalue(kind)}[sqlite]"
    bare = environment_with(package, tmp_path_factory.mktemp("bare"))

    with new_project(tmp_path, binaries=bare) as walk:
        follow_quick_start(walk)

        file = walk.evaluate("import django_mqlite; print(django_mqlite.__file__)")

    assert Path(file).is_relative_to(bare.parent)
