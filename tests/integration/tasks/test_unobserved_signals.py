"""A signal is skipped only if neither a receiver nor the log would notice it."""

import gc
import logging
import sys
import weakref
from logging.handlers import BufferingHandler

import pytest
from django.db import transaction
from django.dispatch import Signal
from django.tasks import signals, task
from django_tasks import signals as package_signals

from django_mqlite.logs import is_logged
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement, settle_message
from django_mqlite.task_backend import results
from django_mqlite.task_backend.task_handlers import handler_of

from . import calls

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.any_database]

LOGGERS = list(dict.fromkeys([signals.logger, package_signals.logger]))
CALL_HANDLERS = logging.Logger.callHandlers  # Sentry, which another test starts, replaces it
NAMES = ("task_enqueued", "task_started", "task_finished")


@task
def consume(items):
    return items.pop()


@pytest.fixture
def log_like_django(monkeypatch):
    """Give the framework's loggers the level and the handlers that Django does by default.

    A test calls it, because pytest adds its own handlers after the fixtures.
    """

    def configure(level=logging.INFO):
        monkeypatch.setattr(logging.Logger, "callHandlers", CALL_HANDLERS)
        for logger in LOGGERS:
            logger.setLevel(level)
            monkeypatch.setattr(logger, "propagate", False)
            monkeypatch.setattr(logger, "handlers", logging.getLogger("django").handlers[:])

    yield configure
    for logger in LOGGERS:
        logger.setLevel(logging.NOTSET)


@pytest.fixture
def dispatched(monkeypatch):
    """The names of the framework's signals that were sent, recorded without a receiver."""
    dispatched, names = [], {getattr(signals, name): name for name in NAMES}

    def recording(send):
        def record(signal, sender, **named):
            dispatched.extend([names[signal]] if signal in names else [])
            return send(signal, sender, **named)

        return record

    for method in ("send_robust", "asend_robust"):
        monkeypatch.setattr(Signal, method, recording(getattr(Signal, method)))
    return dispatched


@pytest.mark.parametrize("level", [logging.INFO, logging.WARNING])
@pytest.mark.parametrize("task", [calls.note, calls.note_async], ids=["thread", "coroutine"])
def test_unobserved_task_needs_no_signal_and_no_result(
    tasks_queue, run_all, log_like_django, dispatched, monkeypatch, task, level
):
    log_like_django(level)
    result = task.enqueue(1, key=[2])

    with monkeypatch.context() as patch:
        patch.delattr(results, "MqliteTaskResult")
        run_all()
    result.refresh()

    assert (result.status, calls.seen) == ("SUCCESSFUL", [((1,), {"key": [2]})])
    assert dispatched == []


def test_context_has_its_result_without_a_signal(tasks_queue, finish, log_like_django, dispatched):
    log_like_django()

    result = finish(calls.report_with_context, "Ann")

    assert (calls.seen, dispatched) == ([(result.id, "Ann")], [])


def test_failure_is_logged_although_success_is_not(tasks_queue, finish, log_like_django):
    log_like_django(logging.WARNING)
    signals.logger.addHandler(handler := BufferingHandler(10))

    result = finish(calls.reject)

    assert [(record.levelname, record.args[0]) for record in handler.buffer] == [
        ("WARNING", result.id)
    ]


def in_a_handler(records, monkeypatch):
    handler = BufferingHandler(10)
    handler.buffer = records
    signals.logger.addHandler(handler)


def in_a_handler_of_a_parent(records, monkeypatch):
    handler = BufferingHandler(10)
    handler.buffer = records
    monkeypatch.setattr(logging.root, "handlers", [handler])
    monkeypatch.setattr(signals.logger, "propagate", True)


def in_a_filter_of_the_logger(records, monkeypatch):
    monkeypatch.setattr(signals.logger, "filters", [*signals.logger.filters, records.append])


def in_a_filter_of_the_console(records, monkeypatch):
    console = signals.logger.handlers[0]
    monkeypatch.setattr(console, "filters", [records.append, *console.filters])
    monkeypatch.setattr(console, "level", logging.NOTSET)


def in_the_record_factory(records, monkeypatch):
    def factory(*args, **kwargs):
        records.append(logging.LogRecord(*args, **kwargs))
        return records[-1]

    monkeypatch.setattr(logging, "_logRecordFactory", factory)


def like_sentry(records, monkeypatch):
    monkeypatch.setattr(logging.Logger, "callHandlers", lambda self, record: records.append(record))


