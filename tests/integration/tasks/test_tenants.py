"""Tenants share no calls or results. tests/neighbors has the real django-tenants."""

import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from django.core import checks
from django.db import connections
from django.tasks.exceptions import TaskResultDoesNotExist

from django_mqlite import Reject, enqueue, enqueue_many
from django_mqlite.conf import TENANT_MIDDLEWARE, get_settings
from django_mqlite.handlers.middleware import without_middleware
from django_mqlite.message.mail import MAIL
from django_mqlite.middleware import TenantMiddleware
from django_mqlite.models import Message, Queue
from django_mqlite.progress.reports import _find_call
from django_mqlite.workflows.runs import _message_of
from tests.support.middleware import middleware, path_to

from . import calls

SEPARATES = {"separates_unique_keys": True}


@pytest.fixture
def as_tenant(settings, tasks_queue, monkeypatch):
    """Use TenantMiddleware in a queue with a window; return a function that selects a tenant."""
    settings.MQLITE = {"MIDDLEWARE": [TENANT_MIDDLEWARE]}
    Queue.objects.configure("default", dedup_window=60)

    @contextmanager
    def as_tenant(schema):
        with monkeypatch.context() as patch:
            patch.setattr(connections["default"], "schema_name", schema, raising=False)
            yield

    return as_tenant


def welcome():
    return calls.note.using(message_id="welcome-7").enqueue(7)


@pytest.mark.rule("5.1")
@pytest.mark.parametrize("options", [{}, {"message_id": "m"}, {"unique_key": "k"}], ids=str)
def test_message_is_a_duplicate_only_for_its_own_tenant(as_tenant, options):
    messages = []
    for schema in ["public", "acme", "globex"] * 2:
        with as_tenant(schema):
            messages += enqueue_many("default", [1, 2][: 1 if options else 2], **options)[:1]

    assert [message.duplicate for message in messages] == [False] * 3 + [True] * 3
    assert [m.pk for m in messages[:3]] == [m.pk for m in messages[3:]]
    assert {message.message_id for message in messages} == {options.get("message_id")}


def test_message_without_middleware_belongs_to_no_tenant(as_tenant):
    without_middleware(Message.objects).enqueue("default", 1, message_id="m")

    assert enqueue("default", 1, message_id="m").duplicate
    with as_tenant("acme"):
        assert not enqueue("default", 1, message_id="m").duplicate


def test_schema_that_the_caller_names_separates_keys(as_tenant):
    for schema in ("acme", "globex"):
        assert not enqueue("default", 1, unique_key="k", properties={"schema": schema}).duplicate


def test_tenants_with_one_message_id_read_their_own_results(as_tenant):
    results = {}
    for schema in ("public", "acme", "globex"):
        with as_tenant(schema):
            results[schema] = welcome()

    assert len({result.id for result in results.values()}) == 3
    assert results["public"].id == "welcome-7"
    for schema, result in results.items():
        assert calls.note.get_result(result.id).id == result.id
        with as_tenant(schema):
            assert welcome().id == calls.note.using(message_id=result.id).enqueue(7).id == result.id
            assert calls.note.get_result("welcome-7").id == result.id
            assert _find_call("welcome-7").message_id == result.id
            assert _message_of("welcome-7").message_id == result.id
            assert _message_of(results["public"]).message_id == "welcome-7"
    with as_tenant("acme"):
        assert Message.objects.discard("welcome-7")
        for result in results.values():
            result.refresh()
    assert [result.is_finished for result in results.values()] == [False, True, False]


def test_generated_id_has_no_suffix(as_tenant):
    with as_tenant("acme"):
        assert "@" not in calls.note.enqueue(7).id


@pytest.mark.parametrize("id", ["welcome-7", "\0"])
def test_result_of_another_tenant_is_not_found_by_its_chosen_id(as_tenant, id):
    with as_tenant("acme"):
        welcome()

    with as_tenant("globex"), pytest.raises(TaskResultDoesNotExist):
        calls.note.get_result(id)


@contextmanager
def as_in_0_8_0(settings, separates=False, **properties):
    """Store properties without TenantMiddleware, and so without a suffix for ids or windows."""
    current, own = settings.MQLITE, lambda _: properties
    settings.MQLITE = {"MIDDLEWARE": [middleware(on_enqueue=own, separates_unique_keys=separates)]}
    yield
    settings.MQLITE = current


def own_middleware(settings, on_enqueue):
    own = middleware(on_enqueue=on_enqueue, separates_unique_keys=True)
    settings.MQLITE = {"MIDDLEWARE": [TENANT_MIDDLEWARE, own]}


@pytest.mark.parametrize("properties", [{}, {"schema": "acme"}], ids=["public", "acme in 0.8.0"])
def test_id_without_a_suffix_is_not_found_by_another_tenant(as_tenant, settings, properties):
    with as_in_0_8_0(settings, **properties):
        result = welcome()

    with as_tenant("globex"):
        with pytest.raises(TaskResultDoesNotExist):
            calls.note.get_result("welcome-7")
        assert _find_call("welcome-7") is _message_of("welcome-7") is None
        assert not Message.objects.discard("welcome-7")
    assert calls.note.get_result("welcome-7").id == result.id


