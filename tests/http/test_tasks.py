"""CallTask and GetTaskResult: arguments, options, idempotency keys, rights and long polls."""

import asyncio
import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import date, timedelta
from functools import partial
from unittest.mock import patch

import httpx
import pytest
from django.db import OperationalError, connections
from django.tasks import signals
from django.test import RequestFactory

from django_mqlite.http import asgi, views
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker
from django_mqlite.http.rpcs import RPCS
from django_mqlite.http.rpcs.services import OWN_SERVICE
from django_mqlite.message import former_names
from django_mqlite.models import AccessKey, Message, Queue
from django_mqlite.queue import waiting
from django_mqlite.testing import drain
from django_mqlite.types import RIGHTS
from tests.http.in_process import serve_in_process
from tests.http.polls import ENDLESS_MS, observe_polls
from tests.http.serving import TOKEN
from tests.http.shop import tasks
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.rule("24.9"), pytest.mark.django_db(transaction=True)]

SHOP = "tests.http.shop."
ADD, ECHO, FAIL, SHIP = (f"{SHOP}tasks.{name}" for name in ("add", "echo", "fail", "ship"))
RECEIPT = f"{SHOP}emails.send_receipt"


@pytest.fixture(autouse=True)
def shop(settings, make_queue, monkeypatch):
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "tests.http.shop"]
    make_queue("default")
    observe_polls(monkeypatch.setattr, print)


@pytest.fixture
def broker():
    with serve_in_process("default") as broker:
        yield broker


@pytest.fixture
def post(broker):
    """Return the answer to a request, which is bytes or fields, with its HTTP status."""

    def post(method, body=None, key=TOKEN, **request):
        response = httpx.Client(transport=broker).post(
            broker.url + OWN_SERVICE + method,
            content=body or json.dumps(request),
            headers={"Authorization": f"Bearer {key}"},
        )
        return {"http": response.status_code, **response.json()}

    return post


@pytest.fixture
def call(post):
    return partial(post, "CallTask")


@pytest.fixture
def get(post):
    return partial(post, "GetTaskResult")


@pytest.fixture
def threads():
    with ThreadPoolExecutor(8) as pool:
        yield pool


def key_with(name="key", **rights):
    return AccessKey.objects.create_key(name, **rights).secret


def refusal(answer):
    return answer["http"], answer.get("code")


@pytest.fixture
def wait_for_waiters(monkeypatch):
    """Wait until this number of requests is waiting for a result."""
    waiters = []

    @contextmanager
    def counted():
        waiters.append(None)
        try:
            yield
        finally:
            waiters.pop()

    async def await_task(*arguments):
        with counted():
            return await waiting.await_task(*arguments)

    monkeypatch.setattr(asgi, "await_task", await_task)
    monkeypatch.setattr(views, "wait_for_task", counted()(waiting.wait_for_task))
    return lambda count=1: wait_until(lambda: len(waiters) == count, f"{count} requests to wait")


# Calls and results


@pytest.mark.sample
def test_result_follows_the_task_from_ready_to_successful(call, get, clock):
    ready = call(task=ADD, args=[2], kwargs={"b": 3})
    drain("default")

    assert ready == {
        "http": 200, "id": Message.objects.get().message_id, "task": ADD, "status": "READY",
        "return_value": None, "error_class": "", "attempts": 0, "progress": None,
        "enqueued_at_ms": 1_767_225_600_000, "finished_at_ms": 0,
    }  # fmt: skip
    assert get(id=ready["id"]) == ready | {
        "status": "SUCCESSFUL", "return_value": 5, "attempts": 1,
        "finished_at_ms": 1_767_225_600_000,
    }  # fmt: skip
    assert tasks.add.get_result(ready["id"]).return_value == 5


