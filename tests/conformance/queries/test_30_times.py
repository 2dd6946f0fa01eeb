"""30.3 A time that reads as None is NULL in every query."""

import pickle
from datetime import UTC, datetime, timedelta

import pytest
from django.apps import apps
from django.core.exceptions import FieldError, ValidationError
from django.db.models import (
    Avg,
    BigIntegerField,
    Case,
    Count,
    ExpressionWrapper,
    F,
    FloatField,
    Max,
    Min,
    OuterRef,
    Q,
    Subquery,
    Value,
    When,
    Window,
)
from django.db.models.functions import Cast, Coalesce, Lag, RowNumber

from django_mqlite import enqueue
from django_mqlite.fields import EpochMillisecondsField
from django_mqlite.models import Message
from django_mqlite.timing import EPOCH
from tests.support.operations import dead_letter, overwrite

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.3")]

START, EARLY, BETWEEN, LATE = (datetime(2026, 1, 1, hour, tzinfo=UTC) for hour in range(4))
ANCIENT = datetime(1960, 1, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)
TOOK = F("finished_at") - F("enqueued_at")


@pytest.fixture
def messages(queue):
    made = {"late": dead_letter("jobs"), "early": dead_letter("jobs")}
    made["unset"] = enqueue("jobs", None)
    overwrite(Message.objects.all(), enqueued_at=START)
    overwrite(Message.objects.filter(pk=made["early"].pk), finished_at=EARLY, expires_at=BETWEEN)
    overwrite(Message.objects.filter(pk=made["late"].pk), finished_at=LATE)
    return made


LOOKUPS = [
    ("lt", BETWEEN, {"early"}),
    ("lte", LATE, {"early", "late"}),
    ("gt", ANCIENT, {"early", "late"}),
    ("gt", 0, {"early", "late"}),
    ("gte", BETWEEN, {"late"}),
    ("range", (ANCIENT, BETWEEN), {"early"}),
    ("exact", LATE, {"late"}),
    ("in", [EARLY, BETWEEN], {"early"}),
    ("isnull", False, {"early", "late"}),
    ("isnull", True, {"unset", "none"}),
    ("exact", None, {"unset", "none"}),
    ("exact", 0, {"unset", "none"}),
]


def test_filter_and_exclude_treat_an_unset_time_as_null(messages, names, orders):
    for lookup, value, selected in LOOKUPS:
        own, joined = (Q((f"{to}finished_at__{lookup}", value)) for to in ("", "message__"))

        assert names(Message.objects.filter(own)) == selected - {"none"}, own
        assert names(Message.objects.exclude(own)) == {*messages} - selected, own
        assert names(orders.filter(joined)) == selected, own
        assert names(orders.exclude(joined)) == {*messages, "none"} - selected, own


def test_comparison_with_an_unset_column_is_false(messages, names):
    ended = Message.objects.filter(state="failed").values("finished_at")

    for condition, selected in [
        (Q(finished_at__gt=F("expires_at")), set()),
        (Q(finished_at__lt=F("expires_at")), {"early"}),
        (Q(finished_at=F("kept_until")), set()),
        (Q(enqueued_at__lt=F("finished_at")), {"early", "late"}),
        (Q(finished_at__lt=F("enqueued_at") + 2 * HOUR), {"early"}),
        (
            Q(finished_at__in=ended),
            {"early", "late"},
        ),
    ]:
        assert names(Message.objects.filter(condition)) == selected, condition
        assert names(Message.objects.exclude(condition)) == {*messages} - selected, condition


def test_none_in_a_list_means_what_it_does_for_a_nullable_column(names):
    """Whether exclude() keeps the row depends on the version of Django."""
    unset = Message.objects.filter(state="ready")

    for select in (unset.filter, unset.exclude):
        assert names(select(finished_at__in=[None, EARLY])) == names(select(turn__in=[None, 1]))


def test_comparison_with_none_is_refused():
    with pytest.raises(ValueError, match="Cannot use None"):
        Message.objects.filter(finished_at__gt=None)


def test_aggregates_skip_unset_times(orders):
    aggregates = {
        "first": Min("finished_at"),
        "last": Max("finished_at", filter=Q(finished_at__lt=LATE)),
        "count": Count("finished_at"),
        "before": Count("pk", filter=Q(finished_at__lt=LATE)),
        "never": Min("kept_until", default=START),
        "took": Avg(TOOK),
    }
    expected = {"first": EARLY, "last": EARLY, "count": 2, "before": 1, "never": START}
    expected["took"] = 2 * HOUR

    for rows in (Message.objects.all(), Message.objects.order_by("finished_at")[:5]):
        assert rows.aggregate(**aggregates) == expected
    for name, aggregate in aggregates.items():
        assert Message.objects.aggregate(alone=aggregate)["alone"] == expected[name]
    assert orders.aggregate(first=Min("message__finished_at")) == {"first": EARLY}


def test_expressions_get_null_for_an_unset_time(messages):
    own = Message.objects.filter(pk=OuterRef("pk"))
    rows = Message.objects.order_by("finished_at").values_list(
        Coalesce("finished_at", "enqueued_at"),
        Coalesce(Subquery(own.values("finished_at")), "enqueued_at"),
        Case(When(finished_at__lt=BETWEEN, then=1), When(finished_at=None, then=0), default=2),
        TOOK,
    )

    assert list(rows) == [
        (START, START, 0, None),
        (EARLY, EARLY, 1, HOUR),
        (LATE, LATE, 2, 3 * HOUR),
    ]


