"""An operator finds six problems from the overview or `mqlite health`, and solves them."""

import html
import json
import re

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from django_mqlite.models import DeadLetter, Message, Subscription
from django_mqlite.monitoring.health import project as project_rules
from django_mqlite.queue.workers import register
from tests.integration.admin.pages import hidden_in, notices, text_of, texts
from tests.integration.mqlite_command.calls import failed, mqlite
from tests.support.operations import claim_one, deferred, enqueue_and_claim, record, state_of

OVERVIEW = reverse("admin:django_mqlite_queue_changelist")
WORKER = "web-3:4711"
MAX_CLICKS = 2


@pytest.fixture
def client(db):
    client = Client()
    client.force_login(User.objects.create_superuser("operator"))
    return client


@pytest.fixture
def planted(clock, make_queue, monkeypatch):
    """Plant the problems; return the messages that they are about by the name of the problem."""
    for name in ("emails", "webhooks", "newsletter", "thumbnails"):
        make_queue(name)
    make_queue("orders", ordering_mode="group_fifo")
    make_queue("reports", lock_duration=7_200)
    register("default", record(WORKER, queues=("reports",), in_flight=1))
    Message.objects.enqueue("reports", {"month": 11})
    (lost,) = Message.objects.claim("reports", worker=WORKER)
    for name, condition in (("all-orders", ""), ("german", "properties.country == 'DE'")):
        Subscription.objects.subscribe(
            "orders-placed", name, filter=condition, retain_completed=86_400
        )
    clock.advance(3_600)
    Message.objects.publish("orders-placed", {"order": 1}, properties={"country": "de"})
    starving = Message.objects.enqueue("emails", {"to": "a@example.com"})
    head = deferred("orders", group_id="customer-7")
    blocked = Message.objects.enqueue("orders", {"order": 2}, group_id="customer-7")
    clock.advance(120)
    poison = enqueue_and_claim("webhooks", {"template": "invoice"})
    poison.reject("NotRendered", error=KeyError("template_id"))
    served = ("orders", "webhooks", "newsletter", "thumbnails", "all-orders", "german")
    register("default", record("web-1:1", queues=served))
    claim_one("all-orders").complete()
    monkeypatch.setattr(project_rules, "disk_free", lambda using: 12_000_000)
    return {"lost": lost, "starving": starving, "head": head, "blocked": blocked, "poison": poison}


class Operator:
    """Clicks through the admin, and counts the clicks since the overview."""

    def __init__(self, client):
        self.client = client
        self.open(OVERVIEW)
        self.clicks = 0

    def open(self, address):
        if address.startswith("?"):
            address = self.address.partition("?")[0] + address
        self.address, self.page = address, text_of(self.client.get(address))

    def click(self, text):
        """Follow the link with this text."""
        links = re.findall(r'<a href="([^"]*)"[^>]*>\s*(.*?)\s*</a>', self.page, flags=re.DOTALL)
        href = next(href for href, label in links if texts(label) == text)
        self.clicks += 1
        assert self.clicks <= MAX_CLICKS
        self.open(html.unescape(href))

    def press(self, action, **fields):
        """Press the button of an action on the page, and confirm it."""
        target = re.search(rf'action="([^"]*/{action}/)"', self.page)
        address = target[1] if target else self.address
        fields |= {} if target else {"action": action, "select_across": 1, "_selected_action": 0}
        response = self.client.post(address, fields)
        if response.status_code == 200:
            self.client.post(address, hidden_in(text_of(response)))


@pytest.fixture
def operator(client, planted):
    return Operator(client)


def test_overview_names_the_six_problems(operator):
    assert notices(operator.page) == [
        "alarm The disk is nearly full",
        "alarm No worker serves queue emails",
        "alarm Queue orders is stuck behind a call",
        "warn 1 worker is gone",
        "warn Subscription german seems to receive nothing",
    ]
    assert "1 in the last hour" in operator.page