@pytest.mark.parametrize("other", [{}, {"delay_ms": None}], ids=["strict", "lenient"])
def test_arguments_and_return_value_are_plain_json(call, get, other):
    values = [None, 0.1, 1.0, 2**70, True, "<ä>\0", [None], {"a": None, "A": {"b": [1.5]}}]
    arguments = {"args": values, "kwargs": {"context": None, "self": values}}

    id = call(task=ECHO, **arguments, **other)["id"]
    drain("default")

    result = get(id=id)
    assert json.dumps(result["return_value"]) == json.dumps(arguments)
    assert result["progress"].items() >= {"fraction": 0.5, "text": "half"}.items()


def test_typed_result_is_plain_json(get, settings):
    settings.TASKS = {"default": settings.TASKS["default"] | {"OPTIONS": {"TYPED_ARGUMENTS": True}}}
    id = tasks.add.enqueue(date(2026, 1, 1), timedelta(days=1)).id
    drain("default")

    assert get(id=id)["return_value"] == "2026-01-02"


def test_failed_result_has_the_class_of_the_error_and_not_its_text(call, get, caplog):
    id = call(task=FAIL, args=["4242-4242-x"])["id"]
    drain("default")

    result = get(id=id)

    assert (result["status"], result["attempts"]) == ("FAILED", 2)
    assert result["error_class"] == "builtins.PermissionError"
    assert "4242-4242-x" not in str(result)


def test_options_of_the_task_and_the_delay_apply(call, clock):
    first = call(task=SHIP, args=[17], delay_ms=60_000)
    second = call(task=SHIP, kwargs={"order": 17})

    message = Message.objects.get()
    assert first == second
    assert (message.state, message.priority, message.unique_key) == (
        "scheduled",
        3,
        f"{SHIP}: order-17",
    )
    assert message.visible_at - message.enqueued_at == timedelta(minutes=1)
    assert message.expires_at - message.visible_at == timedelta(hours=1)
    assert message.properties["origin"] == "http"


def test_short_name_is_refused_with_the_form_of_a_path(call):
    refused = call(key=key_with(call=[ADD]), task="add")

    assert refusal(refused) == (403, "permission_denied")
    assert "not a dotted path" in refused["message"]


def test_half_an_emoji_is_replaced_as_in_other_texts(call, get):
    id = call(task=ECHO, args=[{"\ud83d": "\ud83d"}])["id"]

    drain("default")

    assert get(id=id)["return_value"]["args"] == [{"\ufffd": "\ufffd"}]


def test_task_enqueued_is_sent_once(call):
    sent = []

    def receiver(task_result, **details):
        sent.append(task_result.id)

    signals.task_enqueued.connect(receiver)
    ids = {call(task=ADD, args=[1, 2], idempotency_key="a")["id"] for _ in range(2)}
    signals.task_enqueued.disconnect(receiver)

    assert sent == list(ids)


def test_called_task_is_known_to_a_process_that_has_not_imported_it(call, monkeypatch):
    id, finished = call(task=ADD, args=[1, 2])["id"], []
    monkeypatch.delitem(sys.modules, tasks.__name__)
    monkeypatch.delattr(tasks.__name__)

    def receiver(task_result, **details):
        finished.append(task_result.id)

    signals.task_finished.connect(receiver)
    Message.objects.discard(id)
    wait_until(lambda: finished, "the thread that imports the task")
    signals.task_finished.disconnect(receiver)

    assert finished == [id]


