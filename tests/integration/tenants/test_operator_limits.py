"""Operators pause a tenant's key and set its limits, with the commands and in the admin."""

import io

import pytest
from django.urls import reverse

from django_mqlite.models import Queue
from tests.integration.admin.pages import words_of
from tests.integration.admin.queues.test_limits import link, rows
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support.operations import claim_ids

from .calls import charge

pytestmark = pytest.mark.rule("31.1")

PAGE, PAUSE, LIMITS = (
    reverse(f"admin:django_mqlite_queue_{name}", args=["limited"])
    for name in ("change", "pause", "key_limits")
)


def charge_twice_in_each(as_tenant):
    """Enqueue #1 and #2 for acme, and #3 and #4 for globex."""
    for name in ("acme", "acme", "globex", "globex"):
        with as_tenant(name):
            charge.enqueue(1)


def test_commands_name_the_key_of_their_tenant(as_tenant):
    charge_twice_in_each(as_tenant)
    notes = io.StringIO()

    with as_tenant("acme"):
        paused = mqlite("pause", "limited", "--key", "customer-1", stderr=notes)
    with as_tenant("globex"):
        mqlite("limit", "limited", "--key", "customer-1", "--max-in-flight", 2, stderr=notes)
        document = answer("queues", "limited")

    assert (paused, notes.getvalue()) == ("Key customer-1 of queue limited paused.\n", "")
    assert (document["pauses"], document["configured_keys"][0]["key"]) == ([], "customer-1")
    assert claim_ids("limited") == [3, 4]


def test_command_outside_a_tenant_needs_the_stored_name(as_tenant):
    with as_tenant("acme"):
        mqlite("pause", "limited", "--key", "customer-1")
    (pause,) = answer("queues", "limited")["pauses"]
    plain, stored = io.StringIO(), io.StringIO()

    assert "was not paused" in mqlite("resume", "limited", "--key", "customer-1", stderr=plain)
    assert "resumed" in mqlite("resume", "limited", "--key", pause["key"], stderr=stored)
    assert ("only to calls without a tenant" in plain.getvalue(), stored.getvalue()) == (True, "")


def test_admin_names_a_tenant_by_its_schema(in_schema, admin_client, monkeypatch):
    names = ["public", "acme", "globex"]
    monkeypatch.setattr("django_mqlite.admin.queues.key_names.schema_names", lambda: names)
    charge_twice_in_each(in_schema)
    key = {"scope": "key", "name": "customer-1"}

    typo = admin_client.post(PAUSE, key | {"tenant": "acne"})
    admin_client.post(PAUSE, key | {"tenant": "acme"})
    admin_client.post(LIMITS, key | {"tenant": "globex", "rate": "9/s"})
    page = admin_client.get(PAGE)
    admin_client.post(link(page, "Change<span"), {"max_in_flight": "2"})

    assert "No tenant has this schema." in words_of(typo)
    assert [row.partition(" –")[0] for row in rows(page, "Pauses")] == ["key customer-1 (acme)"]
    assert claim_ids("limited") == [3, 4]


def test_operator_of_an_own_middleware_pauses_another_tenants_key(as_own_tenant, admin_client):
    charge_twice_in_each(as_own_tenant)
    with as_own_tenant("globex"):
        Queue.objects.configure_key("limited", "customer-1", max_in_flight=2)

    with as_own_tenant("the operator"):
        url = link(admin_client.get(PAGE), "Change<span").replace(LIMITS, PAUSE)
        page = admin_client.post(url, {"reason": "unpaid"}, follow=True)

    assert len(rows(page, "Pauses")) == 1
    assert claim_ids("limited") == [1]
