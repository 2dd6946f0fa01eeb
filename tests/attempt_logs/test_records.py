"""The records that an attempt keeps, and their limits."""

import asyncio
import logging
import sys
from contextvars import copy_context
from copy import copy
from datetime import UTC, datetime
from functools import partialmethod
from threading import Lock

import pytest
import structlog
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group

from django_mqlite.message.attempt_logs import MAX_LINE, MAX_SIZE
from django_mqlite.testing import drain
from django_mqlite.utils import log_patches
from django_mqlite.worker.surroundings import log_handlers

from .conftest import texts
from .project import logger

pytestmark = pytest.mark.rule("34.1")


def run():
    drain(raise_errors=False)


def test_line_has_time_level_logger_and_text(failing):
    result, before = failing(logger.warning, "order %s is late", 7), datetime.now(UTC)

    run()

    ((line,),) = (log.lines for log in result.logs())
    assert (line.level, line.logger, line.text) == ("WARNING", "bakery.orders", "order 7 is late")
    assert before.timestamp() - 0.002 < line.time.timestamp() <= datetime.now(UTC).timestamp()
    assert str(result.logs()[0]).endswith(" WARNING bakery.orders: order 7 is late")


def test_levels_and_filters_of_loggers_apply(failing, monkeypatch):
    library = logging.getLogger("library.client")
    monkeypatch.setattr(library, "propagate", False)
    monkeypatch.setattr(library, "filters", [lambda record: record.msg != "dropped"])

    def body():
        logger.debug("too low")
        logger.info("own")
        library.error("dropped")
        library.error("of a library")

    result = failing(body)
    run()

    assert texts(result) == [["own", "of a library"]]


def redact_in_place(record):
    record.msg, record.args = record.getMessage().replace("hunter2", "***"), ()
    return record


class Redacting(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("hunter2", "***")


@pytest.mark.parametrize(
    ("filters", "formatter"),
    [([redact_in_place], None), ([lambda r: redact_in_place(copy(r))], None), ([], Redacting())],
    ids=["filter", "filter that copies", "formatter"],
)
def test_secret_that_a_handler_removes_is_not_kept(failing, monkeypatch, filters, formatter):
    handler = logging.StreamHandler()
    handler.filters, handler.formatter = filters, formatter
    monkeypatch.setattr(logger, "handlers", [handler])
    result = failing(logger.info, "signing in with %s", "hunter2")

    run()

    assert texts(result) == [["signing in with ***"]]


def test_secret_that_a_formatter_removes_from_a_traceback_is_not_kept(failing, monkeypatch):
    (handler := logging.StreamHandler()).setFormatter(Redacting())
    monkeypatch.setattr(logger, "handlers", [handler])
    result = failing(lambda: logger.error("refused", exc_info=raised(KeyError("hunter2"))))

    run()

    assert texts(result)[0][0].endswith("KeyError: '***'")


def test_secret_is_not_kept_if_its_record_waits_for_a_busy_handler(failing, monkeypatch):
    (handler := logging.StreamHandler()).setFormatter(Redacting())
    monkeypatch.setattr(logger, "handlers", [handler])
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(handler, "lock", busy := Lock())
    monkeypatch.setattr(log_handlers, "_is_writer", busy.locked)
    monkeypatch.setattr(log_handlers, "_postponed", {})

    def sign_in():
        with log_handlers.postponing_log_records(), busy:
            logger.info("signing in with %s", "hunter2")

    result = failing(sign_in)
    run()

    assert texts(result) == [["signing in with ***"]]


def raised(error):
    try:
        raise error
    except KeyError:
        return error


def test_event_of_structlog_is_kept_as_it_is_rendered(failing, monkeypatch):
    formatter = structlog.stdlib.ProcessorFormatter
    processors = [
        formatter.remove_processors_meta,
        lambda logger, name, event: event | {"token": "***"},
        structlog.dev.ConsoleRenderer(colors=True, pad_event_to=0),
    ]
    (handler := logging.StreamHandler()).setFormatter(formatter(processors=processors))
    monkeypatch.setattr(logger, "handlers", [handler])
    bound = structlog.stdlib.BoundLogger(logger, [formatter.wrap_for_formatter], {})
    result = failing(lambda: bound.info("paying", token="hunter2"))

    run()

    assert texts(result) == [["paying token=***"]]


def test_last_resort_still_prints(failing, monkeypatch, capsys):
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [])
    result = failing(logger.warning, "no flour")

    run()

    assert capsys.readouterr().err.count("no flour") == 1
    assert texts(result) == [["no flour"]]


def test_handler_finds_the_caller_behind_the_frames_of_logging(failing, monkeypatch):
    callers = []

    class Intercept(logging.Handler):
        def emit(self, record):
            frame = sys._getframe(1)
            while frame.f_code.co_filename == logging.__file__:
                frame = frame.f_back
            callers.append(frame.f_code.co_name)

    def bake():
        logger.info("baking")

    monkeypatch.setattr(logger, "handlers", [Intercept()])
    failing(bake)

    run()

    assert callers == ["bake"]


