"""The recipes of the manual work as described."""

import re
import sys
from datetime import UTC, date, datetime, timedelta
from functools import wraps
from itertools import count
from types import ModuleType
from unittest.mock import ANY, Mock

import pytest
from django.apps.registry import Apps
from django.db import connection, models
from django.tasks import signals
from django.utils import translation

from django_mqlite import task
from django_mqlite.conf import get_settings
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.upkeep.sweeps import release_worker
from django_mqlite.task_backend import task_options
from django_mqlite.testing import FakeClock, drain
from django_mqlite.workflows import cancel, send
from tests.support.operations import dead_letter
from tests.support.pages import mqlite_setting, python_block

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.any_database]


@pytest.fixture
def reader(monkeypatch):
    """An importable module for the blocks, whose handlers and schedules end with the test."""
    module = ModuleType("module_of_a_reader")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setattr("django_mqlite.handlers._handlers", {})
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    return module


@pytest.fixture
def importer(reader, make_queue, clock):
    """The batch of the workflows page."""
    make_queue("default")
    vars(reader).update(save=Mock(), send_report=Mock())
    exec(python_block("workflows.md", "def start_import"), vars(reader))
    return reader


@pytest.fixture
def shop(reader, make_queue, settings):
    """The workflow of the workflows page."""
    settings.MQLITE = {"QUEUES": {"default": {}}}
    make_queue("default")
    functions = {"charge": "payment-1", "refund": None, "ask_for_review": None}
    vars(reader).update({name: Mock(return_value=value) for name, value in functions.items()})
    vars(reader).update(task=task, shipped=[])
    exec("@task\ndef ship(parcel): shipped.append(parcel)", vars(reader))
    exec(python_block("workflows.md", "def fulfill"), vars(reader))
    return reader


def fail_after_its_work(task, failing_call: int) -> None:
    """Make one call of the task raise after its last line, so that it is delivered again."""
    function, numbers = task.func, count(1)

    @wraps(function)
    def call(*arguments):
        function(*arguments)
        if next(numbers) == failing_call:
            raise ConnectionError

    object.__setattr__(task, "func", call)  # tasks are frozen


def calls_of(task, deliveries: list[Message]) -> int:
    return [message.subject for message in deliveries].count(task.module_path)


@pytest.mark.parametrize("rows", [[], ["a"], ["a", "b", "c"]], ids=["empty", "one", "three"])
def test_batch_reports_once_after_all_rows(importer, rows):
    importer.start_import(rows, "ada@example.com")

    drain("default")

    assert [call.args[0] for call in importer.save.call_args_list] == rows
    importer.send_report.assert_called_once_with("ada@example.com", len(rows), 0)


@pytest.mark.parametrize("failing_call", [1, 2], ids=["first row", "last row"])
def test_redelivered_row_is_counted_once_and_delays_the_report(importer, failing_call):
    fail_after_its_work(importer.import_row, failing_call)
    importer.start_import(["a", "b"], "ada@example.com")

    drain("default", retries=False)
    importer.send_report.assert_not_called()
    drain("default")

    assert importer.save.call_count == 3
    importer.send_report.assert_called_once_with("ada@example.com", 2, 0)


def test_endless_run_charges_once_a_month_with_a_new_key(shop, clock):
    exec(python_block("workflows.md", "def bill_monthly"), vars(shop))

    for _ in range(3):
        run = shop.bill_monthly.enqueue(7)
        drain()
        clock.advance(timedelta(days=30))

    keys = {call.kwargs["key"] for call in shop.charge.call_args_list}
    assert (shop.charge.call_count, len(keys), Message.objects.count()) == (3, 3, 1)
    assert shop.bill_monthly.get_result(run.id).args == [7, 3]


@pytest.mark.parametrize("end", ["approved", "rejected", "cancelled", "unanswered"])
def test_expense_is_either_paid_or_released(shop, clock, end):
    for name in ("reserve_budget", "pay_out", "release_budget"):
        setattr(shop, name, Mock(return_value=None))
    exec(python_block("workflows.md", "def approve_expense"), vars(shop))
    run = shop.approve_expense.enqueue(7)
    drain()

    if end == "cancelled":
        cancel(run.id)
    elif end == "unanswered":
        clock.advance(timedelta(days=2))
    else:
        send(run.id, end)
    drain()

    is_approved = end == "approved"
    assert shop.approve_expense.get_result(run.id).return_value is is_approved
    assert shop.reserve_budget.call_count == 1
    assert shop.pay_out.call_count == 1 - shop.release_budget.call_count == is_approved


