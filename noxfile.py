"""The test sessions in environments of their own.

`.ci/run` runs the session `newest`, and `make test-all` the tag `all`. Those with the tag `extra`
are run by name; CONTRIBUTING.md says when. Arguments after `--` go to pytest, for example:

    make nox ARGS="--session newest -- -k lease"
"""

import os
import shutil
from pathlib import Path

import nox
from uv import find_uv_bin

nox.needs_version = ">=2026.2"
nox.options.default_venv_backend = "uv"
nox.options.error_on_missing_interpreters = True

OLDEST, NEWEST = ("3.11", "5.2"), ("3.15", "6.1")
"""Pairs of Python and Django. `make test` uses the Python that it finds."""

ESTABLISHED = "3.13"
"""The Python for other projects' applications and test suites, which lag behind the newest."""

QUICK, PROCESSES, EXHAUSTIVE = "--tier=quick", "--tier=processes", "--tier=exhaustive"

DJANGOS_ENGINE = {"MQLITE_TEST_ENGINE": "django.db.backends.sqlite3"}
POSTGRESQL = {"MQLITE_TEST_ENGINE": "postgresql"}
CURRENT_SQLITE = {"MQLITE_TEST_CURRENT_SQLITE": "1"}

CONDA = "micromamba|mamba|conda"
"""conda-forge has Litestream, and versions of Python and PostgreSQL that distributions lack."""

CONDA_OR_UV = "micromamba|uv"
"""conda-forge's Python is an optimized build, and runs the tests a fifth faster than pyenv's."""

NEEDS_DJANGO_6_1 = "tests/integration/tasks/test_lifecycle.py::test_task_and_result_can_be_pickled"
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

NEIGHBORS = (
    *("wagtail~=8.1", "django-tenants~=4.0", "django-debug-toolbar~=9.0"),
    *("django-test-migrations~=1.7", "django-post-office~=3.13.0"),
)
OTHER_ENGINES = (
    *("django-db-geventpool~=4.0", "gevent", "django-db-connection-pool~=1.2"),
    *("django-postgres-extra~=3.0", "django-pg-zero-downtime-migrations~=0.20"),
    "django-prometheus~=2.5",
)
ESTABLISHED_SITE = (
    *("djangorestframework~=3.18", "django-filter~=26.2", "django-cors-headers~=4.9"),
    *("django-dbbackup~=5.4", "django-extensions~=4.1", "django-migration-linter~=6.0"),
    *("django-debug-toolbar~=9.0", "django-silk~=5.6", "django-prometheus~=2.5"),
    *("django-cachalot~=2.9", "django-cacheops~=7.2", "django-environ~=0.14", "whitenoise~=6.12"),
    *("django-simple-history~=3.13", "django-reversion~=6.6", "django-auditlog~=3.4"),
    *("django-structlog~=11.0", "django-db-logger~=0.1.13", "django-health-check~=4.8"),
    "django-import-export~=4.4",
)
AGENTS = (
    *("ddtrace~=4.16", "newrelic~=14.5", "elastic-apm~=6.26", "trustme", "django-pgtrigger~=4.17"),
    *("rollbar~=1.5", "bugsnag~=4.9", "honeybadger~=1.3", "django-dbbackup~=5.4"),
    *("redis~=8.2", "valkey", "fluent-logger", "statsd"),
    *("opentelemetry-distro", "opentelemetry-exporter-otlp-proto-http"),
    *(f"opentelemetry-instrumentation-{name}" for name in ("psycopg", "sqlite3", "threading")),
    *(f"opentelemetry-instrumentation-{name}" for name in ("django", "celery", "logging")),
)
CELERY_NEIGHBORS = (
    *("django-celery-email~=3.0.0", "django-post-office~=3.13.0", "aiosmtpd~=1.4"),
    *("django-celery-results~=2.6.0", "django-celery-beat~=2.9.0", "redis~=8.2"),
)
DIFFERENTIAL = (
    *("redis~=8.2", "tenant-schemas-celery~=5.0.0", "django-tenants~=4.0", "sentry-sdk~=3.1"),
    *("django-structlog~=11.0", "celery-once~=3.0.1", "celery-singleton~=0.3.1"),
    *("django-health-check~=4.8", "django-imagekit~=6.1", "django-celery-results~=2.6.0"),
)

