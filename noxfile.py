"""The test sessions in environments of their own.

`make test-all` runs the tag `all`. The sessions with the tag `extra` are run by name;
CONTRIBUTING.md says when. Arguments after `--` go to pytest, for example:

    make nox ARGS="--session exhaustive -- -k lease"
"""

import os
import shutil
from pathlib import Path

import nox
from uv import find_uv_bin

nox.needs_version = ">=2026.12"
nox.options.default_venv_backend = "uv"
nox.options.error_on_missing_interpreters = True

PYTHON = Path(__file__).with_name(".python-version").read_text().strip()

QUICK, PROCESSES, EXHAUSTIVE = "--tier=quick", "--tier=processes", "--tier=exhaustive"

DJANGOS_ENGINE = {"MQLITE_TEST_ENGINE": "django.db.backends.sqlite3"}
POSTGRESQL = {"MQLITE_TEST_ENGINE": "postgresql"}

CONDA = "micromamba|mamba|conda"
"""conda-forge has Litestream, and versions of SQLite and PostgreSQL that distributions lack."""

OTHER_ENGINE_TESTS = "tests/neighbors/test_engines.py"
EXIM_TESTS = "tests/neighbors/test_exim.py"
LITESTREAM_TESTS = "tests/docs/test_litestream.py"
PARTITION_TESTS = "tests/crash/test_partition.py"
PROMETHEUS_TESTS = "tests/docs/test_prometheus.py"
RELEASE_PAGE_TESTS = ("tests/docs/test_readme.py", "tests/docs/test_checklist.py")
DISTURBANCE_TESTS = "tests/disturbances"
IN_OWN_SESSIONS = [
    f"--ignore={path}"
    for path in (LITESTREAM_TESTS, PROMETHEUS_TESTS, PARTITION_TESTS, DISTURBANCE_TESTS)
]

# The tests assert the behavior of these releases; raise a cap to test a newer one.
NEIGHBORS = (
    *("wagtail~=8.1", "django-debug-toolbar~=9.0"),
    *("django-test-migrations~=1.7", "django-post-office~=3.13.0"),
    *("django-import-export~=4.4", "django-filter~=26.2", "djangorestframework~=3.18"),
)
OTHER_ENGINES = (
    *("django-db-geventpool~=4.0", "gevent", "django-db-connection-pool~=1.2"),
    *("django-postgres-extra~=3.0", "django-pg-zero-downtime-migrations~=0.20"),
    "django-prometheus~=2.5",
)
ESTABLISHED_SITE = (
    *("djangorestframework~=3.18", "django-filter~=26.2", "django-cors-headers~=4.9"),
    *("django-dbbackup~=5.5", "django-extensions~=4.1", "django-migration-linter~=6.0"),
    *("django-debug-toolbar~=9.0", "django-silk~=5.6", "django-prometheus~=2.5"),
    *("django-cachalot~=2.9", "django-cacheops~=7.2", "django-environ~=0.14", "whitenoise~=6.12"),
    *("django-simple-history~=3.13", "django-reversion~=6.6", "django-auditlog~=3.4"),
    *("django-structlog~=12.0", "django-db-logger~=0.1.13", "django-health-check~=4.11"),
    "django-import-export~=4.4",
)
AGENTS = (
    *("ddtrace~=4.18", "newrelic~=14.5", "elastic-apm~=6.26", "trustme", "django-pgtrigger~=4.17"),
    *("rollbar~=1.5", "bugsnag~=4.9", "honeybadger~=1.3", "django-dbbackup~=5.5"),
    *("redis~=8.2", "valkey", "fluent-logger"),
    *("opentelemetry-distro", "opentelemetry-exporter-otlp-proto-http"),
    *(f"opentelemetry-instrumentation-{name}" for name in ("psycopg", "sqlite3", "threading")),
    *(f"opentelemetry-instrumentation-{name}" for name in ("django", "celery", "logging")),
)
CELERY_NEIGHBORS = (
    *("django-post-office~=3.13.0", "aiosmtpd~=1.4"),
    *("django-celery-results~=2.6.0", "django-celery-beat~=2.9.0", "redis~=8.2"),
    "tenant-schemas-celery~=5.0.0",
)
DIFFERENTIAL = (
    *("redis~=8.2", "tenant-schemas-celery~=5.0.0", "django-tenants~=4.1", "sentry-sdk~=3.1"),
    *("django-structlog~=12.0", "celery-once~=3.0.1", "celery-singleton~=0.3.1"),
    *("django-health-check~=4.11", "django-imagekit~=6.1", "django-celery-results~=2.6.0"),
)

