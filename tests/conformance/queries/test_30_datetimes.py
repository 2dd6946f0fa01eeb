"""30.3 A query on a time gives what it gives on a DateTimeField with the same values."""

from datetime import date, time, timedelta
from zoneinfo import ZoneInfo

import pytest
from django import forms
from django.conf import settings
from django.contrib import admin
from django.contrib.admin.templatetags.admin_list import date_hierarchy
from django.core import serializers
from django.db import models, transaction
from django.db.models import (
    Avg,
    Case,
    CharField,
    Count,
    DateField,
    DateTimeField,
    DurationField,
    Exists,
    ExpressionWrapper,
    F,
    FilteredRelation,
    Max,
    Min,
    OuterRef,
    Q,
    Subquery,
    Sum,
    Value,
    When,
    Window,
)
from django.db.models.functions import (
    Cast,
    Coalesce,
    Extract,
    ExtractHour,
    Greatest,
    Lag,
    Least,
    Now,
    NullIf,
    RowNumber,
    Trunc,
    TruncDate,
    TruncDay,
    TruncTime,
)
from django.db.models.lookups import GreaterThan

from django_mqlite.models import Message, Queue
from django_mqlite.timing import LAST
from tests.conformance.queries.twins import (  # noqa: F401
    MessagePurchase,
    assert_same,
    at,
    comparable,
    twins,
    utc,
    zone,
)
from tests.support.operations import overwrite

pytestmark = [
    pytest.mark.usefixtures("twins"),
    pytest.mark.rule("30.3"),
    pytest.mark.not_on_libsql("the server lacks Django's functions for dates"),
    pytest.mark.filterwarnings("ignore:DateTimeField .* received a naive datetime"),
]

HOUR = timedelta(hours=1)
END, START = F("finished_at"), F("enqueued_at")
TOKYO = ZoneInfo("Asia/Tokyo")
PARTS = ("year", "iso_year", "quarter", "month", "week", "day", "week_day", "iso_week_day")
PARTS += ("hour", "minute", "second")
KINDS = ("year", "quarter", "month", "week", "day", "hour", "minute", "second")


def selections(rows, *conditions):
    """Yield the ids that filter() and exclude() select for each condition."""
    for condition in conditions:
        yield rows.filter(condition).values_list("pk")
        yield rows.exclude(condition).values_list("pk")


def test_lookups_take_datetimes_dates_and_strings():
    exact = at("2026-01-05 14:00:07.500")
    values = [exact, exact.isoformat(), "2026-01-01", "2026-01-01 00:00:00.001", date(2026, 1, 1)]
    lookups = [(name, value) for name in ("exact", "lt", "lte", "gt", "gte") for value in values]
    lookups += [("in", values), ("in", [None, exact]), ("in", []), ("exact", None)]
    lookups += [("range", ("2026-01-01", exact)), ("range", (date(2026, 1, 2), date(2026, 4, 1)))]
    lookups += [("startswith", "2026-01"), ("contains", ":07.5"), ("isnull", False)]

    def queries(calls, purchases):
        for name, value in lookups:
            yield from selections(calls, Q((f"finished_at__{name}", value)))
            yield from selections(purchases, Q((f"call__finished_at__{name}", value)))

    assert_same(queries)


def test_transforms_use_the_current_time_zone():
    def queries(calls, purchases):
        yield calls.values_list(*(f"finished_at__{part}" for part in (*PARTS, "date", "time")))
        yield calls.values_list(*(f"enqueued_at__{part}" for part in (*PARTS, "date", "time")))
        yield purchases.values_list("call__finished_at__date")
        yield from selections(
            calls,
            Q(finished_at__date="2026-01-01"),
            Q(finished_at__date__range=(date(2025, 1, 1), date(2025, 12, 31))),
            Q(finished_at__date=F("enqueued_at__date")),
            Q(finished_at__year=2026),
            Q(finished_at__year__lt=2026),
            Q(finished_at__iso_year__gte=2026),
            Q(finished_at__hour__in=[0, 5, 9]),
            Q(finished_at__time__gt=time(5)),
        )

    assert_same(queries)


