"""The package's pages in the admin, which only the public schema has, and other views."""

from django.core.mail import send_mail
from django.urls import reverse

from django_mqlite.models import AccessKey, Message, Schedule
from tests.neighbors.isolation.steps import (
    TENANTS,
    Browser,
    assert_equal,
    assert_in,
    finished,
    in_each_tenant,
    message_of,
    only_in_acme,
    pause,
    run_process,
)
from tests.neighbors.isolation.tasks import echo, fail, report_for
from tests.neighbors.scenarios.common import admin_pages

FIRST_REQUESTS = """
from django.test import Client
for name in ("acme", "globex", "public"):
    print(name, Client(headers={"host": f"{name}.localhost"}).get("/calls/").text)
"""


def url_of(page, *arguments):
    return reverse(f"admin:django_mqlite_{page}", args=arguments)


def work(name):
    """Give the tenant a completed call, a failed one, a mail and a schedule; return the failure."""
    pause("mqlite-mail")
    finished(echo.enqueue(name))
    send_mail("Welcome", "", "shop@example.com", [f"ann@{name}.example.com"])
    Schedule.objects.create_schedule(f"report-of-{name}", cron="@yearly", task=report_for, args=[1])
    return message_of(finished(fail.enqueue(f"argument of {name}")))


def check_tenants_admin_has_none_of_the_pages():
    failed = in_each_tenant(work)
    urls = [*admin_pages(), url_of("queue_overview")]
    for message in failed.values():
        urls += [url_of(f"deadletter_{page}", message.pk) for page in ("change", "body", "edit")]
    actions = [url_of(f"deadletter_{name}", failed["globex"].pk) for name in ("redrive", "purge")]
    browser = Browser("acme")

    with only_in_acme():
        index = browser.get("/admin/").text
        statuses = {url: browser.get(url, follow=True).status_code for url in urls}
        statuses |= {url: browser.post(url, {"post": "yes"}).status_code for url in actions}

    assert_equal({url: status for url, status in statuses.items() if status != 404}, {})
    assert_in("/admin/shop/order/", index)
    assert "/admin/django_mqlite/" not in index, "the index links to the package's pages"


def check_public_schema_sees_every_tenant():
    failed = in_each_tenant(work)
    browser = Browser("public")

    statuses = {url: browser.get(url, follow=True).status_code for url in admin_pages()}

    assert_equal({url: status for url, status in statuses.items() if status != 200}, {})
    assert_in(url_of("deadletter_changelist"), browser.get("/admin/").text)
    assert_equal(fail.calls.count(), 2)
    for name in TENANTS:
        page = url_of("deadletter_change", failed[name].pk)
        assert_in(page, browser.get(url_of("deadletter_changelist")).text)
        assert_in(f"argument of {name}", browser.get(page).text)
        assert_in(f"report-of-{name}", browser.get(url_of("schedule_changelist")).text)
        assert_equal(Message.objects.filter(properties__schema=name).count(), 3)


def check_broker_serves_all_tenants_on_a_tenants_domain():
    pause()
    in_each_tenant(echo.enqueue)
    _, secret = AccessKey.objects.create_key("operator", listen=["default"], tasks=["default"])

    response = Browser("acme").post(
        "/mqlite/mqlite.v1.QueueService/Peek",
        {"queue": "default"},
        content_type="application/json",
        headers={"authorization": f"Bearer {secret}"},
    )

    assert_equal(len(response.json().get("messages", ())), 2, response.text)


def check_class_level_query_set_ignores_the_first_requests_tenant():
    pause()
    in_each_tenant(echo.enqueue)

    output = run_process("shell", "--no-imports", "-c", FIRST_REQUESTS)

    assert_equal(output, (0, "acme 1\nglobex 1\npublic 2\n"))