def test_annotated_time_is_filtered_as_null(messages, names):
    rows = Message.objects.annotate(at=F("finished_at"), either=Coalesce("kept_until", "at"))

    assert names(rows.filter(at__lt=BETWEEN)) == names(rows.filter(either__lt=BETWEEN)) == {"early"}
    assert names(rows.filter(at=None)) == names(rows.filter(either=None)) == {"unset"}


def test_unset_time_sorts_first_unless_the_order_says_otherwise(messages):
    times = Message.objects.values_list("finished_at", flat=True)

    assert list(times.order_by("finished_at")) == [None, EARLY, LATE]
    assert list(times.order_by("finished_at").distinct().reverse()) == [LATE, EARLY, None]
    assert list(times.order_by(F("finished_at").asc(nulls_last=True))) == [EARLY, LATE, None]
    assert Message.objects.latest("finished_at").finished_at == LATE
    assert list(pickle.loads(pickle.dumps(times.order_by("-finished_at"))).all())[-1] is None


def test_groups_unions_and_windows_are_ordered_by_a_time(messages, orders):
    ended = Message.objects.filter(state="failed")
    times = ended.values_list("finished_at", flat=True).order_by("-finished_at")
    groups = times.annotate(count=Count("pk")).filter(Q(count=1) | Q(finished_at__lt=LATE))
    numbered = ended.annotate(number=Window(RowNumber(), order_by="finished_at"))
    earlier = Window(Lag("placed_at"), order_by="message__finished_at")

    assert list(groups) == [LATE, EARLY]
    assert [m.finished_at for m in ended.union(ended).order_by("-finished_at")] == [LATE, EARLY]
    assert ended.get(finished_at__in=times.distinct()[:1]).finished_at == LATE
    assert numbered.filter(number=1).order_by("finished_at")[0].finished_at == EARLY
    assert {*orders.values_list(earlier, flat=True)} == {None}


@pytest.mark.postgresql_only("SQLite has no DISTINCT ON")
def test_distinct_on_a_time_matches_its_order(messages):
    assert len(Message.objects.order_by("enqueued_at").distinct("enqueued_at")) == 1


AS_NUMBER = {"output_field": BigIntegerField()}
NEWEST = Subquery(Message.objects.order_by("-finished_at").values("finished_at")[:1])

NUMERIC_USES = {
    "sum": lambda rows: rows.filter(finished_at__lt=F("enqueued_at") + 5000).delete(),
    "difference": lambda rows: [*rows.values_list(ExpressionWrapper(TOOK, **AS_NUMBER))],
    "seconds": lambda rows: [*rows.values_list(ExpressionWrapper(TOOK / 1000, FloatField()))],
    "average": lambda rows: rows.aggregate(took=Avg(TOOK, **AS_NUMBER)),
    "cast": lambda rows: [*rows.values_list(Cast("finished_at", **AS_NUMBER))],
    "quotient": lambda rows: rows.filter(priority=F("finished_at") / 1000).count(),
    "default": lambda rows: [*rows.values_list(Coalesce("finished_at", 0, **AS_NUMBER))],
    "comparison": lambda rows: rows.filter(priority__lt=F("finished_at")).count(),
    "subquery": lambda rows: rows.filter(finished_at__gt=NEWEST - 5000).count(),
    "order": lambda rows: [*rows.order_by(F("finished_at") + F("priority"))],
    "update": lambda rows: overwrite(rows, finished_at=F("finished_at") + 5000),
}


@pytest.mark.parametrize("use", NUMERIC_USES)
def test_time_is_refused_as_a_number(messages, use):
    with pytest.raises(FieldError, match="are durations, not numbers"):
        NUMERIC_USES[use](Message.objects.all())


def test_lookup_rounds_its_value_down_as_an_enqueue_does(messages, names):
    finished = EARLY + timedelta(seconds=1.001)  # as a float, it is less than 1,001 ms
    overwrite(Message.objects.filter(finished_at=EARLY), finished_at=finished)
    within = finished + timedelta(microseconds=999)

    for value in (finished, Value(finished), within, Value(within)):
        assert names(Message.objects.filter(finished_at=value)) == {"early"}
        assert names(Message.objects.filter(finished_at__gte=value)) == {"early", "late"}


def test_start_of_1970_selects_no_unset_time(messages):
    assert not Message.objects.filter(Q(finished_at=EPOCH) | Q(finished_at__in=[EPOCH])).exists()


@pytest.mark.parametrize("value", ["", "soon", "2026-02-30", 1.5])
def test_lookup_refuses_a_value_that_is_not_a_time(value):
    with pytest.raises(ValidationError, match="invalid"):
        Message.objects.filter(finished_at__gte=value)


def test_naive_datetime_warns_but_a_date_does_not(messages, names, settings):
    settings.TIME_ZONE = "Atlantic/Cape_Verde"  # one hour behind UTC

    with pytest.warns(RuntimeWarning, match="received a naive datetime"):
        assert names(Message.objects.filter(finished_at="2026-01-01 02:00")) == {"late"}
    for day in ("2026-01-01", START.date()):
        assert names(Message.objects.filter(finished_at=day)) == {"early"}


def test_each_time_of_each_model_counts_what_python_reads(messages):
    for model in apps.get_models():
        for field in model._meta.concrete_fields:
            if isinstance(field, EpochMillisecondsField):
                rows = model._base_manager.all()
                are_set = [row for row in rows if getattr(row, field.name)]

                assert rows.aggregate(count=Count(field.name))["count"] == len(are_set), field