def test_date_functions_truncate_and_extract():
    def queries(calls, purchases):
        yield calls.values_list(*(Trunc("finished_at", kind) for kind in KINDS))
        yield calls.values_list(*(Extract("enqueued_at", part, tzinfo=TOKYO) for part in PARTS))
        yield calls.values_list(TruncDate(END), TruncTime(END), TruncDay(END, tzinfo=TOKYO))
        yield calls.values_list(*(Cast(END, to()) for to in (DateField, DateTimeField, CharField)))
        yield calls.values(day=TruncDay(END)).annotate(count=Count("pk")).order_by("day")
        yield calls.order_by(ExtractHour(END), "pk")
        for kind in ("year", "week", "day"):
            yield calls.dates("finished_at", kind)
            yield calls.datetimes("finished_at", kind, "DESC")
            yield purchases.datetimes("call__finished_at", kind)

    assert_same(queries)


def test_times_calculate_with_durations():
    def queries(calls, purchases):
        yield calls.values_list(END + HOUR, HOUR + END, END - HOUR, END - START)
        yield calls.values_list(ExpressionWrapper((END - START) / 2, DurationField()))
        yield calls.annotate(took=END - START).filter(took__gt=HOUR).order_by("-took")
        yield calls.order_by(END - START)
        yield purchases.values_list(F("call__finished_at") - F("placed_at"))
        yield from selections(
            calls.filter(finished_at__isnull=False),
            Q(finished_at__lt=Now()),
            Q(finished_at__gt=Value(date(2026, 1, 2))),
            Q(finished_at__gt=Now() - HOUR),
            Q(finished_at__gt=START + HOUR),
            Q(finished_at=START + timedelta(milliseconds=1)),
            Q(finished_at__range=(START + HOUR, Now())),
            Q(finished_at__range=(at("2026-01-01"), Now())),
            Q(finished_at__in=[START + timedelta(seconds=2), at("2025-12-31 23:00")]),
            GreaterThan(END, at("2026-01-02")),
        )

    assert_same(queries)


def test_aggregates_and_windows_return_datetimes_and_durations():
    def queries(calls, purchases):
        took = {"sum": Sum(END - START), "average": Avg(END - START), "longest": Max(END - START)}
        late = Q(finished_at__gt=at("2026-01-02"))
        extremes = {"first": Min(END, filter=late), "count": Count(END, distinct=True)}
        yield calls.aggregate(Min("enqueued_at"), Max("enqueued_at"))
        yield calls.aggregate(Min("finished_at"))
        yield calls.filter(pk=6).aggregate(Max("finished_at"))
        yield calls.filter(pk=6).aggregate(last=Max("finished_at", default=at("2020-01-01")))
        yield calls.aggregate(span=Max(END) - Min(START))
        for rows in (calls, calls[:4], calls.distinct(), calls.annotate(count=Count("pk"))):
            yield rows.aggregate(**took, **extremes)
        yield purchases.aggregate(Max("call__finished_at"))
        groups = calls.values("queue").annotate(last=Max(END)).order_by()
        yield groups.filter(last__gt=Now(), last__year=2199)
        times = calls.values("finished_at").annotate(count=Count("pk")).order_by("finished_at")
        yield times.filter(Q(count=2) | late)
        ends = purchases.values("call__finished_at").annotate(count=Count("pk"))
        yield ends.order_by("call__finished_at")
        yield ends.filter(Q(count=2) | Q(call__finished_at__gt=Now())).order_by("count")
        yield calls.values_list(Window(Lag("finished_at"), order_by="enqueued_at"))
        numbered = calls.annotate(number=Window(RowNumber(), order_by="enqueued_at"))
        yield numbered.filter(Q(number=2) | late)
        yield numbered.filter(Q(number=2) | Q(finished_at__gt=START + HOUR) | Q(finished_at=None))

    assert_same(queries)


def test_conditional_expressions_mix_times_with_datetimes():
    fixed, end, placed = at("2026-01-03"), F("call__finished_at"), F("placed_at")

    def queries(calls, purchases):
        for function in (Coalesce, Greatest, Least, NullIf):
            yield calls.values_list(
                function(END, START), function(END, fixed), function(fixed, END)
            )
            yield purchases.values_list(function(end, placed), function(placed, end))
        yield calls.values_list(Case(When(finished_at__lt=fixed, then=END), default=Value(fixed)))
        yield calls.values_list(ExpressionWrapper(Q(finished_at__gt=fixed), models.BooleanField()))
        yield from selections(calls.annotate(end=END), Q(end__gt=fixed), Q(end__lt=fixed))
        yield calls.annotate(last=Coalesce(END, Now())).filter(last__gt="2026-01-02")
        yield from selections(
            purchases,
            *(Q((f"placed_at__{name}", end)) for name in ("exact", "lt", "gte")),
            *(Q((f"call__finished_at__{name}", placed)) for name in ("exact", "lte", "gt")),
        )
        late = FilteredRelation("call", condition=Q(call__finished_at__gt=placed))
        yield purchases.annotate(late=late).values_list("late__finished_at")

    assert_same(queries)


