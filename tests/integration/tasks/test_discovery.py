"""Discovery: broken modules, the settings that select modules, and the checks for missed ones."""

import importlib
import logging
import sys

import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.tasks import task
from django.tasks.backends.base import BaseTaskBackend

from django_mqlite import handler, handlers, periodic
from django_mqlite.exceptions import HandlersNotImported
from django_mqlite.extensions.tasks import declared_limit_ms, get_known_tasks, prepare_task
from django_mqlite.handlers import get_handlers
from django_mqlite.handlers.discovery import broken_modules, declares_work
from django_mqlite.handlers.periodic import all_schedules
from django_mqlite.models import Message, Schedule
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.schedules.records import stored_schedules
from django_mqlite.testing import drain
from tests.support.extensions import without_tasks

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.any_database]

FRAMEWORK = task.__module__.removesuffix(".base")
IMPORTS = f"from django_mqlite import handler, periodic\nfrom {FRAMEWORK} import task\n"
REPORT = f"""{IMPORTS}
@periodic(name="report", every=60)
@task(queue_name="jobs")
def report():
    return "done"
"""
PING = f"""{IMPORTS}
@periodic(name="ping", every=60)
@handler("jobs")
def ping(message): ...
"""
FAILURE = "import uninstalled_celery\n"
APPS = ("store_app", "legacy_app")


@pytest.fixture
def deploy(tmp_path, settings, monkeypatch, queue):
    """Write the modules of two apps, and forget what was imported, as a new process would."""
    installed = list(settings.INSTALLED_APPS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def forget():
        for name in [name for name in sys.modules if name.startswith(APPS)]:
            del sys.modules[name]

    def deploy(files, **mqlite):
        forget()
        monkeypatch.setattr(handlers, "_handlers", {})
        monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
        for name, text in ({f"{app}/__init__": "" for app in APPS} | files).items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        settings.MQLITE = {"QUEUES": {"jobs": {}}, **mqlite}
        settings.INSTALLED_APPS = [*installed, *APPS]

    yield deploy
    forget()


def checks():
    ignored = ("mqlite.W001", "mqlite.W008")  # about the machine
    return [message for message in run_checks(tags=["mqlite"]) if message.id not in ignored]


def check_ids():
    return sorted(message.id for message in checks())


def start_dispatcher():
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()
    return dispatcher


# Broken modules


@pytest.mark.parametrize("module", ["tasks", "handlers"])
@pytest.mark.parametrize("text", [FAILURE, "def f(:", "raise SystemExit(1)"])
def test_broken_module_of_another_app_leaves_the_rest(deploy, module, text):
    deploy({f"legacy_app/{module}": text, "store_app/tasks": REPORT, "store_app/handlers": PING})

    assert list(get_known_tasks()) == ["store_app.tasks.report"]
    assert list(get_handlers()) == ["jobs"]
    assert sorted(all_schedules()) == ["ping", "report"]
    (warning,) = checks()
    assert warning.id == "mqlite.W013"
    assert f"Module 'legacy_app.{module}' of app 'legacy_app' cannot be imported" in warning.msg


def test_broken_module_is_imported_and_logged_once(deploy, caplog):
    counting = "from . import runs\nruns.append(1)\n1 / 0"
    deploy({"legacy_app/__init__": "runs = []", "legacy_app/tasks": counting})

    for _ in range(2):
        start_dispatcher()
        get_known_tasks()

    (record,) = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert record.exc_info[0] is ZeroDivisionError
    assert sys.modules["legacy_app"].runs == [1]


@pytest.mark.parametrize(
    "files",
    [
        {"store_app/handlers": PING + FAILURE},
        {"store_app/handlers/__init__": "from . import a", "store_app/handlers/a": FAILURE + PING},
    ],
    ids=["module", "package"],
)
def test_broken_handler_module_for_this_package_is_refused(deploy, files):
    deploy(files)

    with pytest.raises(HandlersNotImported, match="uninstalled_celery"):
        get_handlers()
    (warning,) = checks()
    assert "No worker can start" in warning.hint


@pytest.mark.parametrize("module", ["tasks", "handlers"])
@pytest.mark.parametrize("pattern", ["legacy_app.{}", "legacy_app.*", "*.{}"])
def test_hint_of_the_broken_module_check_is_a_cure(deploy, module, pattern):
    deploy({f"legacy_app/{module}": IMPORTS + FAILURE})
    (warning,) = checks()
    assert "MQLITE['EXCLUDE_MODULES']" in warning.hint

    deploy({}, EXCLUDE_MODULES=[pattern.format(module)])

    assert checks() == []


@pytest.mark.parametrize(
    "files",
    [
        {"store_app/tasks": REPORT + PING + FAILURE},
        {"store_app/tasks": "from . import jobs", "store_app/jobs": REPORT + PING + FAILURE},
    ],
    ids=["task module", "module that it imports"],
)
def test_declarations_before_the_error_are_left_out(deploy, files):
    deploy(files)

    assert (get_handlers(), all_schedules(), get_known_tasks()) == ({}, {}, {})
    assert check_ids() == ["mqlite.W013"]


def test_declarations_of_a_sound_module_outlast_its_broken_importer(deploy):
    deploy({"store_app/tasks": f"from . import jobs\n{FAILURE}", "store_app/jobs": PING})

    assert (list(get_handlers()), list(all_schedules())) == (["jobs"], ["ping"])


@pytest.mark.parametrize("broken", [FAILURE + REPORT, REPORT + FAILURE], ids=["before", "after"])
@pytest.mark.parametrize("paused", [False, True], ids=["running", "paused"])
def test_schedule_keeps_its_record_while_its_module_is_broken(deploy, clock, broken, paused):
    deploy({"store_app/tasks": REPORT})
    start_dispatcher()
    if paused:
        Schedule.objects.pause("report")
    before = stored_schedules("default").records["report"]

    deploy({"store_app/tasks": broken})
    clock.advance(90)
    start_dispatcher()

    assert stored_schedules("default").records["report"] == before
    deploy({"store_app/tasks": REPORT})
    start_dispatcher()
    assert Message.objects.count() == (0 if paused else 1)


def test_schedule_of_the_settings_waits_for_its_broken_module(deploy, clock):
    schedules = {"s": {"every": 60, "task": "store_app.tasks.report"}}
    deploy({"store_app/tasks": FAILURE}, SCHEDULES=schedules)
    assert check_ids() == ["mqlite.W013"]
    dispatcher = start_dispatcher()
    clock.advance(60)
    dispatcher.poll()
    assert "uninstalled_celery" in Schedule.objects.status("s").explanation.text

    deploy({"store_app/tasks": REPORT}, SCHEDULES=schedules)
    start_dispatcher()

    assert Message.objects.get().properties["schedule"] == "s"


def test_call_of_a_broken_module_waits_without_losing_an_attempt(deploy, clock):
    deploy({"store_app/tasks": REPORT})
    importlib.import_module("store_app.tasks").report.enqueue()

    deploy({"store_app/tasks": REPORT + FAILURE})
    drain("jobs", retries=False)

    assert Message.objects.values_list("state", "delivery_count").get() == ("scheduled", 0)
    deploy({"store_app/tasks": REPORT})
    assert [message.state for message in drain("jobs")] == ["completed"]


# The same modules everywhere


def test_setting_replaces_the_task_modules_of_apps(deploy):
    deploy({"store_app/jobs": REPORT, "legacy_app/tasks": FAILURE}, TASK_MODULES=["store_app.jobs"])

    assert list(get_known_tasks()) == ["store_app.jobs.report"]
    assert checks() == []


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("TASK_MODULES", "shop.tasks"),
        ("TASK_MODULES", ["shop/tasks.py"]),
        ("EXCLUDE_MODULES", "legacy.*"),
        ("EXCLUDE_MODULES", ["legacy/tasks.py"]),
        ("EXCLUDE_MODULES", [None]),
    ],
)
def test_invalid_list_of_modules_is_reported(settings, name, value):
    settings.MQLITE = {name: value}

    (error,) = checks()

    assert f"MQLITE[{name!r}] must be a list of modules such as" in error.msg


