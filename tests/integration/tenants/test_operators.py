"""The commands, the admin and the mails of operators, inside and outside a tenant."""

import json

import pytest
from django.contrib import admin
from django.core.management.base import CommandError
from django.urls import NoReverseMatch, reverse

from django_mqlite.management.cli.tail import Arrivals
from django_mqlite.management.terminal.output import Output
from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.monitoring.alerts.failure_mails import take_due_mails
from django_mqlite.testing import drain
from django_mqlite.timing import now_ms
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import claim_one, record, register_counted, row_of

from .calls import charge, refuse, remind, send

pytestmark = pytest.mark.rule("31.1")


@pytest.fixture
def of_globex(in_schema):
    """A failed, a completed and two waiting calls in each tenant; returns those of globex."""
    for enqueue in (
        lambda schema: (refuse.enqueue(schema), remind.enqueue(7, schema), drain()),
        lambda schema: (send.enqueue(1, schema), charge.enqueue(1)),
    ):
        for schema in ("globex", "acme"):
            with in_schema(schema):
                enqueue(schema)
    return Message.objects.filter(properties__schema="globex").order_by("pk")


@pytest.mark.parametrize(
    "command",
    [
        "list",
        "list --group endpoint-1",
        "list --state failed",
        "errors",
        "peek default",
        "peek default --failed",
        "export default",
    ],
)
def test_command_lists_only_the_tenants_calls(of_globex, in_schema, command):
    with in_schema("acme"):
        output = mqlite(*command.split())

    assert "acme" in output
    assert "globex" not in output
    assert "globex" in mqlite(*command.split())


@pytest.mark.parametrize(
    "command",
    [
        "retry --task refuse",
        "discard --group endpoint-1",
        "discard --limit-key customer-1",
        "reschedule --group endpoint-1 --run-after 1h --into limited",
        "purge default --all",
        "prune --all",
        "empty limited",
    ],
)
def test_command_changes_only_the_tenants_calls(of_globex, in_schema, command):
    of_acme = Message.objects.filter(properties__schema="acme").order_by("pk")
    before = [list(map(row_of, rows)) for rows in (of_globex, of_acme)]

    with in_schema("acme"):
        mqlite(*command.split(), "--yes")

    assert list(map(row_of, of_globex.all())) == before[0]
    assert list(map(row_of, of_acme.all())) != before[1]


@pytest.mark.parametrize("command", ["show", "why", "run-now", "discard", "cancel-run"])
def test_command_refuses_the_ids_of_another_tenant(of_globex, in_schema, command):
    call = of_globex.last()

    with in_schema("acme"):
        with pytest.raises(CommandError, match=f"The tenant 'acme' has no #{call.pk}"):
            mqlite(command, call.pk)
        with pytest.raises(CommandError, match="Nothing has the id"):
            mqlite(command, call.message_id)


def test_clear_copy_counts_all_tenants_calls_in_its_question(of_globex, in_schema, monkeypatch):
    def refuse_question(self, question, options):
        raise CommandError(question)

    monkeypatch.setattr(Output, "confirm", refuse_question)

    with in_schema("acme"), pytest.raises(CommandError, match="Delete 8 calls"):
        mqlite("clear-copy", "--force")


def test_why_names_no_call_of_another_tenant(in_schema, clock):
    with in_schema("globex"):
        send.enqueue(1)
        send.enqueue(1)
    (other := claim_one("default")).abandon(delay=9000, error=ValueError())
    clock.advance(7200)
    register_counted("default", record(queues=("default",)))
    with in_schema("acme"):
        send.enqueue(1)
    own = Message.objects.latest("pk")

    def named():
        document = json.loads(mqlite("why", own.pk, "--json"))
        return {finding["message"] for finding in document["problems"] + document["warnings"]}

    assert other.pk in named()
    with in_schema("acme"):
        assert other.pk not in named()


