"""Run the checks that standard input names, all in one process, because a start takes a second."""

import sys
import traceback
from pathlib import Path

from django.contrib.auth.models import User
from django.db import connection
from django.utils.module_loading import import_string
from django_tenants.utils import schema_context

from django_mqlite.models import Message, Queue
from tests.neighbors.customers.models import Customer, Domain
from tests.neighbors.shop.models import Order

from .mail import OUTBOX
from .steps import TENANTS, sql


def serve():
    """Write the traceback of each check, or nothing, into a file with its name."""
    for name in ("public", *TENANTS):
        tenant = Customer.objects.create(schema_name=name)
        Domain.objects.create(tenant=tenant, domain=f"{name}.localhost")
    User.objects.create_superuser("owner", "owner@example.com")
    for name in map(str.strip, sys.stdin):
        report = Path("report")
        try:
            reset()
            import_string(f"{__package__}.checks.{name}")()
        except Exception:  # noqa: BLE001 - the test reports it
            report.write_text(traceback.format_exc())
        else:
            report.write_text("")
        report.rename(name)


def reset():
    connection.set_schema_to_public()
    Message.objects.all().discard()
    Message.objects.all().delete()
    sql("DELETE FROM mqlite_dedup")
    sql("DELETE FROM mqlite_meta WHERE starts_with(key, 'runtime-')")  # with the due rows
    for queue in Queue.objects.all():
        queue.resume()
    OUTBOX.write_text("")
    for name in TENANTS:
        with schema_context(name):
            sql("TRUNCATE auth_user, shop_order RESTART IDENTITY CASCADE")
            User.objects.create_superuser("owner", f"owner@{name}.example.com")
            Order.objects.bulk_create(Order(name=name) for _ in range(9))
