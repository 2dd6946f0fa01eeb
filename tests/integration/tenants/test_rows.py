"""Inside a tenant of django-tenants, query sets and ids reach only that tenant's calls."""

import pickle
from functools import partial

import pytest
from django.db import connections
from django.db.models import Count, Exists, OuterRef, Q
from django.tasks.exceptions import TaskResultDoesNotExist

from django_mqlite import QueueNotDeletable, enqueue, enqueue_many, workflows
from django_mqlite.models import DeadLetter, Dedup, Message, Queue, Subscription
from django_mqlite.monitoring.health import health
from django_mqlite.progress.reports import follow, read_report
from django_mqlite.progress.tokens import ProgressToken
from django_mqlite.task_backend import Call
from django_mqlite.testing import assert_enqueued, drain
from django_mqlite.transactions.own_connections import second_connection
from django_mqlite.workflows.models import Step
from tests.support.operations import claim_one, dead_letter, deferred, delete_row, row_of

from .calls import approve, charge, remind

pytestmark = pytest.mark.rule("31.1")


@pytest.fixture
def reminders(in_schema):
    """A call for order 7 in each schema, by the schema's name."""
    results = {}
    for schema in ("globex", "acme", "public"):
        with in_schema(schema):
            results[schema] = remind.enqueue(7, schema)
    return results


def texts(messages):
    return sorted(message.data["args"][1] for message in messages)


SELECTIONS = {
    "calls": lambda: remind.calls,
    "all": Message.objects.all,
    "correlation id": lambda: Message.objects.filter(correlation_id="order-7"),
    "arguments": lambda: Message.objects.with_arguments(order_id=7),
    "containing": lambda: Message.objects.containing("order-7"),
    "or": lambda: remind.calls.filter(pk=0) | Message.objects.filter(~Q(pk=0)),
    "union": lambda: remind.calls.union(Message.objects.all()),
    "slice": lambda: remind.calls.order_by("pk")[:3],
    "using": lambda: Message.objects.db_manager("default").using("default"),
    "subquery": lambda: Message.unscoped.filter(Exists(remind.calls.filter(pk=OuterRef("pk")))),
    "peek": lambda: Message.objects.peek("default"),
    "browse": lambda: Message.objects.browse("default"),
    "find": lambda: Message.unscoped.filter(pk__in=Message.objects.find().ids),
    "find among": lambda: Message.unscoped.filter(
        pk__in=Message.objects.find(among=Message.unscoped.all()).ids
    ),
}


@pytest.mark.parametrize("select", SELECTIONS.values(), ids=SELECTIONS)
def test_tenant_selects_its_own_calls_and_the_public_schema_all(reminders, in_schema, select):
    with in_schema("acme"):
        assert texts(select()) == ["acme"]
    assert texts(select()) == ["acme", "globex", "public"]


@pytest.mark.parametrize("schema", ["größe", "123", "null", "a_%", "A"])
def test_schema_is_compared_as_an_exact_text(in_schema, schema):
    for name in (schema, "a", "abc"):
        with in_schema(name):
            enqueue("default", name, properties={"note": schema, "other": "\0"})
    enqueue("default", "public")

    with in_schema(schema):
        assert [message.data for message in Message.objects.all()] == [schema]


def test_tenant_finds_its_calls_behind_many_of_others(in_schema, monkeypatch, clock):
    monkeypatch.setattr("django_mqlite.monitoring.inspection.find.MAX_SEARCHED", 100)
    with in_schema("acme"):
        first, second = (enqueue("default", n).pk for n in range(2))
    with in_schema("globex"):
        enqueue_many("default", range(150))

    with in_schema("acme"):
        assert Message.objects.find().ids == (second, first)
        for id in (second, first):
            Message.objects.discard(id)
            clock.advance(1)
        assert Message.objects.find(state="failed").ids == (first, second)
        assert Message.objects.find(containing="149").ids == ()


def test_aggregates_and_results_have_only_the_tenants_calls(reminders, in_schema):
    with in_schema("acme"):
        assert remind.calls.aggregate(n=Count("pk")) == {"n": 1}
        assert [result.id for result in Message.objects.results()] == [reminders["acme"].id]
        assert_enqueued(task=remind, count=1)
        assert Message.objects.update(subject="x") == 1