@pytest.mark.parametrize(
    "collect",
    [
        in_a_handler,
        in_a_handler_of_a_parent,
        in_a_filter_of_the_logger,
        in_a_filter_of_the_console,
        in_the_record_factory,
        like_sentry,
    ],
)
@pytest.mark.parametrize("level", [logging.DEBUG, logging.INFO])
def test_project_gets_the_records_of_the_framework(
    tasks_queue, finish, log_like_django, monkeypatch, collect, level
):
    log_like_django(level)
    collect(records := [], monkeypatch)

    result = finish(calls.note)

    texts = [record.getMessage() for record in records if record.name == signals.logger.name]
    ends = ["enqueued backend=default", "state=RUNNING", "state=SUCCESSFUL"]
    assert texts == [
        f"Task id={result.id} path={calls.note.module_path} {end}"
        for end in (ends if level == logging.DEBUG else ends[1:])
    ]


def test_console_shows_the_records_with_debug(
    tasks_queue, finish, log_like_django, settings, monkeypatch, capsys
):
    log_like_django()
    monkeypatch.setattr(signals.logger.handlers[0], "stream", sys.stdout)
    settings.DEBUG = True

    finish(calls.note)

    assert capsys.readouterr().out.count("state=") == 2 * len(LOGGERS)


@pytest.mark.parametrize("module", {signals: None, package_signals: None}, ids=lambda m: m.__name__)
@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("is_alone", [False, True], ids=["second", "alone"])
def test_receiver_gets_its_signal_without_a_log(
    tasks_queue, finish, log_like_django, monkeypatch, module, name, is_alone
):
    log_like_django()
    signal, received = getattr(module, name), []
    monkeypatch.setattr(signal, "receivers", [] if is_alone else signal.receivers[:])
    signal.connect(lambda task_result, **_: received.append(task_result.id), weak=False)

    result = finish(calls.note)

    assert received == [result.id]


def test_receivers_that_connect_before_the_commit_get_their_signals(
    tasks_queue, run_all, log_like_django, monkeypatch
):
    log_like_django()
    received = []

    def receive(task_result, **kwargs):
        received.append(task_result.status)

    monkeypatch.setattr(calls, "action", lambda: signals.task_finished.connect(receive))
    with transaction.atomic():
        calls.perform.enqueue()
        signals.task_enqueued.connect(receive)
    run_all()
    signals.task_enqueued.disconnect(receive)
    signals.task_finished.disconnect(receive)

    assert received == ["READY", "SUCCESSFUL"]


def test_task_finished_has_the_arguments_from_before_the_run(tasks_queue, finish, log_like_django):
    log_like_django()
    received = []

    def receive(task_result, **kwargs):
        received.append((task_result.args, task_result.return_value))

    signals.task_finished.connect(receive)
    finish(consume, [1, 2])
    signals.task_finished.disconnect(receive)

    assert received == [([[1, 2]], 2)]


def test_completed_message_is_freed_without_a_garbage_collection(tasks_queue, request):
    calls.note.enqueue()
    (message,) = Message.objects.claim("default")
    reference = weakref.ref(message)
    request.addfinalizer(gc.enable)
    gc.disable()

    settle_message("default", message, handler_of(message).function(message).outcome)
    del message

    assert reference() is None


def test_receiver_that_exits_does_not_stop_the_signals_of_its_batch(tasks_queue, log_like_django):
    log_like_django()
    ids, received = [calls.note.enqueue().id for _ in range(3)], []
    messages = Message.objects.claim("default", limit=3)
    settlements = [
        Settlement(message, handler_of(message).function(message).outcome) for message in messages
    ]

    def receive(task_result, **kwargs):
        received.append(task_result.id)
        raise SystemExit

    signals.task_finished.connect(receive)
    settle_and_claim("default", settlements, [], limit=0, worker="worker")
    signals.task_finished.disconnect(receive)

    assert sorted(received) == sorted(ids)


def test_unhashable_replacement_of_a_logging_method_counts_as_an_observer(monkeypatch):
    logger = logging.Logger("quiet")  # noqa: LOG001 - outside the hierarchy
    logger.addHandler(logging.NullHandler(logging.ERROR))
    unhashable = type("Agent", (), {"__hash__": None})()

    with monkeypatch.context() as patched:
        patched.setattr(logging.Logger, "callHandlers", unhashable)
        is_observed = is_logged(logger, logging.INFO)

    assert is_observed
