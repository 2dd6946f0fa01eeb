"""A developer enqueues tasks and uses the admin, and opens the toolbar's panels each time."""

import re

from debug_toolbar.settings import get_panels
from django.urls import reverse

from django_mqlite import enqueue
from django_mqlite.models import Message
from tests.neighbors.shop.models import Order

from .common import admin_pages, logged_in, wait_for_worker

UNRECORDED = ("ProfilingPanel", "RedirectsPanel")
"""Panels that are turned off by default."""


def run():
    client = logged_in()
    tasks = ["ship", "ship_from_async_view"]
    for task in tasks:
        sql = panels(client, client.post(f"/order/{task}/", {"name": "tea"}))["SQLPanel"]
        assert "shop_order" in sql
        assert "mqlite_" in sql, task
    client.post("/order/ship/", {"name": "coffee", "cancel": "1"})
    wait_for_worker()
    assert sorted(Order.objects.values_list("shipped_by", flat=True)) == tasks
    assert Message.objects.count() == 2

    binary = enqueue("notes", b"\xff\x00 100% {not text}")
    page = reverse("admin:django_mqlite_message_change", args=[binary.pk])
    for url in (*admin_pages(), page):
        assert "mqlite_" in panels(client, client.get(url, follow=True))["SQLPanel"], url


def panels(client, response):
    """Return the content of each panel of the response's toolbar."""
    assert response.status_code == 200, response.request
    (request_id,) = re.findall(r'data-request-id="(\w+)"', response.text)
    contents = {}
    for name in (path.rpartition(".")[2] for path in get_panels()):
        if name not in UNRECORDED:
            query = {"request_id": request_id, "panel_id": name}
            contents[name] = client.get(reverse("djdt:render_panel"), query).json()["content"]
    return contents
