"""delay(), apply_async() and send_task(): their options, their values and their transaction."""

import json
import math
from contextlib import ExitStack, contextmanager
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
from celery import chord, shared_task
from celery._state import _on_app_finalizers
from celery.contrib.django.task import DjangoTask
from celery.exceptions import TaskRevokedError
from django.contrib.auth.models import Group
from django.db import connections, transaction
from kombu import serialization
from kombu.exceptions import EncodeError

from django_mqlite.exceptions import MessageTooLarge
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.middleware import middleware
from tests.support.transactions import another_connection

ID = UUID(int=7)


def test_shared_task_runs_with_its_arguments(app, request):
    before = set(_on_app_finalizers)
    request.addfinalizer(lambda: _on_app_finalizers.intersection_update(before))

    @shared_task
    def greet(name, *, greeting):
        return f"{greeting}, {name}"

    result = greet.delay("Ada", greeting="Hello")
    (message,) = drain()

    assert result.get() == "Hello, Ada"
    assert (message.subject, message.correlation_id) == (greet.name, result.id)


@pytest.mark.rule("28.1")
def test_delay_joins_the_transaction(add):
    with transaction.atomic():
        kept = add.delay(1, 1)
        with transaction.atomic():
            add.delay(2, 2)
            transaction.set_rollback(True)

    assert [message.correlation_id for message in drain()] == [kept.id]


def test_delay_on_commit_waits_for_the_commit(task, django_capture_on_commit_callbacks):
    @task(base=DjangoTask)
    def later():
        pass

    with django_capture_on_commit_callbacks(execute=True):
        later.delay_on_commit()
        assert not Message.objects.exists()

    assert len(drain()) == 1


def test_send_task_needs_the_task_only_in_the_worker(app, task):
    result = app.send_task("double", [21])

    @task
    def double(number):
        return 2 * number

    drain()
    assert result.get() == 42


@pytest.mark.parametrize(
    "options",
    [
        lambda at: {"countdown": 3600},
        lambda at: {"eta": at},
        lambda at: {"eta": at.isoformat()},
        lambda at: {"eta": at.replace(tzinfo=None)},
    ],
    ids=["countdown", "aware", "text", "naive is UTC"],
)
def test_scheduled_task_waits_for_its_time(app, add, clock, options):
    app.conf.timezone = "Asia/Tokyo"
    add.apply_async((1, 2), **options(datetime.now(UTC) + timedelta(hours=1)))

    clock.advance(3000)
    assert drain() == []
    clock.advance(600)
    assert len(drain()) == 1


@pytest.mark.parametrize("options", [{"eta": datetime(1960, 1, 1, tzinfo=UTC)}, {"countdown": -5}])
def test_task_with_a_past_time_runs_at_once(add, options):
    add.apply_async((1, 2), **options)

    assert len(drain()) == 1


@pytest.mark.parametrize(
    ("options", "seconds"),
    [
        ({"expires": 600}, 601),
        ({"expires": 600, "countdown": 300}, 601),
        ({"expires": 600, "countdown": 900}, 601),
        ({"expires": datetime(2000, 1, 1, tzinfo=UTC)}, 0),
    ],
)
def test_expired_task_is_revoked(add, clock, options, seconds):
    result = add.apply_async((1, 2), **options)

    clock.advance(seconds)
    drain()

    with pytest.raises(TaskRevokedError, match="expired"):
        result.get()


@pytest.mark.parametrize(("stores_errors", "state"), [(False, "PENDING"), (True, "REVOKED")])
def test_expired_task_follows_ignore_result(app, task, clock, stores_errors, state):
    @task(ignore_result=True, store_errors_even_if_ignored=stores_errors)
    def quiet():
        pass

    expired, revoked = quiet.apply_async(expires=5), quiet.delay()
    revoked.revoke()
    clock.advance(6)
    drain()

    assert [app.AsyncResult(call.id).state for call in (expired, revoked)] == [state, "REVOKED"]


