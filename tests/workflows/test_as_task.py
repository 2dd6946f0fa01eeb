"""A run is an ordinary task: signals, options, schedules, typed values, middleware and traces."""

from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from datetime import date, timedelta
from decimal import Decimal

import httpx
import pytest
from django.contrib.auth.models import Group
from django.db import transaction
from django.tasks import signals, task
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from django_mqlite import periodic
from django_mqlite.handlers import periodic as declared
from django_mqlite.http.rpcs.services import OWN_SERVICE
from django_mqlite.models import Message, Schedule
from django_mqlite.task_backend import task_options
from django_mqlite.testing import drain
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from django_mqlite.workflows import Call, batch, send, workflow
from tests.http.in_process import serve_in_process
from tests.http.serving import TOKEN
from tests.support.middleware import middleware

HOUR = timedelta(hours=1)
request_id = ContextVar("request_id", default="")
seen = []


@pytest.fixture(autouse=True)
def _as_task_module(settings, default_queue):
    seen.clear()
    settings.MQLITE = {**settings.MQLITE, "TASK_MODULES": [__name__]}


def set_backend(settings, **entries):
    settings.TASKS = {"default": {**settings.TASKS["default"], **entries}}


@task
def echo(value):
    return value


@workflow
def relay(flow, value):
    return flow.call("child", Call(echo, value))


@workflow
@task_options(unique="order-{order}", ttl=60)
def packing(flow, order):
    return flow.wait("packed")


@workflow
def nap(flow, value=None):
    flow.sleep("nap", 1.5 * HOUR)
    seen.append(flow.call("child", Call(echo, value)))


@pytest.fixture
def sent():
    """The framework's signals, as their names with the task's name and status."""
    sent, names = [], ("task_enqueued", "task_started", "task_finished")
    by_signal = {getattr(signals, name): name.removeprefix("task_") for name in names}

    def receive(signal, task_result, **_):
        sent.append(f"{by_signal[signal]} {task_result.task.name} {task_result.status}")

    for signal in by_signal:
        signal.connect(receive)
    yield sent
    for signal in by_signal:
        signal.disconnect(receive)


def test_run_starts_at_each_delivery_and_finishes_once(sent, django_capture_on_commit_callbacks):
    with django_capture_on_commit_callbacks(execute=True):
        relay.enqueue(1)

    drain()

    assert sent == [
        "enqueued relay READY",
        "started relay RUNNING",
        "enqueued echo READY",
        "started echo RUNNING",
        "finished echo SUCCESSFUL",
        "started relay RUNNING",
        "finished relay SUCCESSFUL",
    ]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.sample
def test_eager_batch_sends_the_signals_of_each_task_in_order(settings, sent, in_transaction):
    set_backend(settings, OPTIONS={"EAGER": True})

    with transaction.atomic(savepoint=in_transaction):
        batch([Call(relay, 1)], then=Call(packing.using(unique=False), 1))

    for name in ("relay", "echo", "packing"):
        own = [line.split()[0] for line in sent if name in line]
        assert own[:2] == ["enqueued", "started"]
        assert own.count("finished") == (name != "packing")


def test_suspension_is_not_counted_as_a_delivery_that_ended():
    relay.enqueue(1)
    suspended, child, _ = drain()
    entry = WorkerEntry(WorkerOptions(using="default", queues=("default",)))

    entry.observer.delivery_ended(suspended)
    assert not entry.observer._recent()

    entry.observer.delivery_ended(child)
    assert entry.observer._recent()


def test_waiting_run_keeps_its_unique_key_and_outlives_its_ttl(clock):
    run = packing.enqueue(17)
    drain()
    clock.advance(HOUR)
    drain()

    assert packing.enqueue(order=17).id == run.id

    send(run, "packed", "parcel")
    assert run.wait().return_value == "parcel"
    assert packing.enqueue(17).id != run.id


@workflow
@task_options(timeout=60)
def timed(flow):
    flow.sleep("nap", HOUR)
    return flow.call("child", Call(echo.using(run_after=HOUR), 1))


def test_timeout_of_a_run_does_not_count_its_waits():
    run = timed.enqueue().wait()

    assert (run.return_value, run.errors) == (1, [])