ENGINE_TESTS = [
    *("tests/conformance", "tests/engine", "tests/migrations", "tests/releases", "tests/store"),
    *("tests/model", "tests/concurrency", "tests/crash", "tests/integration/tasks"),
    "tests/integration/worker",
]

LIBSQL_TESTS = {
    "rules": [QUICK, "tests/conformance"],
    "apps": [QUICK, "tests/workflows", "tests/celery", "tests/mail", "tests/integration/tasks"],
    "edges": [QUICK, "tests/http", "tests/integration/admin", "tests/integration/mqlite_command"],
    "faults": ["tests/libsql"],
}


def install(session: nox.Session, *packages: str, extras: str = "") -> None:
    """Install with uv, also into conda's environments, where nox would use pip."""
    command = (find_uv_bin(), "pip", "install", "-q", "--python", session.virtualenv.location)
    own = ("--editable", f".[{extras}]" if extras else ".")
    if packages:
        session.run_install(*command, "--compile", *packages, external=True)
    # Last, because some of those packages have a cap that excludes this Django.
    session.run_install(*command, "--compile", *own, "--group=dev", external=True)


def pytest(session: nox.Session, *arguments: str, env: dict[str, str] | None = None) -> None:
    command = ("python", "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup")
    session.run(*command, *arguments, *session.posargs, env=env)


@nox.session(python=PYTHON, tags=["all"])
def exhaustive(session: nox.Session) -> None:
    """Run the quick and the exhaustive tests on SQLite."""
    install(session)
    pytest(session, QUICK, EXHAUSTIVE, *IN_OWN_SESSIONS)


@nox.session(python=PYTHON, tags=["all"])
@nox.parametrize("engine", [{}, POSTGRESQL], ids=["sqlite", "postgresql"])
def disturbances(session: nox.Session, engine: dict[str, str]) -> None:
    """Run every kind of work in every pool through locks, outages and faults of its neighbors."""
    install(session)
    pytest(session, DISTURBANCE_TESTS, "--no-skips", env=engine)


@nox.session(python=PYTHON, venv_backend=CONDA, tags=["extra"])
def litestream(session: nox.Session) -> None:
    """Replicate and restore a database with Litestream, as docs/sqlite.md describes."""
    session.conda_install("litestream=0.5.10", channel="conda-forge")
    install(session)
    pytest(session, LITESTREAM_TESTS, "--no-skips")


@nox.session(python=PYTHON, venv_backend=CONDA, tags=["extra"])
def prometheus(session: nox.Session) -> None:
    """Evaluate the dashboard and the alert rules on a real Prometheus with two workers."""
    session.conda_install("prometheus", channel="conda-forge")
    install(session)
    pytest(session, PROMETHEUS_TESTS, "--no-skips")


@nox.session(python=PYTHON, tags=["extra"])
def neighbors(session: nox.Session) -> None:
    """Run Wagtail, django-tenants, Django Debug Toolbar and other popular apps."""
    install(session, *NEIGHBORS)
    for engine in ({}, POSTGRESQL):
        environment = {"MQLITE_TEST_NEIGHBORS": "1", **engine}
        tests = ("tests/neighbors", "-k", "not test_celery_", "--ignore-glob=*/test_site_*")
        ignored = (f"--ignore={EXIM_TESTS}", f"--ignore={OTHER_ENGINE_TESTS}")
        pytest(session, *tests, *ignored, "--no-skips", env=environment)


@nox.session(python=PYTHON, tags=["extra"])
def engines(session: nox.Session) -> None:
    """Run workers on the engines that wrap Django's for PostgreSQL; needs PostGIS and GDAL."""
    install(session, *OTHER_ENGINES)
    environment = {"MQLITE_TEST_NEIGHBORS": "1", **POSTGRESQL}
    pytest(session, OTHER_ENGINE_TESTS, "--no-skips", env=environment)