def test_capture_does_not_count_as_a_reader_of_records(failing, monkeypatch):
    failing(print)
    run()
    own, _ = log_patches.capturing
    monkeypatch.setattr(logging.Logger, "callHandlers", own)
    monkeypatch.setattr(log_patches, "capturing", [own, logging.Logger.handle])
    assert not log_patches.is_logging_patched()

    monkeypatch.setattr(logging.Logger, "callHandlers", partialmethod(own))

    assert log_patches.is_logging_patched()


def test_text_is_that_at_the_time_of_the_record(failing, monkeypatch):
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [logging.NullHandler()])

    def body():
        logger.info("%s", basket := ["rye"])
        basket.append("spelt")

    result = failing(body)
    run()

    assert texts(result) == [["['rye']"]]


def test_arguments_are_not_formatted_again(failing, monkeypatch):
    calls = []

    class Order:
        def __str__(self):
            calls.append(self)
            return "order 7"

    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [logging.StreamHandler()])
    result = failing(lambda: logger.info("%s", Order()))

    run()

    assert (texts(result), len(calls)) == ([["order 7"]], 1)


@pytest.mark.parametrize("handler", [logging.NullHandler, logging.StreamHandler])
def test_logged_exception_has_its_traceback(failing, monkeypatch, handler):
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [handler()])

    def body():
        try:
            raise KeyError("yeast")
        except KeyError:
            logger.exception("skipped")

    result = failing(body)
    run()

    ((text,),) = texts(result)
    assert text.startswith("skipped\nTraceback")
    assert text.endswith("KeyError: 'yeast'")
    assert all(line.startswith("    ") for line in str(result.logs()[0]).splitlines()[1:])


class Broken:
    def __str__(self):
        raise SystemExit


def repeating():
    value = ["x"]
    for _ in range(60):
        value = [value, value]
    return value


@pytest.mark.parametrize(
    ("record", "text"),
    [
        (("%d rolls", "many"), "%d rolls <formatting it raised TypeError>"),
        (("order %s", Broken()), "order %s <formatting it raised SystemExit>"),
        (("%s", repeating), "%s <formatting it raised OverflowError>"),
        (("nul \0, half \ud83d, whole 🥐",), "nul \\0, half \\ud83d, whole 🥐"),
        (({"event": "baked"},), "{'event': 'baked'}"),
    ],
    ids=["arguments", "__str__", "repeated parts", "characters", "dict"],
)
def test_odd_record_does_not_affect_the_task(define, monkeypatch, record, text):
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [logging.NullHandler()])

    def bake():
        logger.info(*(part() if part is repeating else part for part in record))
        Group.objects.create(name="bakers")

    result = define(bake, atomic=True, keep_log=True).enqueue()
    drain()

    assert texts(result) == [[text]]
    assert Group.objects.count() == 1


def test_long_log_keeps_both_ends_and_counts_the_rest(failing):
    result = failing(lambda: [logger.info("loaf %d", number) for number in range(1, 1_001)])

    run()

    (log,) = result.logs()
    half = len(log.lines) // 2
    kept = [*range(1, half + 1), *range(1_001 - len(log.lines) + half, 1_001)]
    assert [line.text for line in log.lines] == [f"loaf {number}" for number in kept]
    assert log.missing == 1_000 - len(log.lines)
    assert str(log).splitlines()[half] == f"… {log.missing} lines are missing …"
    assert MAX_SIZE / 2 < len(str(log)) < MAX_SIZE


def test_long_record_keeps_both_ends(failing):
    result = failing(lambda: logger.info("first %s last", "x" * 1_000_000))

    run()

    ((text,),) = texts(result)
    assert len(text) <= MAX_LINE
    assert (text[:6], text[-5:]) == ("first ", " last")
    assert "x … 998,061 characters … x" in text


def test_coroutine_keeps_the_lines_of_its_tasks_and_threads(failing):
    async def body():
        async def child():
            logger.info("task")

        await asyncio.create_task(child())
        await asyncio.to_thread(logger.info, "thread")
        await sync_to_async(logger.info)("sync")

    result = failing(body)
    run()

    assert texts(result) == [["task", "thread", "sync"]]


def test_context_that_outlives_its_attempt_reaches_no_other(define):
    contexts = []

    def bake(name):
        for context in contexts:
            context.run(logger.info, "left over")
        logger.info(name)
        contexts.append(copy_context())

    task = define(bake, keep_log=True)
    results = [task.enqueue("rye"), task.enqueue("spelt")]

    drain()

    assert list(map(texts, results)) == [[["rye"]], [["spelt"]]]


def test_lines_of_the_framework_are_left_out(failing, caplog):
    caplog.set_level(logging.INFO, "django.tasks")
    result = failing(logger.info, "own")

    run()

    assert "state=RUNNING" in caplog.text
    assert texts(result) == [["own"]]