def test_tail_skips_the_calls_of_other_tenants(in_schema):
    arrivals = Arrivals(Message.objects, None)
    for schema in ("globex", "acme"):
        with in_schema(schema):
            remind.enqueue(7, schema)

    with in_schema("acme"):
        assert [message.data["args"][1] for message in arrivals.take()] == ["acme"]


def test_tenant_imports_only_its_own_failures(of_globex, in_schema, tmp_path):
    (tmp_path / "all").write_text(mqlite("export", "default"))
    with in_schema("acme"):
        (tmp_path / "own").write_text(mqlite("export", "default"))
    DeadLetter.objects.all().delete()

    with in_schema("acme"):
        with pytest.raises(CommandError, match="does not belong to this tenant"):
            mqlite("import", tmp_path / "all")
        mqlite("import", tmp_path / "own")

    assert DeadLetter.objects.get().dead_letter_reason == "acme"


def test_failure_mail_counts_all_tenants_and_names_that_of_its_example(in_schema):
    for schema in ("acme", "globex"):
        with in_schema(schema):
            remind.using(max_attempts=1).enqueue(7)
    for message in Message.objects.claim("default", limit=2):
        message.abandon(error=ValueError("x"))

    with in_schema("initech"):
        (mail,) = take_due_mails("default", until=now_ms() + 1)

    assert "2 times" in mail.subject
    assert "It belongs to the tenant globex" in mail.text


def admin_urls():
    for model, model_admin in admin.site._registry.items():
        for url in model_admin.urls if model._meta.app_label == "django_mqlite" else ():
            for arguments in ([], [1], [1, "a", "b"]):
                try:
                    yield reverse(f"admin:{url.name}", args=arguments)
                except NoReverseMatch:
                    continue


def test_tenants_admin_has_none_of_the_pages(of_globex, in_schema, admin_client):
    urls = list(admin_urls())
    assert len(urls) > 40
    assert "django_mqlite" in admin_client.get("/admin/").text

    with in_schema("acme"):
        assert "django_mqlite" not in admin_client.get("/admin/").text
        assert admin_client.get("/admin/django_mqlite/").status_code == 404
        for url in urls:
            for response in (admin_client.get(url), admin_client.post(url)):
                assert response.status_code == 404, url
                assert "only in the admin of the public schema" in response.text


def test_tenants_superuser_has_no_permission_of_the_package(in_schema, admin_user, rf):
    request = rf.get("/")
    request.user = admin_user

    with in_schema("acme"):
        assert not admin.site.get_model_admin(Message).has_view_permission(request)


@pytest.mark.parametrize("query", ["group=endpoint-1", "limit_key=customer-1"])
def test_operator_of_an_own_middleware_filters_all_users_calls(as_own_tenant, admin_client, query):
    for user in ("ann", "bob"):
        with as_own_tenant(user):
            send.enqueue(1)
            charge.enqueue(1)

    with as_own_tenant("operator"):
        response = admin_client.get(f"/admin/django_mqlite/message/?{query}")

    assert len(response.context["cl"].result_list) == 2


def test_public_admin_names_the_tenant_of_a_schedule_and_pauses_it(in_schema, admin_client):
    with in_schema("acme"):
        Schedule.objects.create_schedule("report-7", every=60, task=remind, args=[7])
    (status,) = Schedule.objects.statuses()

    url, data = "/admin/django_mqlite/schedule/", {"schedule": status.name, "action": "pause"}
    response = admin_client.post(url, data, follow=True)

    assert "<small>acme: " in response.text
    assert "property schema: acme" in mqlite("schedules", "report-7")
    assert Schedule.objects.status("report-7").paused


@pytest.mark.parametrize(("page", "count"), [("message", 4), ("deadletter", 1)])
def test_public_admin_filters_by_tenant(of_globex, admin_client, page, count):
    response = admin_client.get(f"/admin/django_mqlite/{page}/?tenant=globex")

    ids = [row.pk for row in response.context["cl"].result_list]
    assert len(ids) == of_globex.filter(pk__in=ids).count() == count
