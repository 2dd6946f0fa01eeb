"""A router may store work in the current tenant's database, with a warning if no worker runs."""

from io import StringIO
from threading import current_thread, local
from types import SimpleNamespace

import pytest
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connections, transaction

from django_mqlite import enqueue, enqueue_many, publish, routers, task, timing
from django_mqlite.http import views
from django_mqlite.models import Message, Queue, Schedule, Subscription
from django_mqlite.queue.sending import enqueue as sending
from django_mqlite.queue.workers import registered_workers
from django_mqlite.task_backend import Call, enqueue_tasks
from django_mqlite.workflows import batch
from tests.support.transactions import another_writer_gets_in
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS as TENANT


@task
def welcome(): ...


class TenantRouter:
    def __init__(self):
        self.state = local()

    def db_for_write(self, model, **hints):
        return getattr(self.state, "tenant", None)

    db_for_read = db_for_write


@pytest.fixture(autouse=True)
def router(tasks_queue, database, settings, monkeypatch):
    monkeypatch.setattr(sending, "_checked_at", {})
    Queue.objects.db_manager(TENANT).create_queue("default")
    for alias in ("default", TENANT):
        Subscription.objects.db_manager(alias).subscribe("orders", "stock")
    settings.DATABASE_ROUTERS = [router := TenantRouter()]
    return router


def pin(settings):
    settings.DATABASE_ROUTERS = [routers.MqliteRouter(), *settings.DATABASE_ROUTERS]
    settings.MQLITE = {"DATABASE": "default"}


def counts():
    return [Message.objects.using(alias).count() for alias in ("default", TENANT)]


def warnings(caplog):
    return caplog.text.count(f"runworker --database {TENANT}")


def reported():
    return {message.id for message in run_checks(tags=["mqlite"])} & {"mqlite.W028", "mqlite.W048"}


def output_of(command):
    call_command("mqlite", command, stdout=(output := StringIO()))
    return output.getvalue()


SENDERS = (
    welcome.enqueue,
    lambda: enqueue_many("default", [1]),
    lambda: publish("orders", 1),
    lambda: Message.objects.publish_many("orders", [1]),
    lambda: enqueue_tasks([Call(welcome)]),
    lambda: batch([], then=Call(welcome)),
    lambda: Schedule.objects.create_schedule("nightly", queue="default", every=60),
)


def test_tenants_work_has_a_warning_until_the_queue_has_one_database(
    router, settings, clock, caplog
):
    call_command("migrate", "mqlite_workflows", database=TENANT, verbosity=0)

    def send_each():
        for send in SENDERS:
            clock.advance(7_200)
            send()

    router.state.tenant = TENANT

    send_each()
    assert (counts(), warnings(caplog)) == ([0, 6], len(SENDERS))
    pin(settings)
    send_each()
    assert (counts(), warnings(caplog)) == ([6, 6], len(SENDERS))


def test_tenant_in_a_global_has_a_warning(router, settings, caplog):
    router.state = SimpleNamespace()
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS]  # starts the apps again
    router.state.tenant = TENANT

    welcome.enqueue()

    assert (counts(), warnings(caplog)) == ([0, 1], 1)


def test_deliberate_choice_has_no_warning(router, settings, caplog):
    router.state.tenant = TENANT

    enqueue("default", 1, using=TENANT)
    settings.MQLITE = {"WORKERS_PER_DATABASE": True}
    welcome.enqueue()

    assert (counts(), warnings(caplog)) == ([0, 2], 0)
    assert not reported()


def test_warning_begins_an_hour_after_the_worker_stops(router, database, shared_clock, caplog):
    database.queue("jobs")
    worker = database.start()
    wait_until(lambda: registered_workers(TENANT), "the worker to register")
    router.state.tenant = TENANT

    publish("orders", 1)
    shared_clock.set(timing.now_ms() + 7_200_000)
    worker.terminate()
    assert worker.exit_code() == 0
    publish("orders", 2)
    assert warnings(caplog) == 0
    shared_clock.set(timing.now_ms() + 7_200_000)
    publish("orders", 3)

    assert warnings(caplog) == 1


def test_mounted_broker_ignores_the_tenant_of_its_first_request(router):
    router.state.tenant = TENANT

    assert views._broker.__wrapped__().using == "default"


def test_check_warns_only_if_the_database_can_vary(router, settings, monkeypatch):
    assert reported() == {"mqlite.W048"}
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings[TENANT], "TEST", {"MIRROR": "default"})
        assert not reported()
    router.allow_migrate = lambda db, app_label, **hints: db == "default"
    assert not reported()
    del router.allow_migrate
    pin(settings)
    assert not reported()


def test_router_with_a_database_for_one_app_is_not_warned_of(router):
    router.db_for_write = lambda model, **hints: {"sessions": TENANT}.get(model._meta.app_label)

    assert not reported()


def test_startup_does_not_pin_the_thread_to_the_primary(router):
    router.db_for_write = lambda model, **hints: setattr(router.state, "is_pinned", True)

    routers.record_startup_alias()

    assert not vars(router.state)


def test_router_that_requires_a_tenant_has_a_warning(router, settings):
    router.db_for_write = lambda model, **hints: router.state.tenant

    assert reported() == {"mqlite.W028"}
    assert not any(message.is_serious() for message in run_checks(tags=["mqlite"]))
    pin(settings)
    assert not reported()


def test_router_that_requires_a_tenant_is_asked_only_once_without_one(router):
    threads = set()

    def db_for_write(model, **hints):
        threads.add(current_thread())
        return router.state.tenant

    router.db_for_write, router.state.tenant = db_for_write, TENANT

    for _ in range(3):
        welcome.enqueue()

    assert counts() == [0, 3]
    assert len(threads - {current_thread()}) == 1


@pytest.mark.sqlite_only("a deferred transaction that has read cannot wait for the write lock")
def test_search_for_workers_reads_only_under_the_write_lock(router, monkeypatch):
    tenant, is_writable = connections[TENANT], []
    tenant.ensure_connection()
    monkeypatch.setattr(tenant, "transaction_mode", "DEFERRED")
    monkeypatch.setattr(
        "django_mqlite.queue.workers.registered_workers",
        lambda using: is_writable.append(another_writer_gets_in(tenant)) or [],
    )
    router.state.tenant = TENANT

    with transaction.atomic(TENANT):
        welcome.enqueue()

    assert (is_writable, counts()) == ([False], [0, 1])


def test_health_and_doctor_find_work_in_a_database_without_workers(settings):
    advice = f"--database {TENANT}"
    assert advice not in output_of("health")

    enqueue("default", 1, using=TENANT)

    assert advice in output_of("health")
    pin(settings)
    assert advice in output_of("doctor")