BAD_CALLS = [
    ({}, 400, "task is empty"),
    ({"task": f"{SHOP}tasks.ad"}, 404, f"Did you mean {ADD!r}?"),
    ({"task": "send_receipt"}, 404, f"Did you mean {RECEIPT!r}?"),
    ({"task": f"{SHOP}emails.not_imported"}, 404, "There is no task"),
    ({"task": "this.s"}, 404, "Send the dotted path"),
    ({"task": "a" * 1_025}, 400, "1 to 1024 characters"),
    ({"task": ADD, "args": [1]}, 400, "missing a required argument: 'b'"),
    ({"task": ADD, "args": [1, 2], "kwargs": {"\ud800": 3}}, 400, "unexpected keyword"),
    ({"task": ADD, "args": {"a": 1}}, 400, "Expected `array`, got `object` - at `$.args`"),
    ({"task": ADD, "args": [1, float("nan")]}, 400, "NaN is not a finite number"),
    ({"task": ADD, "args": [1, json.loads("[" * 31 + "]" * 31)]}, 400, "levels of nesting"),
    ({"task": ADD, "args": [1, "x" * 2**20]}, 413, "over the limit"),
    ({"task": ADD, "args": [1, 2], "delay_ms": -1}, 400, "delay_ms must not be negative"),
    ({"task": ADD, "args": [1, 2], "delay_ms": 1.5}, 400, "1.5 is not an integer"),
    ({"task": ADD, "args": [1, 2], "delay_ms": 2**62}, 400, "delay_ms must be at most"),
    ({"task": ADD, "args": [1, 2], "idempotency_key": "a" * 1_025}, 400, "idempotency_key"),
    ({"task": ADD, "args": [1, 2], "queue": "other"}, 400, "unknown field `queue`"),
]


def test_invalid_call_is_refused_and_stores_and_imports_nothing(call, monkeypatch):
    monkeypatch.delitem(sys.modules, "this", raising=False)

    for request, status, text in BAD_CALLS:
        answer = call(**request)
        assert (answer["http"], text in answer["message"]) == (status, True), answer

    assert not Message.objects.exists()
    assert "this" not in sys.modules


@pytest.mark.parametrize("idempotency_key", ["", "a"])
def test_call_without_the_queue_of_the_task_is_refused(call, idempotency_key):
    Queue.objects.get().delete()

    answer = call(task=ADD, args=[1, 2], idempotency_key=idempotency_key)

    assert (answer["http"], answer["message"]) == (404, "There is no queue 'default'.")


# Idempotency keys


def test_repeated_call_gets_the_first_result_for_a_day(call, clock):
    repeat = partial(call, task=ADD, idempotency_key="order-17")
    first = repeat(kwargs={"a": 2, "b": 3})
    drain("default")

    clock.advance(timedelta(hours=24, milliseconds=-1))
    second = repeat(kwargs={"b": 3, "a": 2})
    conflict = repeat(kwargs={"a": 2, "b": 4})
    clock.advance(timedelta(milliseconds=1))
    later = repeat(kwargs={"a": 2, "b": 4})

    assert (second["id"], second["return_value"]) == (first["id"], 5)
    assert refusal(conflict) == (409, "already_exists")
    assert [m.message_id for m in Message.objects.order_by("pk")] == [first["id"], later["id"]]


def test_repeated_call_does_not_run_again_after_its_result_is_deleted(call, settings):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"RESULT_TTL": 0}}}
    call(task=ADD, args=[2, 3], idempotency_key="a")
    drain("default")

    assert refusal(call(task=ADD, args=[2, 3], idempotency_key="a")) == (410, "result_gone")
    assert not Message.objects.exists()


def test_repeated_call_of_a_unique_task_keeps_the_result_that_it_joined(call):
    holder = tasks.ship.enqueue(17)
    call(task=SHIP, args=[17], idempotency_key="a")
    drain("default")

    assert call(task=SHIP, args=[17], idempotency_key="a")["id"] == holder.id


def test_idempotency_key_belongs_to_one_access_key_and_task(call):
    calls = [(TOKEN, ADD), (TOKEN, ECHO), (key_with(call=["*"]), ADD)]

    ids = {call(key=key, task=task, args=[1, 2], idempotency_key="a")["id"] for key, task in calls}

    assert len(ids) == 3


# Rights


def test_only_the_right_call_allows_the_procedures(call, get):
    id = tasks.add.enqueue(1, 2).id
    others = key_with("others", **{right: ["*"] for right in RIGHTS if right != "call"})
    caller = key_with("caller", call=[f"{SHOP}tasks.*"])

    assert refusal(call(key=others, task=ADD, args=[1, 2])) == (403, "permission_denied")
    assert refusal(get(key=others, id=id)) == (403, "permission_denied")
    assert call(key=caller, task=ADD, args=[1, 2])["http"] == 200
    assert get(key=caller, id=id)["http"] == 200