CHANGES = {
    "delete": lambda calls: calls.delete()[0],
    "discard": lambda calls: calls.discard(),
    "postpone": lambda calls: calls.postpone(60),
    "reschedule": lambda calls: calls.reschedule(priority=5),
    "erase": lambda calls: calls.erase("order-7"),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(
    ("builder", "user"),
    [("acme", "acme"), ("public", "acme"), ("globex", "acme"), ("acme", "public")],
)
def test_change_leaves_the_other_tenants_rows(reminders, in_schema, change, builder, user):
    others = Message.objects.exclude(message_id=reminders["acme"].id)
    before = list(map(row_of, others))
    with in_schema(builder):
        calls = remind.calls.with_arguments(order_id=7)

    with in_schema(user):
        assert change(calls) == 1

    assert list(map(row_of, others.all())) == before


def test_copy_of_a_query_set_keeps_the_tenant_that_has_built_it(reminders, in_schema):
    with in_schema("acme"):
        calls = Message.objects.filter(queue="default")
    unpickled = Message.objects.all()
    unpickled.query = pickle.loads(pickle.dumps(calls.query))

    assert texts(calls.all()) == texts(unpickled) == ["acme"]


def test_own_middleware_does_not_restrict_query_sets(as_own_tenant):
    for user in ("ann", "bob"):
        with as_own_tenant(user):
            remind.enqueue(7, user)

    with as_own_tenant("ann"):
        assert texts(remind.calls) == texts(Message.objects.peek("default")) == ["ann", "bob"]


def scheduled(queue):
    return enqueue(queue, 1, delay=60, message_id="m")


def running(queue):
    enqueue(queue, 1, message_id="m")
    return claim_one(queue)


messages, letters = Message.objects, DeadLetter.objects
BY_ID = {
    "cancel": (scheduled, lambda id, _: messages.cancel(id)),
    "run_now": (scheduled, lambda id, _: messages.run_now(id)),
    "discard": (scheduled, lambda id, _: messages.discard(id)),
    "explain": (scheduled, lambda id, _: messages.explain(id).facts["state"]),
    "release": (running, lambda id, m: messages.release(id, seen=m.lease_fingerprint)),
    "activate": (deferred, lambda id, _: messages.activate(id)),
    "claim_deferred": (deferred, lambda id, _: messages.claim_deferred("default", [id])),
    "redrive": (dead_letter, lambda id, _: letters.redrive(iter([id]))),
    "redrive_with": (dead_letter, lambda id, _: letters.redrive_with(id, 2)),
    "purge": (dead_letter, lambda id, _: letters.purge([id])),
}


@pytest.mark.parametrize("field", ["pk", "message_id"])
@pytest.mark.parametrize(("store", "operation"), BY_ID.values(), ids=BY_ID)
def test_id_of_another_tenant_is_unknown(in_schema, store, operation, field):
    options = {} if store in (scheduled, running) else {"message_id": "m"}
    with in_schema("globex"):
        message = store("default", **options)
    before = row_of(message)

    with in_schema("acme"):
        assert not operation(getattr(message, field), message)

    assert row_of(message) == before
    with in_schema("globex"):
        assert operation(getattr(message, field), message)


@pytest.mark.parametrize("ids", [5, "5", [True], [None]], ids=repr)
def test_invalid_ids_are_refused_inside_a_tenant(in_schema, ids):
    with in_schema("acme"), pytest.raises(TypeError, match="must be"):
        DeadLetter.objects.purge(ids)


def test_number_beyond_any_id_is_unknown_inside_a_tenant(in_schema):
    with in_schema("acme"):
        assert not Message.objects.discard(2**70)


@pytest.mark.parametrize("owner", ["globex", "public"])
def test_result_id_of_another_schema_is_unknown(reminders, in_schema, owner):
    id = reminders[owner].id
    with in_schema("acme"):
        with pytest.raises(TaskResultDoesNotExist):
            remind.get_result(id)
        assert not Message.objects.discard(id)
        assert follow(id, ProgressToken(0, 0, 0, None, True, True)).status == "unknown"
    assert remind.get_result(id).id == id


def test_result_and_message_that_the_code_holds_work_in_any_schema(reminders, in_schema):
    message = enqueue("default", 1, delay=60)

    with in_schema("acme"):
        assert message.explain().facts["state"] == "scheduled"
        assert message.cancel()
        assert reminders["globex"].discard()
        assert reminders["public"].wait(1).return_value == "public"


def test_progress_token_shows_nothing_in_another_tenant(reminders, in_schema):
    empty = ProgressToken(0, 0, 0, None, True, True)
    tokens = {schema: follow(result, empty) for schema, result in reminders.items()}

    with in_schema("acme"):
        statuses = {schema: read_report(token).status for schema, token in tokens.items()}

    assert statuses == {"acme": "waiting", "public": "waiting", "globex": "unknown"}
    assert read_report(tokens["globex"]).status == "waiting"


def test_run_of_another_tenant_gets_no_event(in_schema):
    with in_schema("globex"):
        run = approve.enqueue()

    with in_schema("acme"):
        assert not workflows.send(run.id, "approval", "acme")
        assert not workflows.cancel(run.id)

    with in_schema("globex"):
        assert workflows.send(run.id, "approval", "globex")
        assert run.wait(1).return_value == "globex"


def test_dead_letters_are_listed_and_counted_by_tenant(in_schema):
    for schema in ("globex", "acme", "acme"):
        with in_schema(schema):
            enqueue("default", schema)
            claim_one("default").reject(schema)

    with in_schema("acme"):
        assert [letter.data for letter in DeadLetter.objects.peek("default", limit=1)] == ["acme"]
        assert DeadLetter.objects.count_by_error() == [(None, "acme", 2)]
        assert DeadLetter.objects.count_by_error("limited") == []
        assert DeadLetter.objects.all().retry() == 2
    assert DeadLetter.objects.get().data == "globex"


def test_browse_of_a_tenant_keeps_its_bounds(in_schema):
    with in_schema("acme"):
        first, *others = (enqueue("default", b"x" * 10, delay=n).pk for n in (0, 0, 0, 0, 60))

        def browse(**bounds):
            return [message.pk for message in Message.objects.browse("default", **bounds)]

        assert browse(from_id=first + 1, limit=3) == others[:3]
        assert browse(max_bytes=20) == [first, others[0]]
        assert browse(max_bytes=21) == [first, *others[:2]]
        assert browse(state="scheduled") == others[-1:]


def test_busiest_keys_of_a_tenant_are_its_own(in_schema):
    for schema, customers in {"globex": [1, 1, 1, 2], "acme": [1, 3, 3]}.items():
        with in_schema(schema):
            for customer in customers:
                charge.enqueue(customer)

    with in_schema("acme"):
        keys = [(key.key, key.waiting) for key in Queue.objects.busiest_keys("limited", limit=2)]

    assert keys == [("customer-3", 2), ("customer-1", 1)]
    assert len(Queue.objects.busiest_keys("limited")) == 4


def test_explanation_does_not_quote_the_error_of_another_tenant(in_schema, make_queue):
    make_queue("strict", ordering_mode="strict_fifo")
    with in_schema("globex"):
        enqueue("strict", 1)
        claim_one("strict").abandon(delay=60, error=ValueError("card 4242"))

    with in_schema("acme"):
        message = enqueue("strict", 2)
        assert "4242" not in message.explain().text
    assert "4242" in message.explain().text


def test_erase_removes_only_the_tenants_leftover_keys(in_schema):
    Queue.objects.configure("default", dedup_window=60)
    for schema in ("acme", "globex", "public"):
        with in_schema(schema):
            enqueue("default", 1, message_id="ann@example.com").delete()

    with in_schema("acme"):
        Message.objects.filter(queue="default").erase("ann@example.com")
        assert Dedup.objects.count() == 3
        Message.objects.erase("ann@example.com")
        assert Dedup.objects.count() == 2
        assert not enqueue("default", 1, message_id="ann@example.com").duplicate

    Message.objects.erase("ann@example.com")
    assert not Dedup.objects.exists()


def test_erase_removes_the_outcomes_only_in_the_tenants_batches(in_schema):
    batches = []
    for schema in ("acme", "globex"):
        with in_schema(schema):
            batches.append(workflows.batch([Call(remind, 7, "ann@example.com")]).batch)
    for member in drain():
        if member.reply_to:
            delete_row(member)

    with in_schema("acme"):
        Message.objects.erase("ann@example.com")

    assert Step.objects.filter(value__contains="ann@").count() == 1
    assert batches[1].outcomes()[0].value == "ann@example.com"


def test_second_connection_has_the_tenant_of_the_first(db, monkeypatch):
    select = lambda self, tenant: vars(self).update(tenant=tenant)  # noqa: E731
    monkeypatch.setattr(type(connections["default"]), "set_tenant", select, raising=False)
    monkeypatch.setattr(connections["default"], "tenant", "acme", raising=False)

    with second_connection("default"):
        assert connections["default"].tenant == "acme"


def test_drain_and_health_see_all_tenants_from_inside_one(reminders, in_schema, clock):
    clock.advance(3600)
    outside = health("default").findings

    with in_schema("acme"):
        assert health("default").findings == outside != ()
        assert len(drain()) == 3


@pytest.mark.parametrize("kind", ["queue", "subscription"])
def test_tenant_deletes_a_queue_only_without_the_work_of_others(in_schema, kind):
    if kind == "queue":
        Queue.objects.create_queue("old")
        delete = partial(Queue.objects.delete_queue, "old", everything=True)
    else:
        Subscription.objects.subscribe("orders", "old")
        delete = partial(Subscription.objects.unsubscribe, "old")
    with in_schema("globex"):
        other = dead_letter("old")

    with in_schema("acme"):
        enqueue("old", 1)
        with pytest.raises(QueueNotDeletable, match="other tenants"):
            delete()
        assert Message.unscoped.count() == 2
        other.delete()
        assert delete()
