"""Run the recipes of the manual that work without a larger project."""

import logging
import logging.config
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group

from django_mqlite import LockLost
from django_mqlite.handlers import Handler, _handlers
from django_mqlite.models import Message, Subscription
from django_mqlite.signals import message_dead_lettered
from django_mqlite.testing import drain
from tests.support.pages import mqlite_setting, python_block
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE


@pytest.fixture
def own_handlers(monkeypatch):
    """Remove the handlers that a page registers after the test."""
    monkeypatch.setattr("django_mqlite.handlers._handlers", dict(_handlers))


class Order:
    """Stand for a reader's model."""

    @staticmethod
    def _create(*, customer, article):
        return Group.objects.create(name=f"{customer} {article}")

    objects = SimpleNamespace(create=_create)


@pytest.mark.sample
@pytest.mark.django_db(transaction=True)
def test_order_and_message_commit_together(make_queue):
    make_queue("order-events", ordering_mode="group_fifo")
    names = {"Order": Order}
    exec(python_block("messages.md", "def place"), names)

    order, message = names["place"](7, "teapot")

    assert Group.objects.get().pk == order.pk
    assert Message.objects.get().pk == message.pk
    assert message.group_id == "customer-7"


@pytest.mark.django_db(transaction=True)
def test_refused_completion_rolls_the_writes_back(make_queue, clock):
    make_queue("stock")
    Message.objects.enqueue("stock", {"article": 17})
    booked = []

    def book(data):
        Group.objects.create(name="booked")
        booked.append(data)
        clock.advance(3600)  # the lease expires

    with pytest.raises(LockLost):
        exec(python_block("messages.md", "book("), {"book": book})

    assert booked == [{"article": 17}]
    assert not Group.objects.exists()


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("own_handlers")
def test_topic_reaches_subscriptions_whose_filter_matches(make_queue):
    pytest.importorskip("cel", reason="NOT TESTED: the extra [filters] is absent")
    names: dict = {}
    exec(python_block("messages.md", "def subscribe"), names)
    names["subscribe"]()
    names["subscribe"]()  # as every migrate does

    exec(python_block("messages.md", "publish("), names)
    exec(python_block("messages.md", '@handler("customs")'), names)

    assert {copy.queue for copy in names["copies"]} == {"stock-of-orders", "customs"}
    assert Subscription.objects.count() == 2


@pytest.fixture
def throttled(make_queue, settings, monkeypatch):
    """The module of the task in limits.md; the API gives its `answers`, and then succeeds."""
    tasks = ModuleType("invoice_tasks")
    tasks.answers = []
    settings.MQLITE = mqlite_setting("limits.md")
    for name, options in settings.MQLITE["QUEUES"].items():
        make_queue(name, **options)

    def post(url, **options):
        status, headers = tasks.answers.pop() if tasks.answers else (200, {})
        check = Mock(side_effect=OSError if status >= 400 else None)
        return SimpleNamespace(status_code=status, headers=headers, raise_for_status=check)

    monkeypatch.setitem(sys.modules, "requests", SimpleNamespace(post=post))
    monkeypatch.setitem(sys.modules, tasks.__name__, tasks)
    exec(python_block("limits.md", "status_code == 429"), vars(tasks))
    return tasks


@pytest.mark.parametrize(
    ("status", "after", "counts"),
    [(429, None, 0), (429, "0", 0), (429, "Wed, 21 Oct 2026 07:28:00 GMT", 0), (500, None, 1)],
)
def test_refused_call_of_the_api_is_retried(throttled, mqlite_drain, status, after, counts):
    throttled.answers = [(status, {"Retry-After": after} if after else {})]
    throttled.embed.enqueue("text")

    mqlite_drain(retries=False)

    assert Message.objects.values_list("state", "delivery_count").get() == ("scheduled", counts)


@pytest.mark.django_db(transaction=True)
def test_documented_rate_lets_through_what_the_page_says(throttled, mqlite_clock, mqlite_drain):
    throttled.answers = [(429, {"Retry-After": "30"})]
    for _ in range(60):
        throttled.embed.enqueue("text")

    assert len(mqlite_drain(retries=False)) == 1
    mqlite_clock.advance(29)
    assert mqlite_drain(retries=False) == []
    mqlite_clock.advance(1)
    assert len(mqlite_drain(retries=False)) == 50


def test_documented_cost_limits_the_tokens_of_a_minute(throttled, mqlite_clock, mqlite_drain):
    for _ in range(6):
        throttled.embed.enqueue("x" * 800_000)

    assert len(mqlite_drain(retries=False)) == 5
    mqlite_clock.advance(60)
    assert len(mqlite_drain(retries=False)) == 1