@pytest.mark.parametrize("is_ignored", [False, True])
def test_expired_call_stores_a_result_only_if_a_failed_one_does(app, task, clock, is_ignored):
    @task(ignore_result=not is_ignored)
    def broken():
        raise KeyError

    calls = [broken.apply_async(expires=after, ignore_result=is_ignored) for after in (5, None)]
    clock.advance(6)
    drain()

    states = [app.AsyncResult(call.id).state for call in calls]
    assert states in (["PENDING", "PENDING"], ["REVOKED", "FAILURE"])  # by Celery's version


def test_expired_member_fails_its_chord_despite_ignore_result(task, add, clock):
    @task(ignore_result=True)
    def quiet():
        pass

    result = chord([quiet.s().set(expires=5), add.s(1, 2)])(add.s([]))
    clock.advance(6)
    drain()

    assert result.state == "FAILURE"


@pytest.mark.parametrize("expires", [600, datetime(9999, 1, 1, tzinfo=UTC)])
def test_task_runs_before_its_expiry(add, clock, expires):
    result = add.apply_async((1, 2), countdown=300, expires=expires)

    clock.advance(400)
    drain()

    assert result.get() == 3


@pytest.mark.parametrize(
    ("options", "maximum", "order"),
    [
        ({}, None, [9, 3, None]),
        ({"confirm_publish": True}, None, [9, 3, None]),
        ({"queue_order_strategy": "priority"}, None, [None, 3, 9]),
        ({"priority_steps": list(range(10))}, 10, [None, 3, 9]),
        ({"visibility_timeout": 86_400}, None, [None, 3, 9]),
        ({"visibility_timeout": 86_400}, 10, [9, 3, None]),
    ],
)
def test_priorities_keep_the_order_of_the_former_broker(app, task, options, maximum, order):
    app.conf.update(broker_transport_options=options, task_queue_max_priority=maximum)
    del app.amqp.queues  # the fixture has already read the settings
    seen = []

    @task(bind=True)
    def note(self):
        seen.append(self.request.delivery_info["priority"] or None)

    for priority in (3, None, 9):
        note.apply_async(priority=priority)
    drain()

    assert seen == order


def test_request_has_the_options_of_the_call(task):
    requests = []

    @task(bind=True)
    def note(self):
        requests.append(self.request)

    note.apply_async(task_id="mine", shadow="alias", headers={"tenant": ID}, compression="gzip")
    drain(raise_errors=True)

    (request,) = requests
    assert (request.id, request.root_id, request.shadow) == ("mine", "mine", "alias")
    assert request.headers["tenant"] == ID
    assert request.delivery_info["routing_key"] == "celery"
    assert not request.called_directly


def test_task_id_may_be_a_uuid(app, add):
    result = add.apply_async((1, 2), task_id=ID)

    drain()

    assert result.get() == app.AsyncResult(str(ID)).get() == 3


@pytest.mark.parametrize(
    "value",
    [
        [datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC), date(2026, 1, 2), Decimal("1.10"), ID],
        [b"text", b"\xff\0", "a\0b", "\ud800", "ß😀", 2**80, 0.1, None],
        [math.nan, math.inf, "NaN"],
    ],
    ids=["typed", "awkward", "not finite"],
)
def test_values_survive_as_argument_and_result(echo, value):
    result = echo.delay(value)

    drain(raise_errors=True)

    assert repr(result.get()) == repr(value)


def test_argument_that_is_not_json_stores_nothing(echo):
    with pytest.raises(EncodeError):
        echo.delay(object())

    assert not Message.objects.exists()


def test_size_limit_applies_after_decompression(echo, settings):
    settings.MQLITE = {"MAX_BODY_BYTES": 5_000}

    with pytest.raises(MessageTooLarge):
        echo.apply_async(["x" * 5_000], compression="gzip")