@pytest.mark.parametrize("excluded", [[], ["store_app.urls"]])
def test_modules_of_the_urlconf_are_discovered_without_the_checks(deploy, settings, excluded):
    urls = "from . import views\nurlpatterns = []"
    deploy({"store_app/urls": urls, "store_app/views": PING}, EXCLUDE_MODULES=excluded)
    settings.ROOT_URLCONF = "store_app.urls"

    assert (list(get_handlers()), list(all_schedules())) == (
        ([], []) if excluded else (["jobs"], ["ping"])
    )
    assert check_ids() == (["mqlite.W035"] if excluded else [])


def test_task_modules_are_discovered_without_the_backend(deploy, monkeypatch):
    without_tasks(monkeypatch)
    deploy({"store_app/tasks": PING})

    assert (list(get_handlers()), list(all_schedules())) == (["jobs"], ["ping"])


# Declarations that discovery does not reach

each_order = pytest.mark.parametrize("imported", [False, True], ids=["alone", "after an import"])


@each_order
def test_check_names_everything_that_is_missed(deploy, imported):
    deploy({"store_app/jobs": REPORT + PING})
    if imported:
        importlib.import_module("store_app.jobs")

    warning, info = checks()

    assert (warning.id, info.id) == ("mqlite.W035", "mqlite.I001")
    assert warning.msg.endswith(
        "the schedule of store_app.jobs.report, the schedule of store_app.jobs.ping, "
        "the handler store_app.jobs.ping."
    )
    assert "`import store_app.jobs`" in warning.hint
    assert info.msg.endswith("by name: store_app.jobs.report.")


@pytest.mark.parametrize(
    "text",
    [
        "import django_mqlite\n@django_mqlite.handler('jobs')\nasync def f(message): ...",
        "import django_mqlite as mq\n@mq.handler('jobs')\ndef f(message): ...",
        "from django_mqlite import handler as on\n@on('jobs')\ndef f(message): ...",
    ],
)
def test_check_follows_the_names_of_imports(deploy, text):
    deploy({"store_app/more/__init__": "", "store_app/more/jobs": text})

    (warning,) = checks()

    assert "the handler store_app.more.jobs.f" in warning.msg


