"""The groups, limit keys and schedules of two tenants. The code of both releases runs this."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

from django.conf import settings
from django.test import override_settings

from django_mqlite import ScheduleExists, task
from django_mqlite.models import Message, Schedule
from django_mqlite.testing import FakeClock, drain

from .new_forms import WAITING, record

TENANTS = ("acme", "globex")


class Tenants:
    separates_unique_keys = True
    active = None

    def on_enqueue(self, message):
        return Tenants.active and {"tenant": Tenants.active}


@task(queue_name=WAITING, group_id="endpoint-1")
def send(tenant, text):
    record(tenant, text)


@task(queue_name=WAITING, limit_key="customer-1")
def bill(tenant, text):
    record(tenant, text)


def in_each_tenant(function):
    own = {"MIDDLEWARE": [f"{__name__}.Tenants"], "TASK_MODULES": [__name__]}
    with override_settings(MQLITE={**settings.MQLITE, **own}):
        for tenant in TENANTS:
            Tenants.active = tenant
            function(tenant)


def enqueue(text):
    def of_tenant(tenant):
        send.enqueue(tenant, text)
        bill.enqueue(tenant, f"{text} bill")

    in_each_tenant(of_tenant)


def create_missing_schedules(name):
    def create(tenant):
        with suppress(ScheduleExists):
            options = {"every": 86_400, "task": bill, "args": [tenant, name]}
            Schedule.objects.create_schedule(name.format(tenant), **options)

    in_each_tenant(create)


def assert_one_call_of_the_group_is_ready():
    assert Message.objects.filter(subject=send.module_path, blocked=False).count() == 1


@override_settings(MQLITE={**settings.MQLITE, "TASK_MODULES": [__name__], "SCHEDULES": {}})
def finish():
    with FakeClock(at=datetime.now(UTC) + timedelta(days=30)):
        drain(WAITING, schedules=True)