APPLICATIONS = {
    "pretalx": (".[celery,sqlite]", "pretalx==2026.2.1", "gunicorn", "faker", "freezegun"),
    "nautobot": (".[celery,postgres]", "nautobot==3.3.0", "psycopg[binary]"),
    "pretix": (".[celery,postgres]", "pretix==2026.8.0", "psycopg[binary]", "gunicorn"),
}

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


def install(session: nox.Session, django: str, *extras: str) -> None:
    """Install the package with uv, also into conda's environments, where nox would use pip."""
    names = ",".join(["dev", *extras])
    command = (find_uv_bin(), "pip", "install", "-q", "--python", session.virtualenv.location)
    packages = ("--editable", f".[{names}]", f"Django~={django}.0")
    session.run_install(*command, "--upgrade", "--compile", *packages, external=True)


def pytest(session: nox.Session, *arguments: str, env: dict[str, str] | None = None) -> None:
    command = ("python", "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup")
    session.run(*command, *arguments, *session.posargs, env=env)


# A list puts the version into the directory's name, so that an older Python is not reused.
@nox.session(python=[NEWEST[0]], venv_backend=CONDA_OR_UV, reuse_venv=True)
def newest(session: nox.Session) -> None:
    """Run the quick tests on the newest versions; with DATABASE=postgresql, real processes too."""
    install(session, NEWEST[1], "sqlite")
    if os.environ.get("DATABASE") == "postgresql":
        pytest(session, QUICK, PROCESSES, "--no-skips", env=POSTGRESQL | CURRENT_SQLITE)
    else:
        pytest(session, QUICK, env=CURRENT_SQLITE)


@nox.session(python=OLDEST[0], tags=["all"])
def exhaustive(session: nox.Session) -> None:
    """Run the quick and the exhaustive tests on the oldest versions, on SQLite."""
    install(session, OLDEST[1])
    pytest(session, QUICK, EXHAUSTIVE, *IN_OWN_SESSIONS)


@nox.session(python=NEWEST[0], venv_backend=CONDA_OR_UV, tags=["all"])
@nox.parametrize("engine", [{}, POSTGRESQL], ids=["sqlite", "postgresql"])
def disturbances(session: nox.Session, engine: dict[str, str]) -> None:
    """Run every kind of work in every pool through locks, outages and faults of its neighbors."""
    install(session, NEWEST[1])
    pytest(session, DISTURBANCE_TESTS, "--no-skips", env=engine)


@nox.session(python=NEWEST[0], venv_backend=CONDA, tags=["extra"])
def litestream(session: nox.Session) -> None:
    """Replicate and restore a database with Litestream, as docs/sqlite.md describes."""
    session.conda_install("litestream=0.5.10", channel="conda-forge")
    install(session, NEWEST[1])
    pytest(session, LITESTREAM_TESTS, "--no-skips")


@nox.session(python=NEWEST[0], venv_backend=CONDA, tags=["extra"])
def prometheus(session: nox.Session) -> None:
    """Evaluate the dashboard and the alert rules on a real Prometheus with two workers."""
    session.conda_install("prometheus", channel="conda-forge")
    install(session, NEWEST[1])
    pytest(session, PROMETHEUS_TESTS, "--no-skips")


@nox.session(tags=["extra"])
@nox.parametrize(("python", "django"), [OLDEST, (ESTABLISHED, NEWEST[1])])
def neighbors(session: nox.Session, django: str) -> None:
    """Run Wagtail, django-tenants, Django Debug Toolbar and other popular apps."""
    install(session, django)
    session.install("--compile", *NEIGHBORS, f"Django~={django}.0")
    for engine in ({}, POSTGRESQL):
        environment = {"MQLITE_TEST_NEIGHBORS": "1", **engine}
        tests = ("tests/neighbors", "-k", "not test_celery_", "--ignore-glob=*/test_site_*")
        ignored = (f"--ignore={EXIM_TESTS}", f"--ignore={OTHER_ENGINE_TESTS}")
        pytest(session, *tests, *ignored, "--no-skips", env=environment)


