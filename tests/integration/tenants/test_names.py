"""Groups and limit keys belong to their tenant, which writes and reads their plain names."""

import json
from contextlib import nullcontext

import pytest
from django.core import serializers
from django.db import connection
from django.db.models import Count, F, Q, Value

from django_mqlite import enqueue, enqueue_many, publish, workflows
from django_mqlite.columns import Stored
from django_mqlite.handlers.middleware import without_middleware
from django_mqlite.models import DeadLetter, Message, Queue, Subscription
from django_mqlite.operations.export_import import Import, export_dead_letters
from django_mqlite.task_backend import Call, Draft
from django_mqlite.task_backend.waiting import _due_in
from django_mqlite.testing import drain
from tests.support.middleware import middleware
from tests.support.operations import claim_ids, claim_one

from .calls import charge, remind, send

pytestmark = pytest.mark.rule("31.2")


def stored(column):
    return list(Message.objects.order_by("pk").values_list(Stored(column), flat=True))


def claimed(queue="default"):
    return [message.data["args"][-1] for message in Message.objects.claim(queue, limit=100)]


SENDERS = {
    "task": lambda text: send.enqueue(1, text),
    "tasks": lambda text: send.enqueue_many([Draft(1, text), Draft(1, "later")]),
    "message": lambda text: enqueue("default", {"args": [text]}, group_id="endpoint-1"),
    "messages": lambda text: enqueue_many("default", [{"args": [text]}] * 2, group_id="endpoint-1"),
    "unique": lambda text: send.using(unique=True).enqueue(1, text),
    "batch": lambda text: workflows.batch([Call(send, 1, text)]),
}


@pytest.mark.parametrize("sender", SENDERS.values(), ids=SENDERS)
@pytest.mark.parametrize("window", [0, 60])
def test_group_orders_only_the_calls_of_its_tenant(as_tenant, sender, window):
    Queue.objects.configure("default", dedup_window=window)
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            sender(tenant)
            send.enqueue(1, "later")
    send.enqueue(1, "public")

    assert claimed() == ["acme", "globex", "public"]


def test_copies_of_a_topic_are_filtered_by_the_plain_name_and_ordered_by_tenant(as_tenant):
    Subscription.objects.subscribe("orders", "audit", filter="group_id == 'order-7'")
    for tenant in ("acme", "globex", "acme"):
        with as_tenant(tenant):
            assert publish("orders", 1, group_id="order-7")[0].group_id == "order-7"

    assert len(claim_ids("audit")) == 2


@pytest.mark.parametrize("limit", [{"max_in_flight_per_key": 1}, {"rate_per_key": "1/h"}], ids=str)
def test_limit_of_a_key_applies_to_each_tenant(as_tenant, make_queue, limit):
    make_queue("keyed", **limit)
    for tenant in ("acme", "acme", "globex", "globex"):
        with as_tenant(tenant):
            enqueue("keyed", {"args": [tenant]}, limit_key="customer-1")

    assert claimed("keyed") == ["acme", "globex"]


@pytest.mark.parametrize("count", [1, 5], ids=["few", "batch"])
def test_instances_have_the_plain_names(as_tenant, count):
    with as_tenant("acme"):
        new = [enqueue("default", 1, group_id=f"g{n}") for n in range(count)]
        new.append(enqueue("limited", 1, limit_key="k"))
    received = [*Message.objects.claim("default", limit=count), claim_one("limited")]

    expected = [*((f"g{n}", None) for n in range(count)), (None, "k")]
    for messages in (new, received, Message.objects.order_by("pk")):
        assert [(message.group_id, message.limit_key) for message in messages] == expected


LOOKUPS = [
    {"group_id": "endpoint-1"},
    {"group_id__in": ["endpoint-1", "other"]},
    {"group_id__in": [f"other-{n}" for n in range(2_000)] + ["endpoint-1"]},
    {"group_id__endswith": "-1"},
    {"group_id__iexact": "ENDPOINT-1"},
    {"group_id": F("correlation_id")},
]


@pytest.mark.parametrize("lookup", LOOKUPS, ids=lambda lookup: str(lookup)[:40])
def test_filter_outside_a_tenant_matches_the_plain_name_of_all(as_tenant, lookup):
    for tenant, group in [("acme", "1"), ("globex", "1"), ("acme", "10"), ("acme", "1~5")]:
        with as_tenant(tenant):
            enqueue("default", 1, group_id=f"endpoint-{group}", correlation_id="endpoint-1")
    enqueue("default", 1, group_id="endpoint-1", correlation_id="endpoint-1")
    enqueue("default", 1, correlation_id="endpoint-1")

    assert Message.objects.filter(**lookup).count() == 3
    assert Message.objects.exclude(**lookup).count() == 3


