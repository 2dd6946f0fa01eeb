"""A model with the times of messages in real DateTimeFields, and a project's orders for both."""

from datetime import UTC, datetime

import pytest
from django.conf import settings
from django.db import connection, models
from django.test.utils import isolate_apps
from django.utils import timezone

from django_mqlite.models import Message
from django_mqlite.timing import epoch_ms
from django_mqlite.utils.local_time import project_time
from tests.support.engines import execute

with isolate_apps("django_mqlite"):

    class Twin(models.Model):
        queue = models.TextField()
        enqueued_at = models.DateTimeField("enqueued at", null=True, blank=True)
        finished_at = models.DateTimeField("finished at", null=True, blank=True)

        class Meta:
            app_label = "django_mqlite"
            db_table = "twins"

        def __str__(self):
            return f"twin {self.pk}"

    class Purchase(models.Model):
        placed_at = models.DateTimeField(null=True)

        class Meta:
            abstract = True

        def __str__(self):
            return f"purchase {self.pk}"

    class MessagePurchase(Purchase):
        call = models.ForeignKey(Message, models.DO_NOTHING, null=True, related_name="+")

        class Meta:
            app_label = "django_mqlite"
            db_table = "purchases"

    class TwinPurchase(Purchase):
        call = models.ForeignKey(Twin, models.DO_NOTHING, null=True, related_name="+")

        class Meta:
            app_label = "django_mqlite"
            db_table = "purchases"


def utc(text):
    return text and datetime.fromisoformat(text).replace(tzinfo=UTC)


def at(text):
    """Return a time in UTC as the project would have it."""
    return project_time(utc(text))


TIMES = [  # enqueued, finished and placed, around the ends of days and years in three zones
    ("2025-12-31 22:59:59.999", "2025-12-31 23:00", "2025-12-31 23:00"),
    ("2026-01-01 00:00", "2026-01-01 05:00:00.001", "2026-01-01 04:00:00.250"),
    ("2026-01-04 23:30:00.120", "2026-01-05 14:00:07.500", "2026-01-05 14:00:07.500"),
    ("2026-03-29 00:59:59", "2026-03-29 01:00:01", "2026-07-01 00:00"),
    ("1970-01-01 00:00:01.250", "2199-07-01 12:34:56.789", None),
    ("2026-01-05 06:00", None, "2026-01-05 06:00"),
]

ZONES = {  # USE_TZ, TIME_ZONE, the current zone, and the database's
    "utc": (True, "UTC", None, None),
    "current-zone": (True, "Europe/Berlin", "America/New_York", None),
    "naive": (False, "Europe/Berlin", None, None),
    "database-zone": (True, "America/New_York", None, "Etc/GMT-10"),
}


@pytest.fixture(params=ZONES)
def zone(request, db, settings):
    use_tz, default, current, of_database = ZONES[request.param]
    connection.settings_dict["TIME_ZONE"] = of_database
    settings.USE_TZ, settings.TIME_ZONE = use_tz, default
    with timezone.override(current):
        yield
    connection.settings_dict["TIME_ZONE"] = None


@pytest.fixture
def twins(zone, queue):
    """Create the tables, with a message, a twin and a purchase for each row of TIMES."""
    kind = models.DateTimeField().db_type(connection)
    times = f"enqueued_at {kind}, finished_at {kind}"
    execute(connection, f"CREATE TABLE twins (id bigint PRIMARY KEY, queue text, {times})")
    execute(
        connection,
        f"CREATE TABLE purchases (id bigint PRIMARY KEY, call_id bigint, placed_at {kind})",
    )
    for pk, (enqueued, finished, placed) in enumerate(TIMES, start=1):
        execute(
            connection,
            """INSERT INTO mqlite_messages (id, queue, state, enqueued_at, finished_at, body)
               VALUES (%s, 'jobs', 'deferred', %s, %s, %s)""",
            [pk, epoch_ms(utc(enqueued)), epoch_ms(utc(finished)) if finished else 0, b""],
        )
        Twin.objects.create(pk=pk, queue="jobs", enqueued_at=at(enqueued), finished_at=at(finished))
        TwinPurchase.objects.create(pk=pk, call_id=pk, placed_at=at(placed))
    TwinPurchase.objects.create(pk=0, placed_at=at("2026-01-02"))


def comparable(value):
    """Return plain values. Without USE_TZ, the local time of an aware datetime must match."""
    match value:
        case datetime() if not settings.USE_TZ:
            return value.replace(tzinfo=None)
        case Message() | Twin():
            return comparable((value.pk, value.enqueued_at, value.finished_at))
        case dict():
            return {key: comparable(item) for key, item in value.items()}
        case list() | tuple() | models.QuerySet():
            return [comparable(item) for item in value]
    return value


def assert_same(queries):
    """Compare the results of `queries(calls, purchases)` for messages and for their twins."""
    ours = queries(Message.objects.order_by("pk"), MessagePurchase.objects.order_by("pk"))
    djangos = queries(Twin.objects.order_by("pk"), TwinPurchase.objects.order_by("pk"))
    for number, (result, expected) in enumerate(zip(ours, djangos, strict=True)):
        assert comparable(result) == comparable(expected), f"query {number}"