@pytest.mark.parametrize("kind", ["declared", "created"])
def test_schedule_skips_ticks_while_its_run_sleeps(clock, monkeypatch, kind):
    options = {"name": "hourly", "cron": "0 * * * *", "args": [5], "overlap": "skip"}
    if kind == "declared":
        monkeypatch.setattr(declared, "_declared", {})
        periodic(**options)(nap)
    else:
        Schedule.objects.create_schedule(task=nap, **options)
    drain(schedules=True)

    for _ in range(5):  # a run from 1:00 to 2:30
        clock.advance(HOUR / 2)
        drain(schedules=True, raise_errors=True)

    assert seen == [5]
    assert Message.objects.filter(subject=nap.module_path).count() == 1


@pytest.mark.django_db(transaction=True)
def test_http_client_calls_a_workflow_and_reads_its_value():
    with serve_in_process("default") as broker:
        client = httpx.Client(
            transport=broker,
            base_url=broker.url + OWN_SERVICE,
            headers={"Authorization": f"Bearer {TOKEN}"},
        )
        called = client.post("CallTask", json={"task": relay.module_path, "args": [5]}).json()
        drain(raise_errors=True)

        result = client.post("GetTaskResult", json={"id": called["id"]}).json()

    assert (result["status"], result["return_value"]) == ("SUCCESSFUL", 5)


@workflow
def carry(flow, value):
    step = flow.step("step", lambda: value)
    seen.append([value, step, flow.call("child", Call(relay, value)), flow.wait("event")])
    return step


@task(takes_context=True)
def collect(context, value):
    return [value, *(outcome.value for outcome in context.batch.outcomes())]


def test_typed_values_pass_through_steps_children_events_and_batches(settings):
    set_backend(settings, OPTIONS={"TYPED_ARGUMENTS": True})
    value = {"group": Group.objects.create(), "day": date(2026, 1, 2), "sum": (Decimal("1.10"),)}
    run = carry.enqueue(value)
    drain(raise_errors=True)

    send(run, "event", value)

    assert run.wait().return_value == value
    assert seen == [[value] * 4]
    assert batch([Call(echo, value)], then=Call(collect, value)).wait().return_value == [value] * 2


@pytest.mark.parametrize("typed", [False, True])
def test_value_that_resembles_the_typed_form_is_unchanged(settings, typed):
    set_backend(settings, OPTIONS={"TYPED_ARGUMENTS": typed})
    value = {"$mqlite.types": [], "value": 1}
    run = carry.enqueue(value)

    send(run, "event", value)

    assert run.wait().return_value == value
    assert seen == [[value] * 4]


@task(takes_context=True)
async def add_sibling(context):
    context.batch.add([Call(echo, 1)])


def test_middleware_reaches_all_descendants_and_sees_no_suspension(settings):
    @contextmanager
    def around_delivery(message):
        request_id.set(message.properties["request_id"])
        yield
        seen.append((message.subject.rpartition(".")[2], request_id.get()))

    hooks = middleware(
        on_enqueue=lambda _: {"request_id": request_id.get()}, around_delivery=around_delivery
    )
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [hooks]}
    request = copy_context()
    request.run(request_id.set, "r-1")
    request.run(batch, [Call(relay, 1), Call(add_sibling)], then=Call(collect, 1))

    drain(raise_errors=True)

    names = ["add_sibling", "collect", "echo", "echo", "relay", "relay"]
    assert sorted(seen) == [(name, "r-1") for name in names]


def test_trace_links_a_child_to_its_run_and_has_no_error(monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    relay.enqueue(1)

    drain()

    spans = exporter.get_finished_spans()
    first, child, second = (span for span in spans if span.name == "process default")
    assert child.links[0].context.trace_id == first.context.trace_id
    assert first.links[0].context == second.links[0].context
    assert all(span.status.is_unset and not span.events for span in spans)


def test_immediate_backend_fails_a_run_with_the_cure(settings):
    set_backend(settings, BACKEND="django.tasks.backends.immediate.ImmediateBackend")

    result = relay.enqueue(1)

    assert "runs only with MqliteBackend" in result.errors[0].traceback


def test_dummy_backend_records_a_run_and_refuses_a_batch(settings):
    set_backend(settings, BACKEND="django.tasks.backends.dummy.DummyBackend")

    run = relay.enqueue(1)

    assert (relay.get_backend().results, run.args) == ([run], [1])
    assert not send(run, "event")
    with pytest.raises(TypeError, match="needs tasks of MqliteBackend"):
        batch([Call(echo, 1)])