def test_right_call_allows_no_other_procedure(broker):
    http = httpx.Client(transport=broker, headers={"Authorization": key_with(call=["*"])})

    answers = {
        path: http.post(broker.url + path, json=rpc.example or {})
        for path, rpc in RPCS.items()
        if rpc.right != "call"
    }

    allowed = {p.rpartition("/")[2]: a.json() for p, a in answers.items() if a.status_code != 403}
    assert allowed == {"ListQueues": {"queues": []}, "ListSubscriptions": {"subscriptions": []}}
    assert http.get(f"{broker.url}/metrics").status_code == 403


def test_key_cannot_tell_whether_other_tasks_and_results_exist(call, get):
    key, id = key_with(call=[f"{SHOP}tasks.e*"]), tasks.add.enqueue(1, 2).id

    def without(name, answer):
        return str(answer).replace(name, "")

    assert without(ADD, call(key=key, task=ADD)) == without("a.z", call(key=key, task="a.z"))
    assert without(id, get(key=key, id=id, wait_time_ms=ENDLESS_MS)) == without(
        "no-id", get(key=key, id="no-id")
    )
    assert ADD not in call(key=key, task=f"{SHOP}tasks.eadd")["message"]


def test_unique_key_does_not_reveal_the_result_of_another_task(call):
    with patch(
        "django_mqlite.task_backend.backend.key_of_task", lambda _, key: f"{RECEIPT}: {key}"
    ):
        holder = tasks.ship.enqueue(17)
    repeat = partial(call, key=key_with(call=[RECEIPT]), task=RECEIPT, args=[17])

    refused = repeat(idempotency_key="a")
    drain("default")

    assert refusal(refused) == (409, "already_exists")
    assert holder.id not in str(refused)
    assert repeat(idempotency_key="a")["status"] == "READY"


# Long polls


def test_one_request_calls_a_task_and_waits_for_its_result(call, threads, wait_for_waiters):
    answer = threads.submit(call, task=RECEIPT, args=[17], wait_time_ms=ENDLESS_MS)
    wait_for_waiters()

    drain("default")

    assert answer.result(PATIENCE)["return_value"] == "receipt 17"


def test_wait_ends_with_the_unfinished_result(call):
    assert call(task=ADD, args=[1, 2], wait_time_ms=20)["status"] == "READY"


def test_wait_ends_at_shutdown_with_the_unfinished_result(call, broker, threads, wait_for_waiters):
    request = partial(call, task=ADD, args=[1, 2], wait_time_ms=ENDLESS_MS)
    answer = threads.submit(request)
    wait_for_waiters()

    broker.app.end_polls()

    assert answer.result(PATIENCE)["status"] == request()["status"] == "READY"
    wait_for_waiters(0)


def test_wait_ends_when_the_task_is_deleted(get, threads, wait_for_waiters):
    answer = threads.submit(get, id=tasks.add.enqueue(1, 2).id, wait_time_ms=ENDLESS_MS)
    wait_for_waiters()

    Message.objects.claim("default")[0].complete()

    assert refusal(answer.result(PATIENCE)) == (410, "result_gone")


def test_key_that_is_revoked_during_the_wait_gets_no_result(call, threads, clock, wait_for_waiters):
    key = key_with(call=["*"])
    answer = threads.submit(call, key=key, task=ADD, args=[1, 2], wait_time_ms=ENDLESS_MS)
    wait_for_waiters()

    AccessKey.objects.revoke("key")
    clock.advance(5)
    drain("default")

    assert refusal(answer.result(PATIENCE)) == (401, "unauthenticated")