@pytest.mark.parametrize("lookup", LOOKUPS[:3], ids=lambda lookup: str(lookup)[:40])
def test_filter_inside_a_tenant_means_its_own_group(as_tenant, as_in_0_9_0, lookup):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            send.enqueue(1, tenant)
            with as_in_0_9_0():
                send.enqueue(1, tenant)
    send.enqueue(1, "public")

    with as_tenant("acme"):
        assert len(Message.objects.find(group="endpoint-1").ids) == 2
        assert send.calls.filter(**lookup).discard() == 2

    assert [letter.data["args"][1] for letter in DeadLetter.objects.all()] == ["acme", "acme"]


@pytest.mark.parametrize(
    ("builder", "user"), [(None, "acme"), ("globex", "acme"), ("acme", None)], ids=str
)
@pytest.mark.parametrize("name", ["endpoint-1", Value("endpoint-1")], ids=["text", "expression"])
def test_filter_means_the_group_of_the_tenant_that_runs_it(as_tenant, builder, user, name):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            send.enqueue(1, tenant)
    with as_tenant(builder) if builder else nullcontext():
        calls = send.calls.filter(group_id=name) | send.calls.filter(pk=0)

    with as_tenant(user) if user else nullcontext():
        assert calls.delete()[0] == 1

    assert Message.objects.get().data["args"] == [1, "globex"]


def test_change_runs_no_middleware_in_its_transaction(use_middleware):
    depths = []
    own = lambda _: depths.append(len(connection.atomic_blocks)) or {"tenant": "acme"}  # noqa: E731
    use_middleware(middleware(on_enqueue=own, separates_unique_keys=True))
    send.enqueue(1)

    assert send.calls.filter(group_id="endpoint-1").discard() == 1
    assert set(depths) == {len(connection.atomic_blocks)}


def test_name_can_be_compared_beside_an_aggregate(as_tenant):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            send.enqueue(1)

    counts = Message.objects.values_list("group_id").annotate(n=Count("pk"))

    assert [*counts.filter(Q(n__gt=5) | Q(group_id="endpoint-1"))] == [("endpoint-1", 2)]


def test_inline_wait_ignores_the_rate_of_another_tenant(as_tenant, clock):
    Queue.objects.configure("limited", rate_per_key="1/h")
    for tenant in ("globex", "globex", "acme"):
        with as_tenant(tenant):
            charge.enqueue(1)
        if tenant == "globex":
            drain(retries=False)

    assert _due_in(Message.objects.latest("pk"), since=clock.ms) is None


def test_stored_name_selects_one_tenants_key(as_tenant):
    for tenant in ("acme", "acme", "globex"):
        with as_tenant(tenant):
            charge.enqueue(1)

    busiest, _ = Queue.objects.busiest_keys("limited")

    assert charge.calls.filter(limit_key=busiest.key).count() == 2


def test_search_for_a_group_keeps_its_other_criteria(as_tenant):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            send.enqueue(1, tenant)
            remind.using(group_id="endpoint-1").enqueue(7)
            send.enqueue(2)
    first, second, _, third, fourth, _ = Message.objects.order_by("pk").values_list("pk", flat=True)
    claim_one("default")

    def find(**criteria):
        return Message.objects.find(group="endpoint-1", **criteria)

    assert find(limit=3).ids == (fourth, third, second)
    assert find(limit=3, after=find(limit=3).next).ids == (first,)
    assert find(task=send).ids == (third, first)
    assert find(state="running").ids == (first,)
    assert find(queue="limited").ids == ()
    assert find(containing="globex", task=send).ids == (third,)
    assert find(text="order-7").ids == (fourth, second)


def test_calls_are_counted_by_the_plain_name_across_the_upgrade(in_schema, as_in_0_9_0):
    with in_schema("acme"):
        with as_in_0_9_0():
            charge.enqueue(42)
        charge.enqueue(42)

        assert list(charge.calls.values_list("limit_key").annotate(Count("pk"))) == [
            ("customer-42", 2)
        ]


def test_explanation_has_the_plain_names(as_tenant):
    with as_tenant("acme"):
        grouped = [enqueue("default", n, group_id="endpoint-1") for n in range(2)][-1]
        keyed = [enqueue("limited", n, limit_key="customer-1") for n in range(2)][-1]
    claim_one("limited")

    assert grouped.explain().facts["group_id"] == "endpoint-1"
    assert keyed.explain().facts["limit_key"] == "customer-1"


