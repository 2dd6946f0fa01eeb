"""The system checks of a Celery project."""

import re
import sys
from types import SimpleNamespace

import celery
import pytest
from celery import Celery, bootsteps, signals
from celery.schedules import crontab
from django.core.checks import run_checks
from kombu import Exchange, Queue
from kombu.common import Broadcast

from django_mqlite import models
from django_mqlite.celery.checks import unlimited_failures
from django_mqlite.celery.settings import EFFECTIVE, NAMES
from django_mqlite.exceptions import QueueNotDeletable
from django_mqlite.extensions.tasks import queues_of_backends, required_queues
from django_mqlite.testing import drain

pytestmark = pytest.mark.any_database


def messages(databases=(), deploy=False):
    """Return the text and the hint of each message by id, without those about the database file."""
    texts = {}
    for found in run_checks(tags=["mqlite"], databases=databases, include_deployment_checks=deploy):
        if (id := found.id.removeprefix("mqlite.")) not in ("W001", "W008"):
            texts[id] = f"{texts.get(id, '')}{found.msg} {found.hint}\n"
    return texts


@pytest.fixture
def project(app, settings):
    """Return a function that configures a new current app with Django's settings."""

    def project(namespace="CELERY", **values):
        if namespace:
            values = {"CELERY_BROKER_URL": "mqlite://", **values}
        for name, value in values.items():
            setattr(settings, name, value)
        created = Celery(config_source="django.conf:settings", namespace=namespace)
        created.set_default()
        return created

    return project


def unneeded():
    return messages(deploy=True)["I003"].partition("mqlite://: ")[2].split(". They")[0].split(", ")


def ineffective():
    return messages()["W039"].partition("mqlite://: ")[2].partition(". Check")[0].split(", ")


@pytest.mark.parametrize("tasks", ["with a backend", "without"])
def test_correct_project_passes_every_check(project, settings, tasks):
    if tasks == "without":
        settings.TASKS = {}
    project(
        CELERY_RESULT_BACKEND="mqlite://",
        CELERY_ACCEPT_CONTENT=["json"],
        CELERY_TASK_ROUTES={"shop.*": {"queue": "shop"}},
        CELERY_BEAT_SCHEDULE={"a b": {"task": "shop.close", "schedule": crontab(0, 0, "*", 31)}},
        CELERY_EMAIL_TASK_CONFIG={},
        CELERY_WORKER_HEARTBEAT_FILE="alive",
        CELERY_TASK_TIME_LIMIT_LONG=600,
        CELERY_TASK_SEND_ON_ROLLBACK=True,
        CELERY_WORKER_CONCURRENCY=2,
        CELERY_BROKER_USE_SSL=None,
    )
    models.Queue.objects.sync()

    assert messages(databases=["default"]) == {}


def test_project_that_needs_no_change_gets_notes_only_for_deployment(project):
    project(
        CELERY_BEAT_SCHEDULER="redbeat.RedBeatScheduler",
        CELERY_WORKER_PREFETCH_MULTIPLIER=1,
        CELERY_BROKER_TRANSPORT_OPTIONS={"visibility_timeout": 3600},
        CELERY_TASK_SOFT_TIME_LIMIT="300",
    )

    notes = messages(deploy=True)

    assert messages() == {}
    assert "Keep running `celery beat`" in notes["I002"]
    assert "CELERY_WORKER_PREFETCH_MULTIPLIER" in notes["I003"]
    assert "Set MQLITE['FAILED_MAX_AGE']" in notes["I004"]