def test_subqueries_pass_times_in_both_directions():
    def queries(calls, purchases):
        end = Subquery(calls.filter(pk=OuterRef("call")).values("finished_at")[:1])
        placed = Subquery(purchases.filter(call=OuterRef("pk")).values("placed_at"))
        last = calls.filter(pk__lt=4).values("queue").annotate(last=Max(END)).order_by()
        yield purchases.values_list(end, Coalesce("placed_at", end), TruncDay(end))
        yield purchases.annotate(end=end).filter(end__gt="2026-01-02").values_list("pk", "end")
        yield purchases.annotate(end=end).aggregate(Max("end"))
        yield calls.values_list(placed - END)
        yield from selections(
            purchases,
            Q(placed_at__lt=end),
            Q(placed_at=end),
            Q(placed_at__gte=Subquery(last.values("last"))),
            Q(placed_at__in=calls.values("finished_at")),
            Q(placed_at__in=calls.values("enqueued_at")),
            Exists(calls.filter(finished_at=OuterRef("placed_at"))),
            Exists(calls.filter(enqueued_at__gt=OuterRef("placed_at") + HOUR)),
        )
        yield from selections(
            calls,
            Q(finished_at__gt=placed),
            Q(finished_at=last.values("last")[:1]),
            Q(finished_at__in=purchases.exclude(placed_at=None).values("placed_at")),
            Q(finished_at__in=calls.filter(pk__lt=3).values("finished_at")),
            Q(finished_at__in=purchases.filter(pk=OuterRef("pk")).values("placed_at")),
            Q(finished_at__in=calls.none().values("finished_at")),
            Exists(purchases.filter(placed_at=OuterRef("finished_at"))),
            Exists(calls.filter(enqueued_at__gt=OuterRef("finished_at"))),
        )
        joined = purchases.filter(pk=OuterRef("pk")).values("call__finished_at")
        yield calls.annotate(end=Subquery(joined)).filter(end__lt=Now()).values_list("end")

    assert_same(queries)


def test_loaded_rows_have_the_same_times():
    def queries(calls, purchases):
        unordered, table = calls.order_by(), calls.model._meta.db_table
        ends, placed = unordered.values_list(END), purchases.order_by().values_list("placed_at")
        yield calls
        yield calls.values("finished_at", end=END)
        yield calls.model.objects.raw(f"SELECT * FROM {table} ORDER BY id")[:]
        yield [purchase.call for purchase in purchases.select_related("call")]
        yield purchases.annotate(end=F("call__finished_at")).values_list("end")
        yield purchases.order_by("call__finished_at", "pk").values_list("pk")
        yield unordered.filter(pk__lt=3).union(unordered.filter(pk=5)).order_by("-finished_at")
        for first, second in [(ends, placed), (placed, ends), (ends, ends)]:
            yield {comparable(value) for (value,) in first.union(second)}
            yield first.intersection(second).count()
        both = unordered.values("enqueued_at").union(unordered.values("finished_at"))
        yield both.order_by("enqueued_at")
        yield both.count()

    assert_same(queries)


def test_update_copies_times_in_both_directions():
    def queries(calls, purchases):
        end = Subquery(calls.filter(pk=OuterRef("call")).values("finished_at"))
        placed = Subquery(purchases.filter(call=OuterRef("pk")).values("placed_at"))
        results = []
        for rows, name, value in [
            (purchases, "placed_at", end),
            (purchases, "placed_at", Coalesce(end + HOUR, "placed_at")),
            (calls, "finished_at", placed),
            (calls, "finished_at", START),
            (calls, "finished_at", END + HOUR),
            (calls, "finished_at", Case(When(pk=1, then=Value(at("2026-06-01"))), default=END)),
            (calls, "finished_at", "2026-06-01"),
            (calls, "finished_at", None),
        ]:
            with transaction.atomic():
                overwrite(rows, **{name: value})
                results.append(list(rows.values_list(name)))
                results.append(rows.filter(**{name: at("2025-12-31 23:00")}).count())
                transaction.set_rollback(True)
        return results

    assert_same(queries)


