"""Test sessions for the supported pairs of Python and Django, and for the other databases.

`.ci/run` tests each of them once, not all combinations. The current SQLite runs only the tests
that depend on SQLite.
"""

import nox

nox.needs_version = ">=2026.2"
nox.options.default_venv_backend = "venv"

DJANGOS_ENGINE = {"MQLITE_TEST_ENGINE": "django.db.backends.sqlite3"}
POSTGRESQL = {"MQLITE_TEST_ENGINE": "postgresql"}
CURRENT_SQLITE = {"MQLITE_TEST_CURRENT_SQLITE": "1"}
SQLITE_TESTS = [
    *("tests/store", "tests/conformance", "tests/plans", "tests/migrations", "tests/engine"),
    *("tests/model", "tests/concurrency", "tests/crash"),
]

PAIRS = [("3.11", "5.2"), ("3.12", "6.0"), ("3.13", "6.1")]

# `make test` covers the package and the documentation, which do not depend on the versions.
WITHOUT_PACKAGE = ("--ignore=tests/package",)

# What depends on the engine.
ENGINE_TESTS = [
    *("tests/store", "tests/conformance", "tests/migrations", "tests/model", "tests/engine"),
    *("tests/concurrency", "tests/crash", "tests/integration/tasks"),
    *(
        f"tests/integration/test_{name}.py"
        for name in ("consumer", "database_errors", "executor", "leases", "reaper", "supervisor")
    ),
    *(f"tests/integration/test_worker_{name}.py" for name in ("process", "signals", "startup")),
]

# The rules of the model test do not depend on versions, so a quarter of its examples is enough.
FEWER_EXAMPLES = {"MQLITE_TEST_MODEL_EXAMPLES": "50"}
INSTALL = ("--no-compile", "--editable")  # most installed modules are never imported
PYTEST = ("python", "-m", "pytest", "-n", "2", "--dist", "loadgroup")


@nox.session
@nox.parametrize(("python", "django"), PAIRS)
def tests(session: nox.Session, django: str) -> None:
    """Run the suite on one pair of Python and Django."""
    session.install(*INSTALL, ".[dev,docs]", f"Django~={django}.0")
    session.run(*PYTEST, *WITHOUT_PACKAGE, *session.posargs, env=FEWER_EXAMPLES)


@nox.session(name="django-engine")
@nox.parametrize(("python", "django"), [("3.12", "6.0")])
def django_engine(session: nox.Session, django: str) -> None:
    """Run what depends on the engine on Django's own, with `sqlite_options()`."""
    session.install(*INSTALL, ".[dev,docs]", f"Django~={django}.0")
    session.run(*PYTEST, *(session.posargs or ENGINE_TESTS), env=FEWER_EXAMPLES | DJANGOS_ENGINE)


@nox.session
@nox.parametrize(("python", "django"), [("3.13", "6.1")])
def postgresql(session: nox.Session, django: str) -> None:
    """Run the tests on PostgreSQL; fail if it is not installed, or if a test is skipped."""
    session.install(*INSTALL, ".[dev,docs]", f"Django~={django}.0")
    session.run(*PYTEST, "--no-skips", *session.posargs, env=POSTGRESQL)


@nox.session(name="sqlite-current")
@nox.parametrize(("python", "django"), [("3.11", "5.2"), ("3.13", "6.1")])
def sqlite_current(session: nox.Session, django: str) -> None:
    """Run the tests that depend on SQLite with the version that pysqlite3 includes."""
    session.install(*INSTALL, ".[dev,sqlite]", f"Django~={django}.0")
    session.run(*PYTEST, *(session.posargs or SQLITE_TESTS), env=FEWER_EXAMPLES | CURRENT_SQLITE)


@nox.session(name="django-suite")
@nox.parametrize(("python", "django"), PAIRS)
def django_suite(session: nox.Session, django: str) -> None:
    """Run Django's test suite on the engine; `-- --short --files` runs a part of it on files."""
    session.install(*INSTALL, ".", "tblib", f"Django~={django}.0")
    session.run("python", "-m", "tests.django_suite", *session.posargs)
