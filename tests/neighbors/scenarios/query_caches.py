"""Queries of the queue's models in a project that caches all queries."""

from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message
from tests.neighbors.shop.models import Order
from tests.neighbors.shop.tasks import ship


def run():
    completed = Message.objects.filter(state="completed")
    assert completed.count() == Order.objects.count() == 0
    with CaptureQueriesContext(connection) as queries:
        Order.objects.count()
    assert not queries

    ship.enqueue(1).wait()

    assert completed.count() == 1