@pytest.mark.parametrize(
    "change",
    [
        {"MQLITE": {"FAILED_MAX_AGE": "30d"}},
        {"MQLITE": {"FAILED_MAX_COUNT": 100}},
        {"MQLITE": {"QUEUES": {"celery": {"failed_max_age": "1d"}}}},
        {"SILENCED_SYSTEM_CHECKS": ["mqlite.I004"]},
    ],
)
def test_failed_tasks_are_reported_until_the_project_decides(fail, settings, change):
    assert unlimited_failures("default", ["celery"]) is None
    fail.delay()
    drain()
    assert "These queues have some: celery." in unlimited_failures("default", ["celery"])
    assert unlimited_failures("default", ["other"]) is None

    for name, value in change.items():
        setattr(settings, name, value)
    models.Queue.objects.sync()

    assert unlimited_failures("default", ["celery"]) is None


def test_checks_make_no_query(app, add, django_assert_num_queries):
    app.conf.beat_schedule["sum"] = {"task": "add", "schedule": 60}

    with django_assert_num_queries(0):
        assert messages() == {}


def test_discovery_of_celery_and_the_checks_do_not_recurse(project, monkeypatch):
    app, runs = project(), []
    monkeypatch.setattr("django.setup", lambda: runs.append("setup"))
    app.autodiscover_tasks()

    app.loader.import_default_modules()

    assert runs == ["setup"]


def test_ineffective_settings_are_listed_without_values(project):
    project(
        CELERY_WORKER_PREFETCH_MULTIPLIER=1,
        CELERY_TASK_ACKS_LATE=True,
        CELERY_ALWAYS_EAGER=False,
        CELERY_TASK_ACK_LATE=True,
        CELERY_TIMEZOEN="UTC",
        CELERY_REDIS_PASSWORD="secret",
        CELERYD_STATE_DB=2,
        CELERY_BROKER_TRANSPORT_OPTIONS={"visibility_timeout": "secret", "priority_steps": [0]},
    ).conf.task_compression = "gzip"

    assert ineffective() == ["CELERY_TASK_ACK_LATE", "CELERY_TIMEZOEN"]
    assert unneeded() == [
        "CELERYD_STATE_DB",
        "CELERY_BROKER_TRANSPORT_OPTIONS['visibility_timeout']",
        "CELERY_REDIS_PASSWORD",
        "CELERY_WORKER_PREFETCH_MULTIPLIER",
        "task_compression",
    ]
    assert "secret" not in str(messages(deploy=True))


SELF_HOSTED = {
    "TIMEZONE": "UTC", "WORKER_HIJACK_ROOT_LOGGER": False, "WORKER_CONCURRENCY": 1,
    "WORKER_MAX_TASKS_PER_CHILD": 1, "TASK_TRACK_STARTED": True, "TASK_TIME_LIMIT": 1800,
    "CACHE_BACKEND": "default",
}  # fmt: skip
CORRECT = {
    "Paperless-ngx": {
        **SELF_HOSTED, "WORKER_SEND_TASK_EVENTS": True, "TASK_SEND_SENT_EVENT": True,
        "SEND_TASK_SENT_EVENT": True, "BROKER_CONNECTION_RETRY": True,
        "BROKER_CONNECTION_RETRY_ON_STARTUP": True, "BEAT_SCHEDULE_FILENAME": "schedule.db",
        "BROKER_TRANSPORT_OPTIONS": {"global_keyprefix": ""},
    },
    "Yamtrack": {
        **SELF_HOSTED, "BEAT_SYNC_EVERY": 10, "RESULT_EXTENDED": True, "RESULT_EXPIRES": 604_800,
        "BEAT_SCHEDULER": "django_celery_beat.schedulers:DatabaseScheduler",
        "BROKER_TRANSPORT_OPTIONS": {"global_keyprefix": "a", "queue_prefix": "a"},
    },
    "late acknowledgement": {"TASK_ACKS_LATE": True, "TASK_REJECT_ON_WORKER_LOST": True},
    "defaults": {"WORKER_ENABLE_REMOTE_CONTROL": True, "TASK_ACKS_ON_FAILURE_OR_TIMEOUT": True},
}  # fmt: skip


