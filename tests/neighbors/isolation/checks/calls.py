"""The recipes of calls.md. Both tenants have calls with the same arguments and keys."""

from datetime import timedelta

from calls_shop.tasks import charge, export, send_webhook
from django.core.mail import send_mail
from django.utils import timezone
from django_tenants.utils import schema_context

from django_mqlite.models import DeadLetter, Message
from tests.neighbors.isolation.steps import (
    Browser,
    assert_equal,
    assert_in,
    assert_not_in,
    console_recipe,
    finished,
    in_each_tenant,
    only_in_acme,
    pause,
    recipe,
)
from tests.neighbors.shop.models import Order


def retry_in_acme(retry):
    """A charge fails in both tenants for lack of its order, which both then create."""
    results = in_each_tenant(lambda _: finished(charge.enqueue(17, 42)))
    in_each_tenant(lambda name: Order.objects.create(pk=17, name=name))

    with only_in_acme():
        retry()
        assert_equal(finished(charge.get_result(results["acme"].id)).status, "SUCCESSFUL")
        assert_equal(Order.objects.get(pk=17).shipped_by, "charge")


def check_retry_of_a_customer():
    tuesday = timezone.now() - timedelta(days=2)
    retry_in_acme(lambda: recipe("calls.md", "failed.retry", tuesday=tuesday))


def check_retry_command():
    retry_in_acme(lambda: console_recipe("calls.md", 0))


def enqueue_for_endpoints(*endpoints):
    pause()
    pause("slow")
    in_each_tenant(lambda _: [send_webhook.enqueue(endpoint, {}) for endpoint in endpoints * 2])


def places():
    return set(Message.objects.values_list("group_id", "state", "queue"))


def check_drop_postpone_and_move():
    enqueue_for_endpoints(6, 7, 8, 9)

    with only_in_acme():
        recipe("calls.md", "endpoint-9")
        assert_equal(
            places(),
            {
                ("endpoint-6", "active", "default"),
                ("endpoint-7", "dead_lettered", "default"),
                ("endpoint-8", "scheduled", "default"),
                ("endpoint-9", "active", "slow"),
            },
        )


def check_reschedule_command():
    enqueue_for_endpoints(7, 8)

    with only_in_acme():
        console_recipe("calls.md", 1)
        assert_equal(
            places(), {("endpoint-7", "active", "default"), ("endpoint-8", "scheduled", "slow")}
        )


def check_priority():
    pause()
    in_each_tenant(lambda _: [export.enqueue(customer, "") for customer in (41, 42)])

    with only_in_acme():
        recipe("calls.md", "priority=50")
        assert_equal([call.priority for call in export.calls.order_by("pk")], [0, 50])


def check_counts_per_customer():
    pause()
    customers = {"globex": [42, 8], "acme": [42, 7, 42]}
    in_each_tenant(lambda name: [charge.enqueue(1, customer) for customer in customers[name]])

    counts = in_each_tenant(lambda _: recipe("calls.md", "Count")["counts"])

    assert_equal(counts["acme"], {"customer-42": 2, "customer-7": 1})
    assert_equal(counts["globex"], {"customer-42": 1, "customer-8": 1})


def check_erasure():
    def mention_ann(name):
        export.enqueue(1, "ann@example.com")
        export.enqueue(1, "joann@example.com")
        send_mail("Welcome", name, "shop@example.com", ["ann@example.com"])

    pause()
    pause("mqlite-mail")
    in_each_tenant(mention_ann)

    with only_in_acme():
        assert_equal(recipe("calls.md", "erase(")["erased"], 2)
        assert_equal(
            [call.data["args"] for call in Message.objects.all()], [[1, "joann@example.com"]]
        )


def check_tasks_in_the_admin_of_an_order():
    with schema_context("globex"):
        finished(export.using(correlation_id="order-7").enqueue(42, ""))
    with schema_context("acme"):
        finished(charge.enqueue(7, 42))

    pages = in_each_tenant(lambda name: Browser(name).get("/admin/shop/order/7/change/").text)

    assert_in("<p>charge: SUCCESSFUL</p>", pages["acme"])
    assert_in("<p>export: SUCCESSFUL</p>", pages["globex"])
    assert "<p>export:" not in pages["acme"], "acme's page has globex's task"
    assert "<p>charge:" not in pages["globex"], "globex's page has acme's task"


def check_deletion_by_argument():
    results = in_each_tenant(lambda _: charge.using(run_after="1d").enqueue(7, 42))

    with only_in_acme():
        assert_equal(charge.calls.with_arguments(order_id=7).delete()[0], 1)

    assert_equal([result.id for result in charge.calls.results()], [results["globex"].id])


def check_unfiltered_query_sets():
    in_each_tenant(lambda _: finished(charge.enqueue(17, 42)))
    pause()
    in_each_tenant(lambda name: export.enqueue(1, name))
    others = list(Message.objects.filter(properties__schema="globex").values_list("pk", flat=True))

    with only_in_acme():
        assert_equal((Message.objects.count(), DeadLetter.objects.count()), (2, 1))
        assert_equal(Message.objects.in_bulk(others), {})
        assert_equal((Message.objects.none() | Message.objects.filter(pk__in=others)).count(), 0)
        assert_not_in("globex", str(list(Message.objects.values())))
        assert_equal(Message.objects.containing("globex").count(), 0)
        assert_equal(DeadLetter.objects.all().retry(), 1)
        assert_equal(Message.objects.all().postpone("1h"), 2)
        assert_equal(Message.objects.all().reschedule(priority=9), 2)
        assert_equal(Message.objects.all().discard(), 2)
        assert_equal(DeadLetter.objects.all().delete()[0], 2)
