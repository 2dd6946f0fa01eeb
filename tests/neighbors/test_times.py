"""django-import-export, django-filter and Django REST framework treat times as DateTimeFields."""

import django_filters
import pytest
from django.conf import settings
from django.utils.timezone import get_default_timezone
from import_export.resources import ModelResource
from rest_framework import serializers

from tests.conformance.queries.twins import assert_same, twins, zone  # noqa: F401

pytestmark = pytest.mark.usefixtures("twins")


def test_import_export_writes_local_times():
    def queries(calls, purchases):
        class Calls(ModelResource):
            class Meta:
                model = calls.model
                fields = ("id", "enqueued_at", "finished_at")

        exported = Calls().export(calls)
        assert exported["finished_at"][2].startswith("2026-01-05 ")
        yield exported.csv

    assert_same(queries)


def test_django_filter_derives_filters_for_dates():
    searches = [
        {"finished_at__gte": "2026-01-02"},
        {"finished_at__date": "2026-01-01"},
        {"finished_at__year__gt": "2025"},
        {"finished_at__range": "2026-01-01,2026-02-01"},
        {"finished_at__isnull": "true"},
        {"days_after": "2026-01-01", "days_before": "2026-01-05"},
    ]

    def queries(calls, purchases):
        class Calls(django_filters.FilterSet):
            days = django_filters.DateFromToRangeFilter("finished_at")

            class Meta:
                model = calls.model
                fields = {"finished_at": ["gte", "date", "year__gt", "range", "isnull"]}

        for search in searches:
            found = Calls(search, calls).qs
            assert 0 < len(found) < len(calls), search
            yield found

    assert_same(queries)


def test_rest_framework_writes_and_parses_times():
    def queries(calls, purchases):
        class Call(serializers.ModelSerializer):
            class Meta:
                model = calls.model
                fields = ("id", "finished_at")
                if not settings.USE_TZ:  # as the manual advises
                    extra_kwargs = {"finished_at": {"default_timezone": get_default_timezone()}}

        yield [dict(call) for call in Call(calls, many=True).data]
        for value in ("2026-01-05T10:00", None, "soon"):
            call = Call(data={"finished_at": value})
            yield call.is_valid(), dict(call.validated_data)

    assert_same(queries)