def test_save_and_bulk_update_store_datetimes_and_expressions(queue):
    fixed = at("2026-02-03 04:05:06.789")
    row = Queue.objects.get()

    row.created_at, row.updated_at = fixed, None
    Queue.objects.bulk_update([row], ["created_at", "updated_at"])
    updated = Queue.objects.get()
    row.updated_at = F("created_at") + HOUR
    row.save(update_fields=["updated_at"])

    assert (updated.created_at, updated.updated_at) == (utc("2026-02-03 04:05:06.789"), None)
    assert row.updated_at == Queue.objects.get().updated_at == updated.created_at + HOUR


def test_repeated_hour_keeps_its_two_times_apart():
    first, second = utc("2026-10-25 00:30"), utc("2026-10-25 01:30")  # 02:30 in Berlin
    overwrite(Message.objects.filter(pk=1), enqueued_at=first, finished_at=second)
    call = Message.objects.filter(pk=1)
    ends = call.values_list("finished_at", flat=True)

    assert call.get().finished_at - call.get().enqueued_at == HOUR
    assert MessagePurchase.objects.select_related("call").get(pk=1).call.finished_at == second
    assert [*ends] == [*ends.union(ends)] == [second]
    assert call.filter(finished_at=second, finished_at__gt=START, finished_at__in=ends).exists()


def test_last_stored_time_is_clamped_in_expressions_as_in_python():
    overwrite(Message.objects.filter(pk=1), finished_at=253_402_300_799_999)

    call = Message.objects.annotate(later=END + HOUR * 2).get(pk=1)

    assert call.finished_at == LAST
    assert call.later.year == LAST.year


@pytest.mark.parametrize(
    "query",
    [
        {},
        {"finished_at__year": "2026"},
        {"finished_at__year": "2026", "finished_at__month": "1"},
        {"finished_at__year": "2026", "finished_at__month": "1", "finished_at__day": "1"},
        {"finished_at__isnull": "True"},
        {"finished_at__gte": "2026-01-01 00:00:00+01:00", "finished_at__lt": "2026-01-06"},
    ],
)
def test_admin_filters_by_date(rf, admin_user, query):
    class CallAdmin(admin.ModelAdmin):
        date_hierarchy = "finished_at"
        list_filter = ("finished_at",)

    def queries(calls, purchases):
        request = rf.get("/", query | {"_facets": "1"})
        request.user = admin_user
        model_admin = CallAdmin(calls.model, admin.AdminSite())
        changes = model_admin.get_changelist_instance(request)
        yield model_admin.check()
        yield changes.result_list
        yield date_hierarchy(changes)
        yield [*changes.filter_specs[0].choices(changes)]

    if not settings.USE_TZ:
        query = {name: value.removesuffix("+01:00") for name, value in query.items()}
    assert_same(queries)


def test_model_form_shows_and_parses_local_times():
    def queries(calls, purchases):
        form_class = forms.modelform_factory(calls.model, fields=["finished_at"])
        yield [str(form_class(instance=call)["finished_at"]) for call in calls]
        for text in ("2026-01-05 15:00:07", "", "soon"):
            form = form_class({"finished_at": text}, instance=calls.get(pk=3))
            yield form.errors.get_json_data(), form.instance
        shown = form_class(instance=calls.get(pk=1))["finished_at"].value()
        yield form_class({"finished_at": f"{shown:%F %T}"}, instance=calls.get(pk=1)).has_changed()

    assert_same(queries)


@pytest.mark.parametrize("kind", ["json", "xml"])
def test_serializers_keep_the_times(kind):
    calls = Message.objects.order_by("pk")
    times = list(calls.values_list("enqueued_at", "finished_at"))
    dump = serializers.serialize(kind, calls)
    overwrite(calls, enqueued_at=1, finished_at=1)

    for loaded in serializers.deserialize(kind, dump):
        loaded.save()

    assert list(calls.values_list("enqueued_at", "finished_at")) == times