@nox.session(python=PYTHON, tags=["extra"])
@nox.parametrize("engine", [POSTGRESQL, {}], ids=["postgresql", "sqlite"])
def agents(session: nox.Session, engine: dict[str, str]) -> None:
    """Run real monitoring agents against a stub, in a network namespace that has only loopback."""
    install(session, *AGENTS)
    as_user = () if os.geteuid() == 0 else ("--map-current-user", "--keep-caps")
    isolated = ("unshare", "--net", *as_user, "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
    tests = ("python", "-m", "pytest", "-q", "-n", "2", "-p", "no:ddtrace", "tests/agents")
    environment = {"MQLITE_TEST_AGENTS": "1", **engine}
    session.run(*isolated, *tests, "--no-skips", *session.posargs, env=environment, external=True)


@nox.session(name="established-site", python=PYTHON, tags=["extra"])
def established_site(session: nox.Session) -> None:
    """Run a site with popular packages before and after the Quick start; needs redis-server."""
    install(session, *ESTABLISHED_SITE, extras="sqlite")
    collect = {"MQLITE_TEST_NEIGHBORS": "1"}
    for engine in ({}, POSTGRESQL):
        pytest(session, "tests/neighbors", "-k", "test_site_", "--no-skips", env=collect | engine)
    session.install("django-dbbackup~=5.4.0")  # the last that reads its settings on first use
    pytest(session, "tests/neighbors/test_site_commands.py", "--no-skips", env=collect)
    for version in ("4.3", "5.1"):  # their connectors for SQLite differ
        session.install(f"django-dbbackup~={version}.0")
        pytest(session, "tests/neighbors/test_site_backups.py", "--no-skips", env=collect)


@nox.session(python=PYTHON, tags=["extra"])
def exim(session: nox.Session) -> None:
    """Send mail through a real Exim, which must be installed."""
    install(session)
    pytest(session, EXIM_TESTS, "--no-skips", env={"MQLITE_TEST_NEIGHBORS": "1"})


@nox.session(name="celery-neighbors", python=PYTHON, tags=["extra"])
def celery_neighbors(session: nox.Session) -> None:
    """Run Celery's Django apps with a real worker."""
    install(session, *CELERY_NEIGHBORS)
    for engine in ({}, POSTGRESQL):
        environment = {"MQLITE_TEST_NEIGHBORS": "1", **engine}
        pytest(
            session,
            "tests/neighbors",
            "-o",
            "python_files=test_celery_*.py",
            "--no-skips",
            env=environment,
        )


@nox.session(name="new-interpreters", python=PYTHON, tags=["all"])
def new_interpreters(session: nox.Session) -> None:
    """Run the process tests without the fork server."""
    install(session)
    pytest(session, PROCESSES, "--new-interpreters")


@nox.session(name="oldest-sqlite", python=PYTHON, venv_backend=CONDA, tags=["all"])
def oldest_sqlite(session: nox.Session) -> None:
    """Run the quick tests on SQLite 3.37, which replaces Python's own library; needs Linux."""
    prefix = (session.cache_dir / "sqlite").resolve()
    create = ("create", "--yes", "--quiet", f"--prefix={prefix}", "--channel=conda-forge")
    session.run_install(session.venv_backend, *create, "sqlite=3.37", external=True)
    install(session)
    oldest = {"LD_PRELOAD": str(prefix / "lib" / "libsqlite3.so.0")}
    session.run(
        "python", "-c", "import sqlite3; assert sqlite3.sqlite_version < '3.38'", env=oldest
    )
    pytest(session, QUICK, env=oldest)


@nox.session(name="free-threaded", python=f"{PYTHON}t", tags=["extra"])
def free_threaded(session: nox.Session) -> None:
    """Run the demo on both databases without the GIL; fail if an import turns it on."""
    session.run("python", "-c", "import sys; assert not sys._is_gil_enabled()")
    # Not the group `demo`, because psycopg-binary has no wheels for this Python.
    session.install("--editable", ".[sqlite,postgres]", "waitress")
    strict = {"PYTHONWARNINGS": "error:The global interpreter lock:RuntimeWarning"}
    for database in ("sqlite", "postgresql"):
        session.run("python", "-m", "example_project.demo", f"--database={database}", env=strict)


@nox.session(name="postgresql-versions", python=PYTHON, venv_backend=CONDA, tags=["all"])
@nox.parametrize(
    ("server", "options"),
    [
        ("15", [QUICK, PROCESSES]),
        ("18", [QUICK, PROCESSES, "--new-interpreters"]),
        ("18", [EXHAUSTIVE, *IN_OWN_SESSIONS, "--part=1/2"]),
        ("18", [EXHAUSTIVE, *IN_OWN_SESSIONS, "--part=2/2"]),
    ],
    ids=["15", "18", "18-exhaustive-1", "18-exhaustive-2"],
)
def postgresql_versions(session: nox.Session, server: str, options: list[str]) -> None:
    """Run the tests on the oldest PostgreSQL, and all tiers on the newest."""
    session.conda_install(f"postgresql={server}", channel="conda-forge")
    install(session)
    pytest(session, *options, "--no-skips", env=POSTGRESQL)


@nox.session(python=PYTHON, tags=["extra"])
def partition(session: nox.Session) -> None:
    """Cut workers off from PostgreSQL in network namespaces; the tests are skipped without root."""
    install(session)
    pytest(session, PARTITION_TESTS, env=POSTGRESQL)


@nox.session(python=PYTHON, tags=["all"])
@nox.parametrize(
    "tests",
    [["tests/platforms", "-k", "not postgresql"], ["tests/platforms", "-k", "postgresql"], [QUICK]],
    ids=["sqlite", "postgresql", "quick"],
)
def wine(session: nox.Session, tests: list[str]) -> None:
    """Run the quick start, real processes and the quick tests with Windows' Python under Wine."""
    install(session)
    prefix = session.cache_dir / "wine"
    session.run("python", "-m", "tests.platforms.wine", str(prefix), *tests, *session.posargs)


@nox.session(python=PYTHON, tags=["extra"])
@nox.parametrize("part", list(LIBSQL_TESTS), ids=list(LIBSQL_TESTS))
def libsql(session: nox.Session, part: str) -> None:
    """Run tests on a real libSQL server; skipped without `sqld`."""
    if not (shutil.which("sqld") or (part == "rules" and "MQLITE_TEST_LIBSQL_URL" in os.environ)):
        session.skip("there is no libSQL server: put `sqld` on the PATH")
    install(session, extras="libsql")
    pytest(session, *LIBSQL_TESTS[part], "-n", "0", env={"MQLITE_TEST_ENGINE": "libsql"})


@nox.session(name="django-engine", python=PYTHON, tags=["all"])
def django_engine(session: nox.Session) -> None:
    """Run the tests that depend on the engine on Django's own engine for SQLite."""
    install(session)
    pytest(session, QUICK, PROCESSES, *ENGINE_TESTS, env=DJANGOS_ENGINE)


@nox.session(name="django-suite", python=PYTHON, tags=["extra"])
def django_suite(session: nox.Session) -> None:
    """Run Django's test suite on the engine: all of it in memory, and a part on files."""
    session.install("--compile", "--editable", ".", "pip", "tblib")
    session.run("python", "-m", "tests.django_suite")
    session.run("python", "-m", "tests.django_suite", "--short", "--files")


@nox.session(name="celery-suite", python=PYTHON, venv_backend=CONDA, tags=["extra"])
def celery_suite(session: nox.Session) -> None:
    """Run Celery's tests of chains, groups and chords on the worker, with both databases."""
    session.conda_install("redis-server", channel="conda-forge")
    install(session)
    session.install("--compile", "celery[redis]~=5.7.0", "pydantic", "pytest-timeout")
    for engine in ({}, POSTGRESQL):
        session.run("python", "-m", "tests.celery_suite", *session.posargs, env=engine)


@nox.session(name="celery-differential", python=PYTHON, tags=["extra"])
@nox.parametrize("engine", [{}, POSTGRESQL], ids=["sqlite", "postgresql"])
def celery_differential(session: nox.Session, engine: dict[str, str]) -> None:
    """Run one project on Redis and on mqlite://, and compare the effects; needs redis-server."""
    install(session, *DIFFERENTIAL)
    environment = {"MQLITE_TEST_NEIGHBORS": "1", **engine}
    pytest(session, "tests/differential", "-n", "0", env=environment)  # tests share their workers


@nox.session(name="random", python=False)
@nox.parametrize(
    "target",
    ["model", "fuzz", "crash"],
    ids=["model", "fuzz", "crash"],
    tags=[["all"], ["all"], ["extra"]],
)
def long_random_runs(session: nox.Session, target: str) -> None:
    """Run a long random test of the Makefile."""
    session.run("make", target, external=True)


@nox.session(python=PYTHON, default=False)
def release(session: nox.Session) -> None:
    """Build the last commit into dist/, and test those files; arguments go to the build."""
    session.install("--editable", ".", "--group=dev", "build", "twine")
    session.run("python", "-m", "tests.package.build_release", *session.posargs)
    session.run("twine", "check", "--strict", "dist/*")
    command = ("python", "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup", "--no-skips")
    packaging = ("tests/package", "--ignore=tests/package/test_types.py")
    session.run(*command, *packaging, env={"MQLITE_TEST_DIST": "dist"})
    (wheel,) = Path("dist").glob("*.whl")
    session.install("--reinstall", "--no-deps", str(wheel))  # for the tests' new projects
    for engine in ({}, POSTGRESQL):
        session.run(*command, *RELEASE_PAGE_TESTS, env=engine)


@nox.session(name="django-prerelease", python=PYTHON, default=False)
def django_prerelease(session: nox.Session) -> None:
    """Run the tests on the latest release of Django, including alphas, betas and candidates."""
    install(session)
    session.install("--compile", "--upgrade", "--pre", "--no-deps", "Django")
    session.run("python", "-m", "django", "--version")
    pytest(session, QUICK, PROCESSES)
    pytest(session, QUICK, env=POSTGRESQL)
