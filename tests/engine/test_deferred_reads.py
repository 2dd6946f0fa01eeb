"""Under ATOMIC_REQUESTS, the middleware lets safe methods run without the write lock."""

from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from django.contrib import messages
from django.core.checks import run_checks
from django.db import OperationalError, connection, transaction
from django.http import JsonResponse
from django.test import AsyncClient, Client
from django.urls import path

from django_mqlite import enqueue
from django_mqlite.checks.sqlite import DEFERRED_READS
from django_mqlite.models import Message
from tests.support.transactions import another_connection, another_writer_gets_in

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.urls(__name__)]

lock_was_free: list[bool] = []


def read(request):
    count = Message.objects.count()
    lock_was_free.append(another_writer_gets_in())
    return JsonResponse({"count": count})


def overtake(request):
    lock_was_free.append(another_writer_gets_in())
    if "overtaken" in request.GET and lock_was_free[-1]:
        with another_connection() as other:
            other.execute(
                "INSERT INTO mqlite_messages (queue, enqueued_at, body) VALUES ('jobs', 1, x'')"
            )


def write(request):
    count = Message.objects.count()
    overtake(request)
    enqueue("jobs", count)
    return JsonResponse({})


def change_the_request(request):
    request.user.first_name += "x"
    request.session["visits"] = request.session.get("visits", 0) + 1
    messages.info(request, "once")
    overtake(request)
    getattr(request.session, request.GET["overtaken"])()
    request.user.save()
    return JsonResponse({"messages": len(messages.get_messages(request))})


def ignore_the_conflict(request):
    with suppress(OperationalError), transaction.atomic():
        write(request)
    return JsonResponse({})


def read_after_commit(request):
    transaction.on_commit(lambda: transaction.atomic(read)(request))
    return read(request)


@transaction.non_atomic_requests
def own_transaction(request):
    return transaction.atomic(read)(request)


def fail(request):
    read(request)
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM nowhere")


urlpatterns = [
    path(view.__name__, view)
    for view in (
        read,
        write,
        read_after_commit,
        own_transaction,
        fail,
        change_the_request,
        ignore_the_conflict,
    )
]


@pytest.fixture(autouse=True)
def project(settings, monkeypatch, queue):
    settings.MIDDLEWARE = [DEFERRED_READS, *settings.MIDDLEWARE]
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    lock_was_free.clear()


@pytest.fixture(params=["wsgi", "asgi"])
def send(request):
    async def over_asgi(method, url):
        return await AsyncClient().generic(method, url)

    return Client().generic if request.param == "wsgi" else async_to_sync(over_asgi)


@pytest.mark.parametrize(
    ("method", "url", "expected"),
    [
        ("GET", "/read", [True]),
        ("HEAD", "/read", [True]),
        ("POST", "/read", [False]),
        ("GET", "/write", [True]),
        ("GET", "/read_after_commit", [True, False]),
        ("GET", "/own_transaction", [False]),
    ],
)
def test_only_the_transaction_of_a_safe_request_is_deferred(send, method, url, expected):
    assert send(method, url).status_code == 200

    assert lock_was_free == expected
    assert connection.transaction_mode == "IMMEDIATE"


def test_view_that_is_overtaken_runs_again_with_the_lock(send):
    assert send("GET", "/write?overtaken").json() == {}

    assert lock_was_free == [True, False]
    assert [message.data for message in Message.objects.order_by("pk")] == [b"", 1]


@pytest.mark.parametrize("first_write", ["save", "cycle_key", "keys"])
def test_second_run_has_a_fresh_user_and_session(admin_client, admin_user, first_write):
    response = admin_client.get("/change_the_request", {"overtaken": first_write})

    admin_user.refresh_from_db()
    assert lock_was_free == [True, False]
    assert response.json() == {"messages": 1}
    assert (admin_user.first_name, admin_client.session["visits"]) == ("x", 1)


def test_view_that_has_committed_is_not_repeated(send):
    assert send("GET", "/ignore_the_conflict?overtaken").status_code == 200

    assert lock_was_free == [True]


def test_view_with_another_error_is_not_repeated(send):
    with pytest.raises(OperationalError, match="no such table"):
        send("GET", "/fail")

    assert lock_was_free == [True]


def test_warning_ends_when_the_middleware_is_first(settings):
    def warns():
        return "mqlite.W006" in [message.id for message in run_checks(tags=["mqlite"])]

    assert not warns()
    settings.MIDDLEWARE = settings.MIDDLEWARE[::-1]
    assert warns()