@pytest.mark.parametrize("backend", [None, "mqlite://"])
@pytest.mark.parametrize("case", CORRECT)
def test_harmless_settings_are_only_noted_for_deployment(project, case, backend):
    values = {f"CELERY_{name}": value for name, value in CORRECT[case].items()}
    project(CELERY_RESULT_BACKEND=backend, **values)

    assert messages() == {}
    assert unneeded()


@pytest.mark.parametrize("namespace", ["CELERY", None])
def test_only_a_misspelled_setting_gets_the_hint_about_spelling(project, namespace):
    names = {*NAMES} - EFFECTIVE - {"broker_transport_options"}
    values = {f"CELERY_{name.upper()}": 7 for name in names}
    project(namespace, BROKER_URL="mqlite://", CELERY_TIMEZOEN="UTC", **values)

    misspelled, *others = messages()["W039"].splitlines()

    assert ": CELERY_TIMEZOEN. Check their spelling" in misspelled
    assert "CELERY_WORKER_CONSUMER" in str(others)
    assert "spelling" not in str(others)


def test_remote_control_of_beat_is_reported(project):
    project(CELERY_BEAT_ENABLE_REMOTE_CONTROL=True, CELERY_BEAT_MAX_LOOP_INTERVAL=5)

    assert ineffective() == ["CELERY_BEAT_ENABLE_REMOTE_CONTROL"]


def test_old_names_are_listed_as_the_project_spells_them(project):
    project(
        None,
        BROKER_URL="mqlite://",
        BROKER_HEARTBEAT=1,
        CELERY_ACKS_LATE=True,
        CELERY_TASK_TIME_LIMIT=5,  # read only with a namespace
    )

    assert (unneeded(), ineffective()) == (["BROKER_HEARTBEAT"], ["CELERY_TASK_TIME_LIMIT"])


def test_settings_of_a_module_are_listed(app):
    module = SimpleNamespace(broker_url="mqlite://", broker_heartbeat=1, task_rutes={}, os=None)
    Celery(config_source=module)

    assert (unneeded(), ineffective()) == (["broker_heartbeat"], ["task_rutes"])


def test_settings_of_another_backend_and_of_beat_take_effect(project):
    project(
        CELERY_RESULT_BACKEND="cache",
        CELERY_CACHE_BACKEND="memory",
        CELERY_BEAT_SCHEDULER="celery.beat:PersistentScheduler",
        CELERY_BEAT_MAX_LOOP_INTERVAL=5,
    )

    assert messages() == {}
    assert messages(deploy=True).keys() & {"I002", "I003"} == {"I002"}


def test_effective_settings_exist():
    assert EFFECTIVE - {*NAMES} == set()


FANOUT = Queue("all", Exchange("all", "fanout"))


@pytest.mark.parametrize(
    ("setting", "value", "id", "text"),
    [
        ("TASK_SERIALIZER", "pickle", "E021", "Set CELERY_TASK_SERIALIZER to 'json'"),
        ("TASK_SERIALIZER", "unknown", "E021", "is 'unknown'"),
        ("RESULT_SERIALIZER", "pickle", "E021", "Set CELERY_RESULT_SERIALIZER to 'json'"),
        ("TASK_PROTOCOL", 1, "E021", "Remove CELERY_TASK_PROTOCOL"),
        ("TASK_TIME_LIMIT", "5m", "E027", "is not a valid CELERY_TASK_TIME_LIMIT"),
        ("TASK_SOFT_TIME_LIMIT", "5m", "E027", "is not a valid CELERY_TASK_SOFT_TIME_LIMIT"),
        ("BROKER_URL", "memory://", "E022", "Set CELERY_BROKER_URL = 'mqlite://'"),
        ("RESULT_BACKEND", "rpc://", "E022", "needs a reply queue"),
        ("RESULT_BACKEND", "nothing://", "E022", "cannot be loaded"),
        ("TASK_ROUTES", {"a.*": {"queue": 7}}, "E023", "to 7,"),
        ("TASK_QUEUES", [Broadcast("news")], "E023", "'news' has a fanout exchange"),
        ("TASK_QUEUES", [FANOUT], "E023", "'all' has a fanout exchange"),
        ("IMPORTS", ["no_such_module"], "W013", "no_such_module"),
        ("BEAT_SCHEDULE", {"fast": {"task": "a", "schedule": 0.1}}, "W041", "'fast'"),
        ("BEAT_SCHEDULE", {"empty": None}, "W041", "'empty'"),
    ],
)
def test_unusable_setting_is_reported_alone(project, setting, value, id, text):
    project(**{"CELERY_RESULT_BACKEND": "mqlite://", f"CELERY_{setting}": value})

    found = messages()

    assert list(found) == [id]
    assert text in found[id]


