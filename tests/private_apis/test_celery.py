"""The private and undocumented APIs of Celery and Kombu that django_mqlite.celery uses."""

import inspect
import re

import pytest
from celery import Celery, _state, current_app, group
from celery.app import trace
from celery.app.backends import BACKEND_ALIASES, by_url
from celery.app.task import Context, Task
from celery.backends.base import BaseBackend
from celery.utils.dispatch import Signal
from celery.utils.functional import _regen, arity_greater, regen
from django.apps.registry import Apps
from django.db.backends.utils import CursorWrapper
from kombu.messaging import Producer
from kombu.transport import TRANSPORT_ALIASES, resolve_transport


@pytest.fixture
def app():
    return Celery(broker="memory://", backend="cache+memory://", fixups=[], set_as_current=False)


def parameters(function):
    return list(inspect.signature(function).parameters)


# apps.py


def test_aliases_name_a_transport_and_a_backend(monkeypatch, app):
    monkeypatch.setitem(TRANSPORT_ALIASES, "other", "kombu.transport.base:Transport")
    monkeypatch.setitem(BACKEND_ALIASES, "other", "celery.backends.base:BaseBackend")

    assert resolve_transport("other").__module__ == "kombu.transport.base"
    assert by_url("other://", app.loader)[0] is BaseBackend


# project.py and worker_signals.py


def test_current_app_falls_back_to_the_default_app(monkeypatch, app):
    monkeypatch.setattr(_state._tls, "current_app", None)
    monkeypatch.setattr(_state, "default_app", app)

    assert current_app._get_current_object() is app


def test_live_receivers_are_those_of_the_sender(app):
    signal = Signal()

    def ours(**_):
        pass

    signal.connect(ours, sender=app)
    signal.connect(lambda **_: None, sender="another", weak=False)

    assert list(signal._live_receivers(app)) == [ours]


def test_route_table_has_names_and_patterns(app):
    app.conf.task_routes = {"name": "a", re.compile("pattern"): "b"}

    (table,) = app.amqp.routes

    assert (table.map, list(table.patterns.values())) == ({"name": "a"}, ["b"])


# tracer.py, other_backends.py and sweep.py


def test_tracer_takes_a_class_that_handles_each_ending():
    assert "Info" in parameters(trace.build_tracer)
    assert parameters(trace.TraceInfo.handle_retry)[:4] == ["self", "task", "req", "store_errors"]
    for name in ("handle_ignore", "handle_reject", "handle_failure"):
        assert parameters(getattr(trace.TraceInfo, name))[:3] == ["self", "task", "req"]


def test_stack_protection_keeps_the_request_of_a_called_task(app):
    @app.task(bind=True, shared=False, lazy=False)
    def own_id(self):
        return self.request.id

    trace._install_stack_protection()
    own_id.push_request(id="outer", called_directly=False)

    assert Task.__call__(own_id) == "outer"


def test_errback_with_several_parameters_is_called_inline(app):
    seen = []

    @app.task(shared=False, lazy=False)
    def errback(request, error, traceback):
        seen.append((request.id, error, traceback))

    app.backend._call_task_errbacks(Context(id="id", errbacks=[errback.s()]), "error", "text")

    assert arity_greater(errback.__header__, 1)
    assert seen == [("id", "error", "text")]


# backend.py, chords.py and groups.py


def test_backend_delegates_to_its_private_methods(app):
    calls = []
    names = ["store_result", "get_task_meta_for", "forget"]
    names += ["save_group", "restore_group", "delete_group"]
    methods = {f"_{n}": lambda *_, n=n, **__: calls.append(n) or {"result": 1} for n in names}
    backend = type("Backend", (BaseBackend,), methods)(app)

    backend.store_result("id", 1, "SUCCESS")
    backend.get_task_meta("id")
    backend.forget("id")
    backend.save_group("id", None)
    backend.restore_group("id")
    backend.delete_group("id")

    assert calls == names
    assert backend._get_result_meta(1, "SUCCESS", None, None)["result"] == 1
    assert backend._ensure_not_eager() is None


def test_result_caches_a_final_state(app):
    result = app.AsyncResult("id")

    result._maybe_set_cache({"status": "SUCCESS", "result": 3})

    assert result.result == 3


def test_pushed_task_is_the_current_one(app):
    task = app.tasks["celery.accumulate"]

    _state.push_current_task(task)
    current = app.current_task
    _state.pop_current_task()

    assert (current, app.current_task) == (task, None)


def test_group_passes_its_options_to_apply_tasks(app, monkeypatch):
    seen = {}
    monkeypatch.setattr(group, "_apply_tasks", lambda *_, **options: seen.update(options) or [])

    group([app.signature("task")], app=app).apply_async(group_index=3)

    assert seen["group_index"] == 3


def test_group_keeps_a_generator_lazy(app, monkeypatch):
    seen = []

    def apply_tasks(self, tasks, *_, **__):
        seen.append((isinstance(self.tasks, _regen), len(list(tasks))))
        return []

    monkeypatch.setattr(group, "_apply_tasks", apply_tasks)

    for kind in (list, iter):
        group(kind([app.signature("task")] * 3), app=app).apply_async()

    assert seen == [(False, 3), (True, 3)]


def test_generator_of_a_header_becomes_a_regen():
    assert isinstance(regen(iter([])), _regen)


# transport.py, tracer.py, probes.py and transactions/own_connections.py


def test_producer_takes_its_declarations_and_its_retry_by_name():
    assert {"declare", "retry"} <= set(parameters(Producer.publish))


def test_text_for_a_received_task_takes_a_mapping():
    assert trace.LOG_RECEIVED % {"name": "add", "id": "7"} == "Task add[7] received"


def test_registry_can_be_populated_again():
    registry = Apps([])

    registry.set_installed_apps(["json"])

    assert registry.is_installed("json")


def test_cursor_reads_the_execute_wrappers_with_reversed():
    assert "reversed(self.db.execute_wrappers)" in inspect.getsource(CursorWrapper)
