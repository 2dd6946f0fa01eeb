"""Datetimes as the project has them: aware with USE_TZ, and otherwise naive.

Without USE_TZ, timezone.now() is datetime.now(), which ignores the active time zone, and under
freezegun also TIME_ZONE. Only a conversion through a timestamp always agrees with it.
"""

from datetime import UTC, datetime, timedelta

from django.conf import settings
from django.utils import timezone


def project_time(at: datetime | None) -> datetime | None:
    """Return the time in a form that can be compared with timezone.now()."""
    if at is None or settings.USE_TZ:
        return at
    return datetime.fromtimestamp(at.timestamp())  # noqa: DTZ006


def aware_time(at: datetime) -> datetime:
    """Return a time that the project has passed as an aware datetime."""
    if timezone.is_aware(at):
        return at
    if settings.USE_TZ:
        return timezone.make_aware(at)
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=at.timestamp())