def test_appended_events_are_read_in_order(shop, clock):
    exec(python_block("workflows.md", "def track"), vars(shop))
    run = shop.track.enqueue()

    for place in ("dock", "van", "door"):
        send(run.id, "scanned", place, append=True)
    drain()

    assert shop.track.get_result(run.id).return_value == ["dock", "van", "door"]


def test_cancelled_transfer_deposits_what_it_has_withdrawn(shop, clock):
    vars(shop).update(withdraw=lambda amount: cancel(run.id), deposit=Mock(return_value=None))
    exec(python_block("workflows.md", "def transfer"), vars(shop))
    run = shop.transfer.enqueue(50)

    drain()

    shop.deposit.assert_called_once_with(50)


def test_run_that_has_charged_keeps_its_provider(shop, clock):
    shop.charge.side_effect = [ConnectionError, "payment-1"]
    shop.charge_wallet = Mock(return_value=None)
    exec("@workflow\ndef pay(flow, id): flow.step('charge', charge, id)", vars(shop))
    shop.pay.enqueue(1)
    drain(retries=False)

    exec(python_block("workflows.md", "def pay"), vars(shop))
    shop.pay.enqueue(2)
    drain()

    assert [call.args for call in shop.charge.call_args_list] == [(1,), (1,)]
    shop.charge_wallet.assert_called_once_with(2)


def test_workflow_gets_through_its_week(shop):
    exec(python_block("workflows.md", "with FakeClock"), vars(shop))

    assert shop.fulfill.get_result(shop.run.id).status == "SUCCESSFUL"
    assert (shop.charge.call_count, shop.refund.call_count, shop.shipped) == (1, 0, [42])
    shop.ask_for_review.assert_called_once_with(7)


def test_workflow_refunds_an_order_that_is_not_packed(shop, clock):
    shop.fulfill.enqueue(7)
    drain()

    clock.advance(timedelta(days=2))
    drain()

    shop.refund.assert_called_once_with("payment-1", key=ANY)
    assert DeadLetter.objects.get().dead_letter_reason == "WaitTimeout"


def test_tick_just_after_midnight_has_the_local_date(reader, make_queue, settings):
    settings.TIME_ZONE = "Europe/Berlin"
    make_queue("default")
    reader.create_report = Mock()
    exec(python_block("schedules.md", "scheduled_for"), vars(reader))

    with FakeClock(datetime(2026, 1, 1, 12, tzinfo=UTC)) as clock:
        drain("default", schedules=True)
        clock.advance(timedelta(days=1))
        (message,) = drain("default", schedules=True, raise_errors=True)

    assert message.properties["scheduled_for"].startswith("2026-01-01T23:30")
    reader.create_report.assert_called_once_with(day=date(2026, 1, 2))


def test_scheduled_task_reads_its_tick_from_the_context(reader, make_queue, clock):
    make_queue("default")
    source = python_block("schedules.md", "def report").replace(
        "@task", "@task(takes_context=True)"
    )
    body = "(context, days): return context.message.properties['scheduled_for']"
    exec(source.replace("(*, days): ...", body), vars(reader))

    drain("default", schedules=True)
    clock.advance(timedelta(days=1))
    (message,) = drain("default", schedules=True, raise_errors=True)

    result = reader.report.get_result(message.message_id)
    assert result.return_value == message.properties["scheduled_for"]


def test_dead_letters_are_redriven_and_purged(make_queue, clock):
    make_queue("emails")
    ids = iter([dead_letter("emails").pk for _ in range(4)])

    exec(
        re.sub(r"\b(1[789]|20)\b", lambda _: str(next(ids)), python_block("messages.md", "purge")),
        {},
    )

    assert [m.data for m in Message.objects.order_by("pk")] == [
        None,
        None,
        {"to": "ada@example.com"},
    ]
    assert not DeadLetter.objects.exists()


@pytest.mark.parametrize(("error", "attempts"), [(ConnectionError, 20), (KeyError, 1)])
def test_retry_policy_retries_the_named_errors_only(reader, make_queue, clock, error, attempts):
    make_queue("default")
    vars(reader).update(task=task, error=error)
    exec(python_block("retries.md", "def transfer").replace(": ...", ": raise error"), vars(reader))
    result = reader.transfer.enqueue(1)

    drain("default")

    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", attempts)