def test_tenant_reads_its_call_of_0_8_0_beside_newer_ones(as_tenant, settings, make_queue):
    make_queue("other", dedup_window=60)
    with as_in_0_8_0(settings, schema="acme"):
        welcome()
    Message.objects.all().reschedule(queue="other")
    calls.note.using(message_id="welcome-7").enqueue("public")

    with as_tenant("acme"):
        assert calls.note.get_result("welcome-7").args == [7]


def test_tenant_reads_the_result_from_the_queue_of_its_task(as_tenant, make_queue, settings):
    make_queue("other", dedup_window=60)
    settings.MQLITE = {**settings.MQLITE, "QUEUES": {"other": {"dedup_window": 60}}}
    with as_tenant("acme"):
        welcome()
        calls.note.using(message_id="welcome-7", queue_name="other").enqueue("newer")

        assert calls.note.get_result("welcome-7").args == [7]


def test_tenants_with_one_message_id_discard_their_own_messages(as_tenant):
    with as_tenant("acme"):
        enqueue("default", 1, message_id="m")
    with as_tenant("globex"):
        assert not Message.objects.discard("m")
        own = enqueue("default", 1, message_id="m")
        assert not Message.objects.discard("m", queue="other")
        assert Message.objects.discard("m")

    assert Message.objects.get(state="dead_lettered").pk == own.pk
    assert Message.objects.discard("m")  # outside any tenant, and only one is unfinished


def test_message_with_foreign_properties_belongs_to_no_tenant(as_tenant):
    enqueue("default", 1, message_id="m")
    with connections["default"].cursor() as cursor:
        cursor.execute("UPDATE mqlite_messages SET properties = '5'")

    with as_tenant("acme"):
        assert not Message.objects.discard("m")


def test_id_of_a_result_is_valid_for_other_users_of_an_own_middleware(as_tenant, settings):
    user = {"user": "ann"}
    settings.MQLITE = {"MIDDLEWARE": [middleware(on_enqueue=lambda _: user, **SEPARATES)]}
    results = [welcome(), calls.note.enqueue(8)]

    user["user"] = "bob"

    assert all(Message.objects.discard(result.id) for result in results)


def test_generated_id_is_read_with_one_query(as_tenant, django_assert_num_queries):
    with as_tenant("acme"):
        result = calls.note.enqueue(7)
        with django_assert_num_queries(1):
            calls.note.get_result(result.id)


def test_middleware_that_reads_queue_and_subject_finds_its_result(as_tenant, settings, make_queue):
    expected = ("default", calls.note.module_path)
    own_middleware(settings, lambda m: {"t": "acme"} if (m.queue, m.subject) == expected else None)
    result = welcome()

    assert calls.note.get_result("welcome-7").id == result.id != "welcome-7"
    make_queue("other", dedup_window=60)
    Message.objects.all().reschedule(queue="other")
    assert Message.objects.discard("welcome-7")


@pytest.mark.parametrize(
    ("properties", "owner"), [({"schema": "acme"}, "acme"), ({}, "public")], ids=["acme", "public"]
)
def test_deduplication_key_of_0_8_0_stays_in_effect_for_its_tenant(
    as_tenant, settings, properties, owner
):
    with as_in_0_8_0(settings, **properties):
        first, message = welcome(), enqueue("default", 1)

    with as_tenant(owner):
        assert welcome().id == calls.note.get_result("welcome-7").id == first.id
        assert enqueue("default", 1).pk == message.pk
    for other in {"public", "acme", "globex"} - {owner}:
        with as_tenant(other):
            assert calls.note.using(message_id="welcome-7").enqueue(other).args == [other]
            assert not any(m.duplicate for m in enqueue_many("default", [1, 2]))


@pytest.mark.parametrize("schema", ["public", "acme"])
def test_deduplication_key_of_0_8_0_drops_nothing_without_its_message(as_tenant, settings, schema):
    with as_in_0_8_0(settings, schema="acme"):
        enqueue("default", 1)
    Message.objects.all().delete()

    with as_tenant(schema):
        assert not enqueue("default", 1).duplicate


@pytest.mark.parametrize("schema", ["public", "acme"])
def test_own_middleware_with_another_property_keeps_its_unique_keys(as_tenant, settings, schema):
    def enqueue_all():
        tasks = [calls.note.using(unique=unique) for unique in (True, "note-{0}")]
        return [enqueue("default", 1, unique_key="k").pk, *(t.enqueue(1).id for t in tasks)]

    Queue.objects.configure("default", dedup_window=0)
    with as_in_0_8_0(settings, separates=True, tenant=schema):
        first = enqueue_all()
    own_middleware(settings, lambda _: {"tenant": schema})

    with as_tenant(schema):
        assert enqueue_all() == first


