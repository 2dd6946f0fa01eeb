"""The private APIs of tracer.py, worker_signals.py and time_limits.py in celery/running/."""

import inspect
import sys
import threading

from celery import Task
from celery.app import trace
from celery.utils.dispatch import Signal


def test_stack_protection_makes_the_tracer_call_the_task_itself():
    trace._install_stack_protection()

    assert trace.task_has_custom(type("Plain", (Task,), {})(), "__call__")


def test_trace_info_has_a_method_for_each_end():
    for name in ("handle_retry", "handle_ignore", "handle_reject", "handle_failure"):
        parameters = inspect.signature(getattr(trace.TraceInfo, name)).parameters
        assert list(parameters)[:3] == ["self", "task", "req"]


def test_live_receivers_lists_the_receivers_of_a_signal():
    def receiver(**_):
        pass

    signal = Signal()
    signal.connect(receiver)

    assert list(signal._live_receivers(None)) == [receiver]


def test_current_frames_has_the_innermost_frame_of_a_thread():
    assert sys._current_frames()[threading.get_ident()] is inspect.currentframe()