def test_waiting_requests_hold_no_threads_and_end_when_their_clients_leave(
    broker, wait_for_waiters
):
    body = json.dumps({"id": tasks.add.enqueue(1, 2).id, "wait_time_ms": ENDLESS_MS}).encode()
    scope = {"type": "http", "method": "POST", "path": f"{OWN_SERVICE}GetTaskResult"}
    scope["headers"] = [(b"authorization", TOKEN.encode())]
    gone, before = asyncio.Event(), threading.active_count()

    async def request():
        events = [{"type": "http.request", "body": body}]

        async def receive():
            if not events:
                await gone.wait()
            return events.pop() if events else {"type": "http.disconnect"}

        await broker.app(scope, receive, asyncio.Queue().put)

    requests = [asyncio.run_coroutine_threadsafe(request(), broker.loop) for _ in range(30)]
    wait_for_waiters(30)
    assert threading.active_count() - before < 10

    broker.loop.call_soon_threadsafe(gone.set)

    assert [request.result(PATIENCE) for request in requests] == [None] * 30
    wait_for_waiters(0)


@pytest.fixture
def call_view(monkeypatch):
    """Call a task through the WSGI view, on the connection of the calling thread."""
    broker = Broker.configured(keyring=Keyring(using="default", tokens=(TOKEN.encode(),)))
    monkeypatch.setattr(views, "_broker", lambda: broker)

    def call_view(**fields):
        request = RequestFactory().post(
            "/", fields, content_type="application/json", headers={"Authorization": TOKEN}
        )
        try:
            return json.loads(views.serve(request, f"{OWN_SERVICE[1:]}CallTask").content)
        finally:
            connections.close_all()

    return call_view


def test_view_calls_a_task_and_waits_up_to_its_limit(
    call_view, threads, monkeypatch, wait_for_waiters
):
    request = partial(call_view, task=ADD, args=[2, 3], wait_time_ms=ENDLESS_MS)
    monkeypatch.setattr(views, "MAX_WAIT", 0.02)
    assert request()["status"] == "READY"

    monkeypatch.setattr(views, "MAX_WAIT", PATIENCE)
    answer = threads.submit(request)
    wait_for_waiters()
    drain("default")

    assert answer.result(PATIENCE)["return_value"] == 5


def test_concurrent_calls_with_one_idempotency_key_enqueue_once(call_view, threads):
    start = threading.Barrier(8)

    def request(_):
        start.wait(PATIENCE)
        return call_view(task=ADD, args=[2, 3], idempotency_key="a")["id"]

    assert set(threads.map(request, range(8))) == {Message.objects.get().message_id}


def test_database_error_during_the_wait_does_not_hide_the_id(call, call_view, monkeypatch):
    def fail(*arguments):
        raise OperationalError

    async def afail(*arguments):
        fail()

    monkeypatch.setattr(views, "wait_for_task", fail)
    monkeypatch.setattr(asgi, "await_task", afail)

    ids = {caller(task=ADD, args=[2, 3], wait_time_ms=1)["id"] for caller in (call, call_view)}

    assert ids == {message.message_id for message in Message.objects.all()}


def test_task_keeps_its_limit_key_and_debounce(call):
    reindex = partial(call, task=f"{SHOP}tasks.reindex")
    assert reindex(args=[1, "a"])["id"] == Message.objects.get(limit_key="site-a").message_id
    Queue.objects.create_queue("default", fair=True)

    first = reindex(args=[1, "a"], idempotency_key="first")
    last = reindex(args=[1, "b"])
    late = reindex(args=[1, "a"], idempotency_key="first")

    message = Message.objects.get()
    assert first["id"] == last["id"] == late["id"] == message.message_id
    assert (message.state, message.limit_key) == ("scheduled", "site-b")
    assert refusal(reindex(args=[1, "c"], delay_ms=1)) == (400, "invalid_argument")


def test_client_and_key_of_a_renamed_task_keep_working(post, monkeypatch):
    old = f"{SHOP}tasks.plus"
    for registry in ("_former", "_current"):
        monkeypatch.setattr(former_names, registry, {})
    former_names.register_former_paths(ADD, [old])
    key = AccessKey.objects.create_key("old", call=[old]).secret

    first, repeat = (
        post("CallTask", key=key, task=old, args=[1, 2], idempotency_key="a") for _ in range(2)
    )
    drain("default")

    assert first["id"] == repeat["id"]
    assert post("GetTaskResult", key=key, id=first["id"])["return_value"] == 3