def test_atomic_task_changes_the_stock_once(reader, make_queue, clock):
    make_queue("default")

    class Article(models.Model):  # noqa: DJ008 - nobody prints it
        stock = models.IntegerField()

        class Meta:
            app_label = "reader"
            apps = Apps()

    vars(reader).update(task=task, task_options=task_options, F=models.F, Article=Article)
    exec(python_block("retries.md", "def reserve"), vars(reader))
    fail_after_its_work(reader.reserve, 1)
    with connection.schema_editor() as editor:
        editor.create_model(Article)
    try:
        reader.reserve.enqueue(Article.objects.create(stock=5).pk)

        assert calls_of(reader.reserve, drain("default")) == 2
        assert Article.objects.get().stock == 4
    finally:
        with connection.schema_editor() as editor:
            editor.delete_model(Article)


@task
def book_payment(payment_id):
    return payment_id


def test_call_joins_the_group_of_its_account(make_queue):
    make_queue("default")
    names = {"book_payment": book_payment, "account_id": 7, "payment_id": 1}

    exec(python_block("limits.md", "book_payment"), names)

    assert Message.objects.get().group_id == "account-7"


def test_schedules_in_the_settings_are_valid(settings):
    settings.MQLITE = mqlite_setting("schedules.md")

    assert list(get_settings().schedules) == ["weekly"]


def test_documented_keys_limit_a_tenant_and_merge_a_burst(make_queue, settings, monkeypatch):
    module = ModuleType("documented_keys")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    names = vars(module)
    settings.MQLITE = mqlite_setting("limits.md")
    for name, options in {"default": {}, **settings.MQLITE["QUEUES"]}.items():
        make_queue(name, **options)
    exec(python_block("limits.md", "def load("), names)
    exec(python_block("limits.md", "def reindex("), names)

    for tenant in (7, 7, 7, 7, 8):
        names["load"].enqueue(tenant, "https://example.com/")
    results = [names["reindex"].enqueue(1, editor) for editor in ("Ada", "Alan")]

    keys = [message.limit_key for message in Message.objects.claim("imports", limit=9)]
    assert sorted(keys) == ["customer-7"] * 3 + ["customer-8"]
    assert results[0].id == results[1].id
    assert Message.objects.get(queue="default").data["args"] == [1, "Alan"]

    names["upgrade"](7)
    assert [m.limit_key for m in Message.objects.claim("imports", limit=9)] == ["customer-7"]


def test_documented_pause_ends_with_its_resume(make_queue):
    imports = make_queue("imports")
    *pausing, resuming = python_block("limits.md", "imports.pause(").strip().splitlines()
    names: dict = {}

    exec("\n".join(pausing), names)
    assert [(pause.key, pause.reason) for pause in imports.pauses()] == [("customer-9", "unpaid")]

    exec(resuming, names)
    assert imports.pauses() == []


def test_moved_reminder_is_sent_once_at_its_new_time(reader, make_queue, clock):
    make_queue("default")
    exec(python_block("tasks.md", "def set_reminder"), vars(reader))
    booking = Mock(pk=7, reminder_id="")

    reader.set_reminder(booking, 60)
    reader.set_reminder(booking, 3_600)

    clock.advance(3_599)
    assert drain("default") == []
    clock.advance(1)
    assert (len(drain("default")), DeadLetter.objects.count()) == (1, 0)


def test_user_is_told_once_when_the_task_has_failed_for_good(
    reader, make_queue, mailoutbox, settings
):
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
    make_queue("default")
    recipe = python_block("retries.md", "def apologize")
    exec(recipe.replace("(email): ...", "(email): 1 / ('good' in email)"), vars(reader))
    reader.export_orders.enqueue("good@example.com")
    reader.export_orders.enqueue(email="bad@example.com")

    try:
        drain("default")
    finally:
        signals.task_finished.disconnect(reader.on_finished)

    assert [mail.to for mail in mailoutbox] == [["bad@example.com"]]


@pytest.mark.parametrize("end", ["failure", "discard", "crash"])
def test_apology_is_in_the_language_of_the_call(reader, make_queue, settings, clock, end):
    settings.MQLITE = mqlite_setting("middleware.md")
    make_queue("default")
    recipe = python_block("retries.md", "def apologize").replace("attempts=3", "attempts=1")
    exec(recipe.replace("(email): ...", "(email): 1 / 0"), vars(reader))
    languages = []
    reader.send_mail = lambda *_: languages.append(translation.get_language())
    with translation.override("de"):
        result = reader.export_orders.enqueue("ann@example.com")

    try:
        if end == "discard":
            result.discard()
        elif end == "crash":
            Message.objects.claim("default", worker="killed")
            release_worker("default", "killed", reason="dead", limit=1)
        drain("default")
    finally:
        signals.task_finished.disconnect(reader.on_finished)

    assert (languages, translation.get_language()) == (["de"], "en-us")