@pytest.mark.parametrize(("eager", "ids"), [(False, ["W040"]), (True, [])])
def test_app_with_another_broker_is_a_warning_unless_eager(project, eager, ids):
    project(CELERY_BROKER_URL="memory://", CELERY_TASK_ALWAYS_EAGER=eager, CELERY_WORKER_POOL="x")

    assert list(messages()) == ids


def test_unsupported_version_is_an_error(app, monkeypatch):
    monkeypatch.setattr(celery, "VERSION", (6, 0, 0))

    assert list(messages()) == ["E024"]


def test_options_of_a_task_are_reported(task):
    @task(serializer="pickle", Request="shop:Request")
    def odd():
        pass

    found = messages()

    assert sorted(found) == ["W042", "W043"]
    assert "the serializer of task 'odd' is 'pickle'" in found["W043"]
    assert "the Request of task 'odd'" in found["W042"]


def test_broken_module_is_reported_once(project, settings, tmp_path):
    (tmp_path / "broken_tasks.py").write_text("raise KeyError('boom')")
    sys.path.insert(0, str(tmp_path))
    settings.MQLITE = {"TASK_MODULES": ["broken_tasks"]}
    project(CELERY_IMPORTS=["broken_tasks"])

    assert messages()["W013"].count("boom") == 1


def test_queue_of_a_route_is_not_attributed_to_tasks(project):
    project(CELERY_TASK_ROUTES={"shop.*": {"queue": "shop"}})

    assert "Queue 'shop' is in Celery's routes" in messages(databases=["default"])["W016"]
    with pytest.raises(QueueNotDeletable, match="it is in Celery's routes"):
        models.Queue.objects.delete_queue("celery")


def test_celery_queues_do_not_make_tasks_of_another_backend_look_served(app, settings):
    settings.TASKS = {}

    assert (required_queues(), queues_of_backends()) == ({"celery"}, set())


@pytest.mark.parametrize(
    ("signal", "scheduler", "is_reported"),
    [
        ("task_unknown", {}, True),
        ("setup_logging", {}, False),
        ("beat_init", {}, False),
        ("beat_init", {"beat_scheduler": "redbeat.RedBeatScheduler"}, False),
        ("worker_ready", {}, False),
    ],
)
def test_receiver_that_is_never_called_is_reported(app, signal, scheduler, is_reported):
    def configure(**_):
        pass

    app.conf.update(scheduler)
    getattr(signals, signal).connect(configure)
    try:
        text = messages().get("W042", "")
    finally:
        getattr(signals, signal).disconnect(configure)

    assert (f"the receiver configure of {signal}" in text) == is_reported


def test_receivers_of_django_structlog_are_not_reported(app):
    def receiver_task_unknown(**_):
        pass

    receiver_task_unknown.__module__ = "django_structlog.celery.receivers"
    signals.task_unknown.connect(receiver_task_unknown)
    try:
        assert "W042" not in messages()
    finally:
        signals.task_unknown.disconnect(receiver_task_unknown)