@pytest.mark.parametrize("sender", SENDERS.values(), ids=SENDERS)
@pytest.mark.parametrize("first", ["acme", "globex"], ids=["head", "behind another tenant"])
def test_group_of_0_9_0_keeps_its_order_with_later_calls(as_tenant, as_in_0_9_0, sender, first):
    for tenant in dict.fromkeys([first, "acme"]):
        with as_in_0_9_0(), as_tenant(tenant):
            send.enqueue(1, "old")

    for tenant in ("acme", "initech"):
        with as_tenant(tenant):
            sender(tenant)

    assert claimed() == ["old", "initech"]


def test_group_of_0_9_0_is_left_once_the_tenants_calls_have_ended(as_tenant, as_in_0_9_0):
    for tenant in ("acme", "globex"):
        with as_in_0_9_0(), as_tenant(tenant):
            send.enqueue(1, "old")
    claim_one("default").reject("Gone")

    with as_tenant("acme"):
        send.enqueue(1, "new")

    assert claimed() == ["old", "new"]


def test_retried_call_of_0_9_0_does_not_divert_a_waiting_group(as_tenant, as_in_0_9_0):
    with as_tenant("acme"):
        with as_in_0_9_0():
            send.enqueue(1, "old")
        claim_one("default").reject("Gone")
        send.enqueue(1, "first")
        send.calls.retry()
        send.enqueue(1, "second")

    assert stored("group_id")[1] == stored("group_id")[2] != "endpoint-1"


def test_message_that_names_its_schema_without_middleware_joins_that_tenants_group(in_schema):
    with in_schema("acme"):
        send.enqueue(1, "first")
    for schema in ("acme", "globex", "public"):
        without_middleware(Message.objects).enqueue(
            "default", {"args": [schema]}, group_id="endpoint-1", properties={"schema": schema}
        )
    send.enqueue(1, "later")

    assert claimed() == ["first", "globex", "public"]


def failed_group(as_tenant):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            send.enqueue(1, tenant)
        claim_one("default").reject("Gone")
    return stored("group_id")


def reimport():
    documents = json.loads(
        json.dumps([*export_dead_letters(DeadLetter.objects.all())], default=str)
    )
    DeadLetter.objects.all().delete()
    importing = Import("default")
    for document in documents:
        importing.check(document)
    importing.store(documents, print)


def reload():
    dump = serializers.serialize("json", Message.objects.order_by("pk"))
    Message.objects.all().delete()
    for row in serializers.deserialize("json", dump):
        row.save()


def edit():
    for letter in DeadLetter.objects.order_by("pk"):
        DeadLetter.objects.redrive_with(letter.pk, {"args": [1, "edited"], "kwargs": {}})


def move():
    DeadLetter.objects.all().retry()
    assert Message.objects.all().reschedule(queue="limited") == 2


@pytest.mark.parametrize("copy", [reimport, reload, edit, move], ids=lambda copy: copy.__name__)
def test_copy_of_a_call_stays_in_its_tenants_group(as_tenant, copy):
    groups = failed_group(as_tenant)

    copy()

    assert stored("group_id") == stored("line") == groups
    assert len(set(groups)) == 2


def test_longest_name_is_stored_exported_and_imported(as_tenant):
    with as_tenant("acme"):
        enqueue("default", 1, group_id="g" * 1024)
    claim_one("default").reject("Gone")

    reimport()

    assert DeadLetter.objects.get().group_id == "g" * 1024


def test_edited_call_of_0_9_0_joins_its_tenants_group(in_schema, as_in_0_9_0):
    with in_schema("acme"):
        with as_in_0_9_0():
            send.enqueue(1, "old")
        claim_one("default").reject("Gone")
        send.enqueue(1, "new")

    edit()

    assert claimed() == ["new"]


def test_members_inherit_the_limit_key_of_their_tenant(as_tenant):
    with as_tenant("acme"):
        member = Call(remind.using(queue_name="limited"), 7)
        workflows.batch([member], then=Call(charge, 1))
        charge.enqueue(1)

    assert len(set(stored("limit_key"))) == 1
    assert len(drain()) == 3


def test_project_without_tenants_keeps_names_that_look_like_stored_ones(use_middleware):
    use_middleware("django_mqlite.middleware.LocaleMiddleware")
    name = "endpoint-1~0123456789abcdef"

    enqueue("default", 1, group_id=name)

    assert Message.objects.get().group_id == claim_one("default").group_id == name
    assert str(Message.objects.filter(group_id="g").query).endswith('"group_id" = g')


@pytest.mark.sqlite_only("PostgreSQL reads a small table without an index")
def test_filter_by_group_searches_its_index(as_tenant):
    with as_tenant("acme"):
        plan = Message.objects.filter(group_id="endpoint-1").explain()

    assert "SCAN" not in plan
