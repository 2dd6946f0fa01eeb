"""A list has the calls of one tenant. neighbors/test_tenant_context.py has django-tenants."""

import json
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count

import httpx
import pytest
from django.utils import translation
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import django_mqlite
from django_mqlite import Reject, handler, handlers
from django_mqlite.http.rpcs.services import OWN_SERVICE
from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.task_backend import Call, enqueue_tasks
from django_mqlite.testing import drain
from tests.http.in_process import serve_in_process
from tests.http.serving import TOKEN
from tests.support.middleware import middleware

from .support import enqueue

tenant, requests = ContextVar("tenant", default=None), count()

TENANT = middleware(
    on_enqueue=lambda message: tenant.get() and {"tenant": tenant.get()},
    around_delivery=lambda message: as_tenant((message.properties or {}).get("tenant")),
    separates_unique_keys=True,
)
REQUEST_ID = middleware(on_enqueue=lambda message: {"request_id": str(next(requests))})


@contextmanager
def as_tenant(name):
    with tenant.set(name):
        yield


@pytest.fixture
def seen():
    """The active tenant and the items of each list."""
    return []


@pytest.fixture
def index(define, settings, seen):
    """A task for two middleware, which rejects negative items."""

    def body(items):
        seen.append((tenant.get(), items))
        return [Reject("Negative") if item < 0 else None for item in items]

    settings.MQLITE |= {"MIDDLEWARE": [TENANT, REQUEST_ID]}
    return define(body, queue={})


def for_tenants(send, names=("a", "b", None, "a", "b", None)):
    for item, name in enumerate(names):
        with as_tenant(name):
            send(item)


SEPARATED = [("a", [0, 3]), ("b", [1, 4]), (None, [2, 5])]


@pytest.mark.parametrize(
    "send",
    [
        lambda index, item: index.enqueue(item),
        lambda index, item: enqueue(index, [item]),
        lambda index, item: enqueue_tasks([Call(index, item)]),
    ],
    ids=["enqueue", "enqueue_many", "enqueue_tasks"],
)
def test_tenants_separate_lists_but_requests_do_not(index, seen, monkeypatch, send):
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider())
    for_tenants(lambda item: send(index, item))
    assert len({message.properties["traceparent"] for message in Message.objects.all()}) == 6

    drain()

    assert seen == SEPARATED


def test_languages_separate_lists(define, settings, seen):
    settings.MQLITE |= {"MIDDLEWARE": ["django_mqlite.middleware.LocaleMiddleware"]}
    index = define(lambda items: seen.append((translation.get_language(), items)))
    for item, language in enumerate(["de", "fr", "de"]):
        with translation.override(language):
            index.enqueue(item)

    drain()

    assert seen == [("de", [0, 2]), ("fr", [1])]


def test_ticks_keep_to_their_tenants(index, seen, clock):
    create = Schedule.objects.create_schedule
    for_tenants(lambda item: create(f"tick-{item}", task=index, args=[item], every="1m"), "abab")
    clock.advance(60)

    drain(schedules=True)

    assert sorted((name, sorted(items)) for name, items in seen) == [("a", [0, 2]), ("b", [1, 3])]


def test_calls_from_before_the_middleware_join_no_tenant(index, seen, settings):
    configured = settings.MQLITE
    settings.MQLITE = configured | {"MIDDLEWARE": []}
    index.enqueue(9)
    settings.MQLITE = configured
    for_tenants(index.enqueue, ["a", "a"])

    drain()

    assert seen == [(None, [9]), ("a", [0, 1])]


def test_calls_over_http_join_no_tenant(transactional_db, index, seen):
    for_tenants(index.enqueue, ["a"])
    with serve_in_process("default") as broker:
        for item in (1, 2):
            httpx.Client(transport=broker).post(
                f"{broker.url}{OWN_SERVICE}CallTask",
                content=json.dumps({"task": index.module_path, "args": [item]}),
                headers={"Authorization": f"Bearer {TOKEN}"},
            ).raise_for_status()

    drain()

    assert seen == [("a", [0]), (None, [1, 2])]


def test_edited_calls_keep_their_tenants(index, seen):
    for_tenants(lambda item: index.enqueue(-1 - item))
    drain()
    seen.clear()

    for item, letter in enumerate(DeadLetter.objects.order_by("pk")):
        DeadLetter.objects.redrive_with(letter.pk, {"args": [item], "kwargs": {}})
    drain()

    assert seen == SEPARATED


def test_retried_calls_keep_their_tenants(index, seen):
    for_tenants(lambda item: index.enqueue(-1 - item))
    drain()

    index.calls.retry()
    drain()

    assert seen == [("a", [-1, -4]), ("b", [-2, -5]), (None, [-3, -6])] * 2


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ([TENANT], SEPARATED),
        # Nothing says which property names the tenant, so each request gets its own list.
        ([TENANT, REQUEST_ID], [(name, [n]) for n, name in enumerate(["a", "b", None] * 2)]),
        ([REQUEST_ID], [(None, [0, 1, 2, 3, 4, 5])]),
    ],
    ids=["tenant", "both", "request id"],
)
def test_tenants_separate_plain_messages(queue, seen, settings, monkeypatch, paths, expected):
    settings.MQLITE = {"MIDDLEWARE": paths}
    monkeypatch.setattr(handlers, "_handlers", {})
    handler("jobs", size=9)(lambda own: seen.append((tenant.get(), [m.data for m in own])))
    for_tenants(lambda item: django_mqlite.enqueue("jobs", item))

    drain()

    assert seen == expected