@each_order
@pytest.mark.parametrize(
    "files",
    [
        {"store_app/tasks": "import store_app.jobs"},
        {"store_app/handlers": "from .more import x", "store_app/more": "from . import jobs as x"},
    ],
    ids=["hint", "two steps"],
)
def test_check_accepts_a_module_that_a_discovered_one_imports(deploy, files, imported):
    deploy({"store_app/jobs": PING, **files})
    if imported:
        importlib.import_module("store_app.jobs")

    assert checks() == []


@pytest.mark.parametrize(
    "files",
    [
        {"store_app/jobs": PING, "store_app/tasks": "__import__('store_app.jobs')"},
        {"store_app/jobs": PING, "store_app/models": "from . import jobs"},
        {"store_app/test_jobs": PING, "store_app/tests/__init__": PING},
        {"store_app/jobs": "import django_mqlite\nfrom x import handler\n@handler\ndef f(): ..."},
        {"store_app/jobs": PING + "def f(:"},
    ],
    ids=["computed import", "django.setup()", "tests", "another decorator", "not Python"],
)
def test_check_reports_nothing_else(deploy, files):
    deploy(files)

    assert checks() == []


# Another backend in the settings of tests


@pytest.mark.parametrize("backend", ["immediate.ImmediateBackend", "dummy.DummyBackend"])
def test_schedules_of_another_backend_abort_nothing(deploy, settings, clock, caplog, backend):
    package = BaseTaskBackend.__module__.rpartition(".")[0]
    settings.TASKS = {"default": {"BACKEND": f"{package}.{backend}", "QUEUES": []}}
    schedules = {"s": {"every": 60, "task": "store_app.tasks.report"}}
    deploy({"store_app/tasks": REPORT + PING}, SCHEDULES=schedules)

    call_command("check", databases=["default"])  # as `manage.py test` does
    drain(schedules=True)
    clock.advance(60)
    (delivered,) = drain(schedules=True)

    (warning,) = checks()
    assert (warning.id, warning.msg.endswith(": 's', 'report'.")) == ("mqlite.W036", True)
    assert delivered.properties["schedule"] == "ping"
    assert "schedule report: a tick cannot be enqueued" in caplog.text
    assert "and not MqliteBackend" in Schedule.objects.status("report").explanation.text


def test_file_with_a_syntax_error_is_watched_for_a_reload(deploy, tmp_path):
    deploy({"store_app/tasks": "from . import prices", "store_app/prices": "def"})

    assert tmp_path / "store_app/prices.py" in broken_modules()["store_app.tasks"].files


@pytest.mark.parametrize("module", ["absent", "broken.tasks", "unreadable"])
def test_module_without_readable_source_may_declare_work(deploy, tmp_path, module):
    deploy({"store_app/broken/__init__": FAILURE, "store_app/unreadable/__init__": ""})
    (tmp_path / "store_app/unreadable/directory.py").mkdir()

    assert declares_work(f"store_app.{module}")


def test_handler_without_an_import_path_can_be_periodic(deploy):
    deploy({})

    @periodic(name="ping", every=60)
    @handler("jobs")
    def ping(message): ...

    assert all_schedules()["ping"].queue == "jobs"


@pytest.mark.parametrize(("option", "limit_ms"), [("timeout=90", 90_000), ("", 0)])
def test_monitoring_knows_a_timeout_that_was_declared_later(deploy, option, limit_ms):
    text = f"from django_mqlite import task\n@task(queue_name='jobs', {option})\ndef report(): ..."
    deploy({"store_app/tasks": REPORT})
    importlib.import_module("store_app.tasks").report.enqueue()

    deploy({"store_app/tasks": text})

    assert declared_limit_ms(Message.objects.get()) == limit_ms


@pytest.mark.parametrize(
    ("option", "is_imported", "limit_ms"),
    [("", True, 60_000), ("", False, 60_000), ("timeout=False", True, 0)],
)
def test_monitoring_knows_the_default_timeout(deploy, settings, option, is_imported, limit_ms):
    text = f"from django_mqlite import task\n@task(queue_name='jobs', {option})\ndef report(): ..."
    deploy({"store_app/tasks": text})
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"TIMEOUT": 60}}}
    importlib.import_module("store_app.tasks").report.enqueue()

    deploy({"store_app/tasks": text if is_imported else ""})

    assert declared_limit_ms(Message.objects.get()) == limit_ms


def test_schedule_of_a_task_needs_the_backend(deploy, monkeypatch):
    deploy({"store_app/tasks": REPORT})
    schedule = all_schedules()["report"]
    without_tasks(monkeypatch)

    with pytest.raises(ImproperlyConfigured, match="'report' names a task, and no entry of TASKS"):
        prepare_task(schedule)


def test_invalid_schedule_does_not_stop_a_handler(deploy):
    deploy({"store_app/handlers": f"{PING}@periodic(every=60)\ndef not_a_task(): ..."})
    Message.objects.enqueue("jobs", 1)

    drain("jobs")

    assert not Message.objects.exists()