@pytest.mark.parametrize("value", [object(), "x" * 5_000], ids=["not JSON", "too large"])
def test_result_that_cannot_be_stored_fails_the_task(task, settings, value):
    settings.MQLITE = {"MAX_BODY_BYTES": 5_000}

    @task
    def produce():
        return value

    result = produce.delay()
    (message,) = drain()

    assert message.state == "dead_lettered"
    assert isinstance(result.result, EncodeError)


def test_custom_json_serializer_decodes_its_own_types(task, request):
    def encode(value):
        return json.dumps(value, default=lambda items: {"__type__": "set", "__value__": [*items]})

    def decode(text):
        return json.loads(text, object_hook=lambda o: set(o["__value__"]) if "__type__" in o else o)

    serialization.register("sets", encode, decode, "application/x-sets+json")
    request.addfinalizer(lambda: serialization.unregister("sets"))

    @task(bind=True, serializer="sets")
    def inspect(self, items):
        return [repr(items), self.request.headers["tenant"]]

    result = inspect.apply_async([{1}], headers={"tenant": ID})
    drain(raise_errors=True)

    assert result.get() == ["{1}", ID]


def test_eager_task_stores_no_message(app, add):
    app.conf.task_always_eager = True

    assert (add.s(1, 2) | add.s(3)).delay().get() == 6
    assert not Message.objects.exists()


def test_waiting_senders_cannot_exhaust_the_producers(app, add):
    add.delay(1, 1)

    with ExitStack() as senders:
        for _ in range(50):
            senders.enter_context(app.pool.acquire(block=False))
    assert app.producer_pool.limit > 50


def test_migration_can_send_a_task_before_the_apps_own(add, monkeypatch):
    monkeypatch.setattr(
        "django_mqlite.celery.sending.publishing.migrating", {connections["default"]}
    )
    table = " ON mqlite_messages" if connections["default"].vendor == "postgresql" else ""
    with connections["default"].cursor() as cursor:
        cursor.execute(f"DROP TRIGGER mqlite_celery_sent{table}")
        cursor.execute("ALTER TABLE mqlite_celery RENAME TO not_created_yet")

    add.delay(1, 2)

    assert Message.objects.count() == 1


def test_middleware_covers_calls_retries_and_links(task, add, settings):
    tenant, seen = ["acme"], []

    @contextmanager
    def around_delivery(message):
        seen.append(message.properties["tenant"])
        tenant.append(seen[-1])
        yield
        tenant.pop()

    @task(bind=True)
    def flaky(self):
        return self.request.retries or self.retry()

    path = middleware(on_enqueue=lambda _: {"tenant": tenant[-1]}, around_delivery=around_delivery)
    settings.MQLITE = {"MIDDLEWARE": [path]}
    (flaky.s() | add.s(1)).delay()
    tenant[0] = "nobody"

    drain()

    assert seen == ["acme"] * 3


@pytest.mark.parametrize(
    ("settings_of_celery", "warnings"),
    [
        ({}, 1),
        ({"task_queue_max_priority": 10}, 0),
        ({"broker_transport_options": {"queue_order_strategy": "priority"}}, 0),
    ],
)
def test_unknown_order_of_priorities_is_logged_once(app, caplog, settings_of_celery, warnings):
    app.conf.update(settings_of_celery)
    del app.amqp.queues  # the fixture has already read the settings

    for priority in (None, 3, 4):
        app.send_task("add", priority=priority)

    assert caplog.text.count("the opposite of Redis") == warnings


@pytest.mark.django_db(transaction=True)
def test_loop_over_an_iterator_sends_while_others_commit(add):
    Group.objects.bulk_create(Group(name=name) for name in "abcde")

    for row in Group.objects.order_by("name").iterator(chunk_size=2):
        with another_connection() as other:
            other.execute("UPDATE auth_group SET name = name || '.'")
        add.delay(row.name, "!")

    assert Message.objects.count() == 5