def test_result_backend_that_the_environment_overrides_is_listed(app, monkeypatch):
    app.conf.result_backend = "mqlite://"
    assert messages() == {}

    monkeypatch.setenv("CELERY_RESULT_BACKEND", "cache+memory://")

    assert ": result_backend. Change the environment variable" in messages()["W039"]


@pytest.mark.parametrize(
    ("argument", "url", "results", "id"),
    [
        ("broker", "memory://:secret@", None, "W040"),
        ("broker", "memory://:secret@", "mqlite://", "E022"),
        ("backend", "rpc://:secret@", None, "E022"),
        ("backend", "cache+memory://:secret@", "mqlite://", "W039"),
    ],
)
def test_hint_for_an_argument_of_celery_works(app, monkeypatch, argument, url, results, id):
    def check():
        module = SimpleNamespace(BROKER_URL="mqlite://", CELERY_RESULT_BACKEND=results)
        module.CELERY_BROKER_URL = "mqlite://"  # not read without a namespace
        Celery(config_source=module, **{argument: url}).set_default()
        return messages()

    hint = check()[id]
    assert "argument of Celery()" in hint
    assert "secret" not in hint

    monkeypatch.setenv(*re.search(r"(CELERY_\w+)=(\S+)", hint).groups())

    assert check() == {}


def test_hint_names_the_environment_variable_that_sets_the_broker(project, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", "memory://")
    project()

    assert "Change the environment variable CELERY_BROKER_URL" in messages()["W040"]


def test_only_a_bootstep_that_consumes_is_reported(app):
    class LivenessProbe(bootsteps.StartStopStep):
        pass

    class Listener(bootsteps.ConsumerStep):
        pass

    app.steps["consumer"] |= {LivenessProbe, Listener}

    assert ": the bootstep Listener. " in messages()["W042"]


@pytest.mark.parametrize("base", ["QueueOnce", "Singleton"])
def test_task_with_a_lock_is_reported_until_it_decides_on_rollbacks(app, task, base):
    locking = type(base, (celery.Task,), {})
    for name, option in {"undecided": None, "sent": True, "unsent": False}.items():
        task(lambda: None, name=name, base=locking, send_on_rollback=option)

    assert f": 'undecided' ({base}). " in messages()["W044"]

    app.conf.task_send_on_rollback = True

    assert messages() == {}


def test_ineffective_options_of_a_task_are_listed(task):
    @task(acks_late=True, reject_on_worker_lost=True, acks_on_failure_or_timeout=False)
    def sync():
        pass

    assert ineffective() == ["acks_on_failure_or_timeout of task 'sync'"]


@pytest.mark.parametrize("more", [{}, {"other": {"task": "add", "schedule": 5}}])
def test_setting_that_celery_py_copies_is_effective(project, more):
    entries = {"sum": {"task": "add", "schedule": 60}}
    app = project(
        None, BROKER_URL="mqlite://", CELERY_BEAT_SCHEDULE=entries, CELERY_TASK_TIME_LIMIT=9
    )
    app.conf.task_time_limit = 60
    assert ineffective() == ["CELERY_BEAT_SCHEDULE", "CELERY_TASK_TIME_LIMIT"]

    app.conf.beat_schedule = app.conf.CELERY_BEAT_SCHEDULE | more
    app.conf.task_time_limit = 9

    assert "W039" not in messages()


def test_option_that_sets_the_order_of_priorities_is_needed(project):
    project(CELERY_BROKER_TRANSPORT_OPTIONS={"visibility_timeout": 60, "max_retries": 1})

    assert unneeded() == ["CELERY_BROKER_TRANSPORT_OPTIONS['max_retries']"]


def test_hint_for_an_app_without_a_namespace_names_a_setting_that_works(project):
    project(None, CELERY_BROKER_URL="mqlite://", CELERY_RESULT_BACKEND="mqlite://")

    assert "Set app.conf.broker_url = 'mqlite://'" in messages()["E022"]
