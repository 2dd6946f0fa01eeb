"""A project's model that refers to messages."""

import pytest
from django.db import connection, models
from django.test.utils import isolate_apps

from django_mqlite.models import Message
from tests.support.engines import execute

with isolate_apps("django_mqlite"):

    class Order(models.Model):
        message = models.ForeignKey(Message, models.DO_NOTHING, null=True, related_name="+")
        placed_at = models.DateTimeField(null=True)

        class Meta:
            app_label = "django_mqlite"
            db_table = "orders"

        def __str__(self):
            return f"order {self.pk}"


@pytest.fixture
def orders(messages):
    """An order with the id of each message, and order 0, which has no message."""
    execute(connection, "CREATE TABLE orders (id bigint, message_id bigint, placed_at timestamp)")
    execute(connection, "INSERT INTO orders SELECT id, id, NULL FROM mqlite_messages")
    execute(connection, "INSERT INTO orders VALUES (0, NULL, NULL)")
    return Order.objects.all()


@pytest.fixture
def names(messages):
    """A function that returns the names of the selected messages, or of their orders."""
    by_id = {0: "none"} | {message.pk: name for name, message in messages.items()}
    return lambda rows: {by_id[id] for id in rows.values_list("pk", flat=True)}