@pytest.mark.parametrize("user", [{"user": "7"}, None], ids=str)
def test_middleware_for_users_shares_no_unique_key_between_tenants(as_tenant, settings, user):
    own_middleware(settings, lambda _: user)

    for schema in ("public", "acme", "globex"):
        with as_tenant(schema):
            assert not enqueue("default", 1, unique_key="k").duplicate


def test_debounced_call_with_a_key_of_0_8_0_is_replaced_by_one_tenant(as_tenant, settings):
    with as_in_0_8_0(settings, separates=True, user="7"):
        enqueue("default", 0, unique_key="k", debounce=60)
    own_middleware(settings, lambda _: {"user": "7"})

    for schema in ("acme", "globex"):
        with as_tenant(schema):
            enqueue("default", schema, unique_key="k", debounce=60)

    assert sorted(message.data for message in Message.objects.all()) == ["acme", "globex"]


def test_own_copy_of_the_middleware_keeps_its_unique_keys(as_tenant, settings):
    own = middleware(on_enqueue=lambda _: {"schema": "acme"}, separates_unique_keys=True)
    settings.MQLITE = {"MIDDLEWARE": [TENANT_MIDDLEWARE, own]}

    with as_tenant("acme"):
        assert enqueue("default", 1, unique_key="k").unique_key == "k@95ff81a898234453"


def test_result_is_read_where_the_middleware_has_no_tenant(tasks_queue, settings):
    result = calls.note.enqueue(7)
    strict = middleware(on_enqueue=lambda _: {}["tenant"], separates_unique_keys=True)
    settings.MQLITE = {"MIDDLEWARE": [strict]}

    assert calls.note.get_result(result.id).id == result.id


@pytest.mark.django_db
def test_middleware_must_state_whether_it_separates_keys(settings):
    silent = path_to(type("Silent", (), {"on_enqueue": lambda self, message: None}))
    only_around = path_to(type("Around", (), {"around_delivery": lambda self, message: None}))
    settings.MQLITE = {"MIDDLEWARE": [silent, only_around]}

    (error,) = [error for error in checks.run_checks() if error.id == "mqlite.E020"]

    assert "must set separates_unique_keys" in error.msg


@pytest.mark.parametrize("listed", [[], ["a.B"], ["a.B", TENANT_MIDDLEWARE]])
@pytest.mark.parametrize("has_engine", [True, False], ids=["engine", "app"])
def test_django_tenants_adds_the_middleware_once(settings, monkeypatch, listed, has_engine):
    settings.MQLITE = {"MIDDLEWARE": listed}
    with monkeypatch.context() as patch:
        if has_engine:
            patch.setitem(settings.DATABASES, "t", {"ENGINE": "django_tenants.postgresql_backend"})
        else:
            patch.setattr("django.conf.settings.INSTALLED_APPS", ["django_tenants"])
        paths = get_settings.__wrapped__().middleware

    assert paths == tuple(listed if len(listed) == 2 else [TENANT_MIDDLEWARE, *listed])


class TenantConnection:
    alias, tenant, include_public_schema = "default", "before", True
    schema_name = None

    def set_tenant(self, tenant, include_public=True):
        self.tenant = tenant

    set_schema = set_tenant

    def set_schema_to_public(self):
        self.tenant = "public"


@pytest.fixture
def tenant_connection(settings, monkeypatch, db):
    """A connection whose only schema, acme, has no row of a tenant."""
    connection, utils = TenantConnection(), SimpleNamespace(schema_exists=lambda n, _: n == "acme")
    rows = SimpleNamespace(filter=lambda schema_name: Queue.objects.none())
    model = SimpleNamespace(objects=SimpleNamespace(using=lambda alias: rows))
    settings.TENANT_MODEL = "customers.Customer"
    monkeypatch.setitem(sys.modules, "django_tenants.utils", utils)
    monkeypatch.setattr("django_mqlite.middleware.apps", SimpleNamespace(get_model=lambda _: model))
    monkeypatch.setattr("django_mqlite.tenants.schemas.connections", {"default": connection})
    return connection


@pytest.mark.parametrize(
    ("message", "active"),
    [
        (Message(), "public"),
        (Message(properties={"schema": "acme"}), "acme"),
        (Message(properties={"schema": "deleted"}, content_type=MAIL), "public"),
    ],
    ids=["none", "tenant", "mail of a deleted tenant"],
)
def test_delivery_selects_its_schema_and_restores_the_previous(tenant_connection, message, active):
    with TenantMiddleware().around_delivery(message):
        assert tenant_connection.tenant == active
        tenant_connection.set_schema("by hand")

    assert tenant_connection.tenant == "before"


def test_task_of_a_deleted_tenant_is_rejected(tenant_connection):
    with pytest.raises(Reject, match="UnknownTenant"):
        TenantMiddleware().around_delivery(Message(properties={"schema": "deleted"}))

    assert tenant_connection.tenant == "before"


def test_task_runs_on_an_engine_without_tenants(as_tenant, run_all):
    result = calls.note.enqueue(7)

    run_all()

    assert calls.note.get_result(result.id).status == "SUCCESSFUL"