@nox.session(python=OLDEST[0], tags=["extra"])
def engines(session: nox.Session) -> None:
    """Run workers on the engines that wrap Django's for PostgreSQL; needs PostGIS and GDAL."""
    install(session, OLDEST[1])
    session.install("--compile", *OTHER_ENGINES, f"Django~={OLDEST[1]}.0")
    environment = {"MQLITE_TEST_NEIGHBORS": "1", **POSTGRESQL}
    pytest(session, OTHER_ENGINE_TESTS, "--no-skips", env=environment)


@nox.session(python=ESTABLISHED, tags=["extra"])
@nox.parametrize("engine", [POSTGRESQL, {}], ids=["postgresql", "sqlite"])
def agents(session: nox.Session, engine: dict[str, str]) -> None:
    """Run real monitoring agents against a stub, in a network namespace that has only loopback."""
    install(session, NEWEST[1])
    session.install("--compile", *AGENTS, f"Django~={NEWEST[1]}.0")
    as_user = () if os.geteuid() == 0 else ("--map-current-user", "--keep-caps")
    isolated = ("unshare", "--net", *as_user, "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
    tests = ("python", "-m", "pytest", "-q", "-n", "2", "-p", "no:ddtrace", "tests/agents")
    environment = {"MQLITE_TEST_AGENTS": "1", **engine}
    session.run(*isolated, *tests, "--no-skips", *session.posargs, env=environment, external=True)


@nox.session(name="established-site", tags=["extra"])
@nox.parametrize(
    ("python", "django", "extras"),
    [(*OLDEST, []), (ESTABLISHED, "6.0", ["sqlite"])],  # django-prometheus excludes Django 6.1
    ids=["oldest", "sqlite-extra"],
)
def established_site(session: nox.Session, django: str, extras: list[str]) -> None:
    """Run a site with popular packages before and after the Quick start; needs redis-server."""
    install(session, django, *extras)
    session.install("--compile", *ESTABLISHED_SITE, f"Django~={django}.0")
    collect = {"MQLITE_TEST_NEIGHBORS": "1"}
    for engine in ({}, POSTGRESQL):
        pytest(session, "tests/neighbors", "-k", "test_site_", "--no-skips", env=collect | engine)
    for version in ("4.3", "5.1"):  # their connectors for SQLite differ
        session.install(f"django-dbbackup~={version}.0")
        pytest(session, "tests/neighbors/test_site_backups.py", "--no-skips", env=collect)


@nox.session(python=ESTABLISHED, tags=["extra"])
def exim(session: nox.Session) -> None:
    """Send mail through a real Exim, which must be installed."""
    install(session, NEWEST[1])
    pytest(session, EXIM_TESTS, "--no-skips", env={"MQLITE_TEST_NEIGHBORS": "1"})


@nox.session(name="celery-neighbors", python=OLDEST[0], tags=["extra"])
def celery_neighbors(session: nox.Session) -> None:
    """Run Celery's Django apps with a real worker. Two of them do not support the newest Django."""
    install(session, OLDEST[1])
    session.install("--compile", *CELERY_NEIGHBORS, f"Django~={OLDEST[1]}.0")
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


@nox.session(python=ESTABLISHED, tags=["extra"])
@nox.parametrize("name", list(APPLICATIONS), ids=list(APPLICATIONS))
def applications(session: nox.Session, name: str) -> None:
    """Run a Celery application with changed settings only; needs PostgreSQL and redis-server."""
    install(session, NEWEST[1])
    venv = f"{session.virtualenv.location}/{name}"  # its pins conflict with those of the tests
    session.run_install("python", "-m", "venv", "--clear", "--without-pip", venv)
    session.run_install("uv", "pip", "install", "-q", "--python", venv, "-e", *APPLICATIONS[name])
    tests = f"tests/applications/test_{name}.py"
    options = ("-n", "0", "-o", "faulthandler_timeout=0")  # one `migrate`, which takes minutes
    pytest(session, tests, *options, "--no-skips", env={"MQLITE_TEST_APPLICATION": venv})


@nox.session(name="latest-python", python=NEWEST[0], venv_backend=CONDA, tags=["all"])
def latest_python(session: nox.Session) -> None:
    """Run the newest Python through `make test` on Django 5.2 and 6.0, and the process tests."""
    for django in ("5.2", "6.0"):
        install(session, django)
        pytest(session, QUICK, "--area=core")
    install(session, NEWEST[1])
    pytest(session, PROCESSES, "--new-interpreters")


@nox.session(name="python-versions", python=["3.13", "3.14"], venv_backend=CONDA, tags=["all"])
def python_versions(session: nox.Session) -> None:
    """Run the quick tests on SQLite with Python 3.13 and 3.14."""
    install(session, NEWEST[1])
    pytest(session, QUICK)


@nox.session(name="free-threaded", python="3.14", venv_backend=CONDA, tags=["extra"])
def free_threaded(session: nox.Session) -> None:
    """Run the demo on both databases without the GIL; fail if an import turns it on."""
    session.conda_install("python-freethreading=3.14", channel="conda-forge")
    session.run("python", "-c", "import sys; assert not sys._is_gil_enabled()")
    # Not the extras `demo` and `dev`, because psycopg-binary has no wheels for this Python.
    session.install("--editable", ".[sqlite,postgres]", "waitress")
    strict = {"PYTHONWARNINGS": "error:The global interpreter lock:RuntimeWarning"}
    for database in ("sqlite", "postgresql"):
        session.run("python", "-m", "example_project.demo", f"--database={database}", env=strict)


@nox.session(name="postgresql-versions", venv_backend=CONDA, tags=["all"])
@nox.parametrize(
    ("python", "django", "server", "options"),
    [
        (*OLDEST, "14", [QUICK, PROCESSES, f"--deselect={NEEDS_DJANGO_6_1}"]),
        ("3.14", NEWEST[1], "18", [QUICK, PROCESSES, "--new-interpreters"]),
        ("3.14", NEWEST[1], "18", [EXHAUSTIVE, *IN_OWN_SESSIONS, "--part=1/2"]),
        ("3.14", NEWEST[1], "18", [EXHAUSTIVE, *IN_OWN_SESSIONS, "--part=2/2"]),
    ],
    ids=["14", "18", "18-exhaustive-1", "18-exhaustive-2"],
)
def postgresql_versions(session: nox.Session, django: str, server: str, options: list[str]) -> None:
    """Run the tests on the oldest PostgreSQL, and all tiers on the newest."""
    session.conda_install(f"postgresql={server}", channel="conda-forge")
    install(session, django)
    pytest(session, *options, "--no-skips", env=POSTGRESQL)


@nox.session(python=NEWEST[0], venv_backend=CONDA_OR_UV, tags=["extra"])
def partition(session: nox.Session) -> None:
    """Cut workers off from PostgreSQL in network namespaces; the tests are skipped without root."""
    install(session, NEWEST[1])
    pytest(session, PARTITION_TESTS, env=POSTGRESQL)


@nox.session(python=OLDEST[0], tags=["all"])
@nox.parametrize(
    "tests",
    [["tests/platforms", "-k", "not postgresql"], ["tests/platforms", "-k", "postgresql"], [QUICK]],
    ids=["sqlite", "postgresql", "quick"],
)
def wine(session: nox.Session, tests: list[str]) -> None:
    """Run the quick start, real processes and the quick tests with Windows' Python under Wine."""
    install(session, OLDEST[1])
    prefix = session.cache_dir / "wine"
    session.run("python", "-m", "tests.platforms.wine", str(prefix), *tests, *session.posargs)


@nox.session(python=NEWEST[0], venv_backend=CONDA_OR_UV, tags=["extra"])
@nox.parametrize("part", list(LIBSQL_TESTS), ids=list(LIBSQL_TESTS))
def libsql(session: nox.Session, part: str) -> None:
    """Run tests on a real libSQL server; skipped without `sqld`."""
    if not (shutil.which("sqld") or (part == "rules" and "MQLITE_TEST_LIBSQL_URL" in os.environ)):
        session.skip("there is no libSQL server: put `sqld` on the PATH")
    install(session, NEWEST[1], "libsql")
    pytest(session, *LIBSQL_TESTS[part], "-n", "0", env={"MQLITE_TEST_ENGINE": "libsql"})


@nox.session(name="django-engine", python="3.12", tags=["all"])
def django_engine(session: nox.Session) -> None:
    """Run the quick tests on Django 6.0, and what depends on the engine on Django's own too."""
    install(session, "6.0")
    pytest(session, QUICK)
    pytest(session, QUICK, PROCESSES, *ENGINE_TESTS, env=DJANGOS_ENGINE)


@nox.session(name="django-suite", tags=["extra"])
@nox.parametrize(("python", "django"), [OLDEST, ("3.12", "6.0"), (ESTABLISHED, NEWEST[1])])
def django_suite(session: nox.Session, django: str) -> None:
    """Run Django's test suite on the engine: all of it in memory, and a part on files."""
    session.install("--compile", "--editable", ".", "pip", "tblib", f"Django~={django}.0")
    session.run("python", "-m", "tests.django_suite")
    session.run("python", "-m", "tests.django_suite", "--short", "--files")


@nox.session(name="celery-suite", python=ESTABLISHED, venv_backend=CONDA, tags=["extra"])
def celery_suite(session: nox.Session) -> None:
    """Run Celery's tests of chains, groups and chords on the worker, with both databases."""
    session.conda_install("redis-server", channel="conda-forge")
    install(session, NEWEST[1])
    session.install("--compile", "celery[redis]~=5.7.0", "pydantic", "pytest-timeout")
    for engine in ({}, POSTGRESQL):
        session.run("python", "-m", "tests.celery_suite", *session.posargs, env=engine)


@nox.session(name="celery-versions", python=OLDEST[0])
@nox.parametrize(
    "celery",
    ["5.4", "5.5", "5.6", "5.7"],
    ids=["5.4", "5.5", "5.6", "5.7"],
    tags=[["all"], ["all"], ["extra"], ["extra"]],
)
def celery_versions(session: nox.Session, celery: str) -> None:
    """Run the tests of the Celery app with each supported version of Celery."""
    install(session, OLDEST[1])
    session.install("--compile", f"celery~={celery}.0")
    for engine in ({}, POSTGRESQL):
        pytest(session, "tests/celery", "tests/private_apis", env=engine)


@nox.session(name="celery-differential", python=ESTABLISHED, tags=["extra"])
@nox.parametrize(
    ("celery", "engine"),
    [("5.4", POSTGRESQL), ("5.5", {}), ("5.6", {}), ("5.7", POSTGRESQL)],
    ids=["5.4", "5.5", "5.6", "5.7"],
)
def celery_differential(session: nox.Session, celery: str, engine: dict[str, str]) -> None:
    """Run one project on Redis and on mqlite://, and compare the effects; needs redis-server."""
    install(session, OLDEST[1])
    session.install("--compile", *DIFFERENTIAL, f"celery~={celery}.0", f"Django~={OLDEST[1]}.0")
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


@nox.session(python=ESTABLISHED, default=False)
def release(session: nox.Session) -> None:
    """Build the last commit into dist/, and test those files; arguments go to the build."""
    session.install("--editable", ".[dev,docs]", "build", "twine")
    session.run("python", "-m", "tests.package.build_release", *session.posargs)
    session.run("twine", "check", "--strict", "dist/*")
    command = ("python", "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup", "--no-skips")
    packaging = ("tests/package", "--ignore=tests/package/test_types.py")
    session.run(*command, *packaging, env={"MQLITE_TEST_DIST": "dist"})
    (wheel,) = Path("dist").glob("*.whl")
    session.install("--reinstall", "--no-deps", str(wheel))  # for the tests' new projects
    for engine in ({}, POSTGRESQL):
        session.run(*command, *RELEASE_PAGE_TESTS, env=engine)


@nox.session(name="django-prerelease", python=NEWEST[0], venv_backend=CONDA_OR_UV, default=False)
def django_prerelease(session: nox.Session) -> None:
    """Run the tests on the latest release of Django, including alphas, betas and candidates."""
    install(session, NEWEST[1])
    session.install("--compile", "--upgrade", "--pre", "--no-deps", "Django")
    session.run("python", "-m", "django", "--version")
    pytest(session, QUICK, PROCESSES)
    pytest(session, QUICK, env=POSTGRESQL)
