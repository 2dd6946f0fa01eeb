"""The recipes of webhooks.md, and limit keys. Both tenants have an endpoint with the id 1."""

import json
from collections import defaultdict
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from django.contrib.auth.models import User
from django_tenants.utils import schema_context
from standardwebhooks import Webhook
from webhooks_shop.models import Endpoint
from webhooks_shop.tasks import publish, send_again, send_webhook

from django_mqlite.models import Message
from tests.neighbors.isolation.mail import sent_mail
from tests.neighbors.isolation.steps import (
    assert_equal,
    finished,
    in_each_tenant,
    message_of,
    mqlite,
    only_in_acme,
    pause,
    recipe,
    wait_for_state,
)
from tests.neighbors.isolation.tasks import load
from tests.support.waiting import wait_until


class Reply(BaseHTTPRequestHandler):
    """Record the events that have the signature of the tenant in the path."""

    def do_POST(self):
        name, body = self.path[1:], self.rfile.read(int(self.headers["Content-Length"]))
        Webhook(self.server.secrets[name]).verify(body, dict(self.headers))
        self.server.events[name].append(json.loads(body)["data"])
        self.send_response(self.server.statuses.get(name, 204))
        self.send_header("Retry-After", "3600")
        self.end_headers()

    def log_message(self, *details):
        pass


@contextmanager
def endpoints(**statuses):
    """Give each tenant an endpoint on loopback, which answers with its status or with 204."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Reply) as server:
        url = f"http://127.0.0.1:{server.server_port}/"
        server.statuses, server.events = statuses, defaultdict(list)
        server.secrets = in_each_tenant(
            lambda name: Endpoint.objects.create(pk=1, owner_id=1, url=url + name).secret
        )
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def publish_in(name, *events):
    """Publish the events in the tenant, and return the results of its calls so far."""
    with schema_context(name):
        for event in events:
            publish(User.objects.get(), "order.placed", event)
        return list(send_webhook.calls.filter(properties__schema=name).order_by("pk").results())


def check_events_reach_their_own_endpoint():
    with endpoints() as server:
        finished(publish_in("globex", "g1", "g2")[-1])

        with only_in_acme():
            finished(publish_in("acme", "a1", "a2", "a3")[-1])

    assert_equal(server.events, {"globex": ["g1", "g2"], "acme": ["a1", "a2", "a3"]})


def check_event_does_not_wait_for_another_tenants_retry():
    with endpoints(globex=503) as server:
        retrying, _ = publish_in("globex", "g1", "g2")
        wait_for_state(retrying, "scheduled")

        with only_in_acme():
            (result,) = publish_in("acme", "a1")
            assert message_of(result).explain().code != "behind_head", "acme waits behind globex"
            finished(result)

    assert_equal(server.events, {"globex": ["g1"], "acme": ["a1"]})


def check_disabled_endpoint_and_send_again():
    with endpoints(globex=410, acme=410) as server:
        in_each_tenant(lambda name: finished(publish_in(name, name)[0]))
        wait_until(lambda: len(sent_mail()) >= 2, "both mails")
        mails = Message.objects.filter(queue="mqlite-mail").exclude(state="completed")
        wait_until(lambda: not mails.exists(), "the mails to be settled")
        server.statuses.clear()

        with only_in_acme():
            send_again(Endpoint.objects.get())
            assert_equal(finished(publish_in("acme", "next")[-1]).status, "SUCCESSFUL")

    assert_equal(server.events, {"globex": ["globex"], "acme": ["acme", "acme", "next"]})
    assert_equal(
        sorted(
            (mail["schema"], mail["to"]) for mail in sent_mail() if "webhook is" in mail["subject"]
        ),
        [(name, [f"owner@{name}.example.com"]) for name in ("acme", "globex")],
    )


def check_drop_and_postpone():
    pause("webhooks")
    in_each_tenant(lambda _: [send_webhook.enqueue(endpoint, {}) for endpoint in (6, 7, 8)])

    with only_in_acme():
        recipe("webhooks.md", "endpoint-8")
        assert_equal(
            sorted(send_webhook.calls.values_list("group_id", "state")),
            [
                ("endpoint-6", "active"),
                ("endpoint-7", "dead_lettered"),
                ("endpoint-8", "scheduled"),
            ],
        )


def check_rate_per_key():
    """The queue allows one call an hour for each key."""
    with schema_context("globex"):
        finished(load.enqueue(42))
        waiting = wait_for_state(load.enqueue(42), "scheduled")

    with only_in_acme():
        first = load.enqueue(42)
        wait_until(lambda: message_of(first).state != "active", "the worker to reach the call")
        assert message_of(first).state != "scheduled", "globex has used up acme's limit"
        assert_equal(finished(first).return_value, "acme")
        second = message_of(wait_for_state(load.enqueue(42), "scheduled"))
        assert_equal(second.explain().code, "rate_per_key")
        assert_equal(second.explain().facts["limit_key"], "customer-42")
        assert_equal(load.calls.filter(limit_key="customer-42").count(), 2)
        assert_equal(mqlite("discard", "--limit-key=customer-42", "--yes").code, 0)
        assert_equal(load.calls.filter(state="failed").get().pk, second.pk)

    assert_equal(message_of(waiting).explain().code, "rate_per_key")