def test_health_names_the_six_problems(planted):
    text, head = failed("health"), planted["head"].pk

    for part in (
        "PROBLEM: The disk of the database has only 12,000,000 bytes left.",
        "PROBLEM: Queue emails has work that is due, but no live worker serves it.",
        (
            f"PROBLEM: Queue orders has work that waits for #{head}, which is waiting to be "
            "activated."
        ),
        "failed tasks in the last hour: 1",
        f"workers that are gone: {WORKER}",
        "silent subscriptions: german",
    ):
        assert part in text.splitlines()
    document = json.loads(failed("health", "--json"))
    assert (document["lost_workers"], document["silent_subscriptions"]) == ([WORKER], ["german"])


# In the admin


def test_starving_queue_is_found_in_the_admin(operator, planted):
    row = operator.page.partition(">emails</a>")[2].partition("</tr>")[0]
    assert "No worker" in row
    assert operator.page.index(">emails</a>") < operator.page.index(">newsletter</a>")
    operator.click("1")  # the number of active messages
    assert f"/{planted['starving'].pk}/change/" in operator.page


def test_stuck_group_is_found_and_activated_in_the_admin(operator, planted):
    operator.click(f"#{planted['head'].pk}")

    assert "Was deferred, and waits until it is activated" in operator.page
    operator.press("activate")
    assert state_of(planted["head"]) == "active"
    assert "stuck" not in Operator(operator.client).page


def test_poison_message_is_found_and_corrected_in_the_admin(operator, planted):
    operator.click("Failed tasks")
    assert "KeyError: 'template_id'" in texts(operator.page)
    operator.click(f"#{planted['poison'].pk}")
    assert "invoice" in operator.page

    address = re.search(r'href="([^"]*/edit/)"', operator.page)[1]
    operator.client.post(address, {"format": "json", "body": '{"template_id": "invoice"}'})

    assert claim_one("webhooks").data == {"template_id": "invoice"}
    assert not DeadLetter.objects.exists()


def test_messages_of_a_dead_worker_are_found_and_released_in_the_admin(operator, planted):
    operator.click(WORKER)

    assert f"/{planted['lost'].pk}/change/" in operator.page
    operator.press("release")
    assert state_of(planted["lost"]) == "active"


def test_wrong_filter_is_found_and_corrected_in_the_admin(operator):
    operator.click("receives nothing: check its filter")

    assert "properties.country == &#x27;DE&#x27;" in operator.page
    operator.client.post(operator.address, {"filter": "properties.country == 'de'"})
    Message.objects.publish("orders-placed", {"order": 2}, properties={"country": "de"})
    assert "receives nothing" not in Operator(operator.client).page


# On the command line, with at most two commands after `mqlite health`


def test_starving_queue_is_found_on_the_command_line(planted):
    text = mqlite("why", planted["starving"].pk)

    assert "no live worker serves queue emails" in text


def test_stuck_group_is_found_and_activated_on_the_command_line(planted):
    assert "was deferred" in mqlite("why", planted["head"].pk)

    mqlite("activate", planted["head"].pk)
    assert "waits for #" not in failed("health")


def test_poison_message_is_found_and_discarded_on_the_command_line(planted):
    assert f"{planted['poison'].pk}   webhooks" in mqlite("list", "--state", "dead_lettered")
    assert "KeyError: 'template_id'" in mqlite("show", planted["poison"].pk)

    mqlite("purge", "webhooks", "--error-class", "KeyError", "--yes")
    assert not DeadLetter.objects.exists()


def test_messages_of_a_dead_worker_are_released_on_the_command_line(planted):
    assert f"{planted['lost'].pk}   reports" in mqlite("list", "--state", "locked")
    assert WORKER in mqlite("why", planted["lost"].pk)

    mqlite("release", planted["lost"].pk, "--yes")
    assert state_of(planted["lost"]) == "active"


def test_wrong_filter_is_found_and_corrected_on_the_command_line(planted):
    assert "properties.country == 'DE'" in mqlite("subscriptions")

    mqlite("subscribe", "orders-placed", "german", "--filter", "properties.country == 'de'")
    Message.objects.publish("orders-placed", {"order": 2}, properties={"country": "de"})
    assert json.loads(failed("health", "--json"))["silent_subscriptions"] == []
