"""A real worker with Sentry's tracing."""

import re

import pytest


def test_worker_sends_only_the_spans_of_handlers(database):
    pytest.importorskip("sentry_sdk", reason="NOT TESTED: sentry-sdk is absent")
    worker = database.start(DJANGO_SETTINGS_MODULE="tests.support.sentry_settings").wait_ready()

    database.wait_gone(database.enqueue("noop", delay=0.3))  # the worker polls and sweeps first
    database.wait_gone(database.enqueue("jobs"))
    worker.stop()

    spans = re.findall("span: (.*)", worker.output.partition(" serves ")[2])
    assert any("worker_app_effect" in span for span in spans)
    assert [span for span in spans if "worker_app_effect" not in span] == []