def test_direct_call_returns_the_value_and_stores_nothing(make_queue, monkeypatch):
    make_queue("default")
    tasks = ModuleType("shop.tasks")
    monkeypatch.setitem(sys.modules, tasks.__name__, tasks)
    exec(python_block("tasks.md", "def welcome"), vars(tasks))
    names: dict = {}

    exec(python_block("tasks.md", "welcome.call("), names)

    assert names["greeting"] == "welcomed 7"
    assert not Message.objects.exists()
    with pytest.raises(TypeError, match=r"use welcome\.enqueue"):
        tasks.welcome(7)


SETTINGS = """
from pathlib import Path
BASE_DIR = Path({directory!r})
INSTALLED_APPS = ["django_mqlite"]
DATABASES = {{
    "default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
}}
MQLITE = {{"QUEUES": {{"confirmations": {{}}}}}}
SECRET_KEY = "x"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
"""


def manage(directory: Path, *arguments: str) -> str:
    process = subprocess.run(
        [sys.executable, "-m", "django", *arguments, "--settings", "reader_settings"],
        cwd=directory,
        env={"PYTHONPATH": f"{directory}:{ROOT}", "PATH": ""},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=True,
    )
    return process.stdout + process.stderr


def write_settings(directory: Path, block: str) -> None:
    text = SETTINGS.format(directory=str(directory)) + block
    (directory / "reader_settings.py").write_text(text)


def test_router_keeps_queues_in_a_second_database(subprocesses, tmp_path):
    write_settings(tmp_path, python_block("sqlite.md", "MqliteOnlyRouter"))

    manage(tmp_path, "migrate", "--verbosity=0")
    manage(tmp_path, "migrate", "--verbosity=0", "--database", "queue")

    with closing(sqlite3.connect(tmp_path / "queue.sqlite3")) as queue:
        names = queue.execute("SELECT name FROM mqlite_queues").fetchall()
    with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as default:
        (tables,) = default.execute(
            "SELECT count(*) FROM sqlite_master WHERE name LIKE 'mqlite%'"
        ).fetchone()
    assert names == [("confirmations",)]
    assert tables == 0


ENGINE = ("sqlite.md", '["ENGINE"] =')


@pytest.mark.parametrize(
    ("blocks", "check"),
    [
        ([ENGINE, ("reference/databases.md", "synchronous")], "mqlite.W002"),
        ([ENGINE], "mqlite.W002"),
        ([ENGINE], "mqlite.W001"),
    ],
)
def test_documented_settings_solve_the_warning(subprocesses, tmp_path, blocks, check):
    write_settings(tmp_path, "".join(python_block(*block) for block in blocks))

    assert check not in manage(tmp_path, "check", "--database", "default")


@pytest.fixture
def failing_task(make_queue, monkeypatch):
    """A queue whose handler fails in each of its three deliveries."""

    def fail(message):
        raise KeyError("no such article")

    make_queue("orders", max_attempts=3)
    handler = Handler(queue="orders", function=fail)
    monkeypatch.setattr("django_mqlite.handlers._handlers", {"orders": handler})
    Message.objects.enqueue("orders", {"card": "XYZ" * 2})
    return drain


@pytest.fixture
def sentry_events(monkeypatch):
    """The events that the Sentry SDK sends, with its integration for logging."""
    sentry_sdk = pytest.importorskip("sentry_sdk", reason="NOT TESTED: sentry-sdk is absent")
    from sentry_sdk.integrations.logging import LoggingIntegration  # noqa: PLC0415
    from sentry_sdk.transport import Transport  # noqa: PLC0415

    events: list = []

    class Recorder(Transport):
        def capture_envelope(self, envelope):
            events.append(envelope.get_event())

    def init(**options):
        real_init(
            **options,
            release="1.0",  # or the SDK runs git
            transport=Recorder,
            default_integrations=False,
            auto_enabling_integrations=False,
            integrations=[LoggingIntegration(event_level=logging.ERROR)],
        )

    real_init = sentry_sdk.init
    monkeypatch.setattr(sentry_sdk, "init", init)
    yield events
    sentry_sdk.get_client().close()  # its threads use `random`, which Hypothesis takes for an error
    sentry_sdk.get_global_scope().set_client(None)


@pytest.mark.django_db(transaction=True)
def test_dead_letter_is_one_event_in_sentry(failing_task, sentry_events):
    exec(python_block("monitoring.md", "sentry_sdk.init"), {})
    names: dict = {}
    exec(python_block("monitoring.md", "def report_failure"), names)
    message_dead_lettered.connect(names["report_failure"])
    try:
        failing_task(retries=True)
    finally:
        message_dead_lettered.disconnect(names["report_failure"])

    (event,) = sentry_events
    assert event["exception"]["values"][0]["type"] == "KeyError"
    assert event["tags"]["queue"] == "orders"
    assert event["contexts"]["message"] == {
        "queue": "orders",
        "sequence number": Message.objects.get().pk,
        "delivery": 3,
    }
    assert "XYZ" * 2 not in str(event)
