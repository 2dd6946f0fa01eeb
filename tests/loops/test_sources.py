"""The query sets and other iterables that a loop can read."""

from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from itertools import count
from random import Random
from types import SimpleNamespace
from uuid import UUID, uuid4

import pytest
from django.contrib.auth.models import Group, User
from django.core.files.base import ContentFile
from django.db import connection
from django.db.models import Count, F, Q, Window
from django.db.models.functions import RowNumber
from django.test.utils import CaptureQueriesContext
from tqdm import tqdm

from django_mqlite.loops import rows
from django_mqlite.models import Message
from django_mqlite.testing import drain

from . import project
from .project import Moment, Reader, Seat, Token
from .test_resuming import ALL, drain_in_steps

pytestmark = pytest.mark.rule("32.4")

readers = Reader.objects.all


@pytest.fixture(autouse=True)
def short_pages(monkeypatch):
    monkeypatch.setattr(rows, "PAGE_ROWS", 2)


@pytest.fixture(params=[False, True], ids=["plain", "atomic"])
def read(request, enqueue):
    """Return the items of a loop that is interrupted after every third."""

    def read(items, **options):
        seen = []
        enqueue(lambda c: c.iterate(items, atomic=request.param, **options).each(seen.append))
        drain_in_steps(3)
        return seen

    return read


@pytest.mark.parametrize(
    "shape",
    [
        lambda rows: rows,
        lambda rows: rows.order_by("-id", "name"),
        lambda rows: rows.reverse(),
        lambda rows: rows.order_by("-pk").reverse(),
        lambda rows: rows.only("name").distinct(),
        lambda rows: rows.values(),
        lambda rows: rows.values("name"),
        lambda rows: rows.values("campaign", twice=F("pk") * 2),
        lambda rows: rows.values_list(),
        lambda rows: rows.values_list("name", "campaign"),
        lambda rows: rows.values_list("campaign", flat=True),
        lambda rows: rows.values_list("pk", flat=True).distinct(),
        lambda rows: rows.values_list("name", named=True),
        lambda rows: rows.values_list(named=True),
        lambda rows: rows.annotate(n=Count("name")).values("name", "n"),
        lambda rows: rows.none(),
    ],
    ids=count(),
)
def test_rows_are_those_of_the_query_set(read, shape):
    query_set = shape(Reader.objects.order_by("pk"))

    assert repr(read(query_set)) == repr(list(query_set))


def test_default_order_of_the_model_is_ignored(read):
    assert [reader.pk for reader in read(Reader.objects)] == ALL


def new_keys(model):
    chance, start = Random(7), datetime(2030, 1, 1, tzinfo=UTC)
    if model is Token:
        return [UUID(int=chance.getrandbits(128)) for _ in range(8)]
    if model is Moment:
        return [start + timedelta(microseconds=chance.randrange(100_000)) for _ in range(8)]
    return [(row, number) for row in "ba" for number in (10, 9, 1, 2)]


@pytest.mark.parametrize("model", [Token, Moment, Seat])
@pytest.mark.parametrize("size", [None, 2])
def test_any_primary_key_resumes(read, model, size):
    keys = new_keys(model)
    model.objects.bulk_create(model(pk=key) for key in keys)

    seen = read(model.objects.all(), size=size)

    assert [row.pk for item in seen for row in (item if size else [item])] == sorted(keys)


def test_values_resume_by_a_composite_key(read):
    Seat.objects.bulk_create(Seat(pk=key) for key in new_keys(Seat))

    assert read(Seat.objects.values_list("number", flat=True)) == [1, 2, 9, 10] * 2


@pytest.mark.parametrize(
    "leave", [Reader.delete, lambda reader: readers().filter(pk=reader.pk).update(campaign=2)]
)
def test_rows_that_leave_do_not_shift_the_position(enqueue, visits, leave):
    def body(context):
        for reader in context.iterate(readers().filter(campaign=1)):
            visits(reader)
            leave(reader)

    enqueue(body)

    drain_in_steps(3)

    assert visits == ALL


def test_later_pages_see_new_data(enqueue, visits):
    def body(context):
        for reader in context.iterate(readers()):
            visits(reader)
            if reader.pk == 1:
                readers().filter(pk=3).delete()
            if reader.pk == 6:
                Reader.objects.create(pk=7)

    enqueue(body)

    drain()

    assert visits == [1, 2, 4, 5, 6, 7]


@pytest.mark.parametrize("items", [readers, lambda: ALL])
def test_deployment_may_change_the_size(enqueue, items):
    def body(size):
        return lambda context: context.iterate(items(), size=size).each(seen.append)

    seen = []
    enqueue(body(2))
    drain(interrupt_after=1)
    project.body = body(None)
    drain(interrupt_after=1)
    project.body = body(5)
    drain()

    expected = list(readers().order_by("pk")) if items is readers else ALL
    assert seen == [expected[:2], expected[2], expected[3:]]


@pytest.fixture
def joined(enqueue):
    """Three users, each of which a join returns three times."""
    groups = [Group.objects.create(name=name) for name in "abc"]
    for name in "xyz":
        User.objects.create(username=name).groups.set(groups)
    return User.objects.filter(groups__name__in="abc")


def test_instance_that_a_join_repeats_is_visited_once(read, joined):
    assert [user.username for user in read(joined)] == list("xyz")


def test_values_that_a_join_repeats_are_refused(read, joined):
    with pytest.raises(ValueError, match="several rows for one primary key"):
        read(joined.filter(groups__name__in="ab").values("groups__name"), size=1)


def test_related_rows_are_prefetched_for_each_page(enqueue, joined):
    def body(context):
        for user in context.iterate(User.objects.prefetch_related("groups")):
            with CaptureQueriesContext(connection) as queries:
                seen.append((len(user.groups.all()), len(queries)))

    seen = []
    enqueue(body)

    drain(raise_errors=True)

    assert seen == [(3, 0)] * 3


@pytest.mark.parametrize(
    ("items", "options", "text"),
    [
        (lambda: readers().order_by("name"), {}, "is ordered by 'name'"),
        (lambda: readers().order_by("?"), {}, r"is ordered by '\?'"),
        (lambda: readers().order_by(F("name").desc()), {}, "is ordered by"),
        (lambda: readers()[:3], {}, "is sliced"),
        (lambda: readers().filter(pk__in=readers()[:3]), {}, "is sliced"),
        (lambda: readers().filter(Q(pk__in=readers()[:3]) | Q(credit=1)), {}, "is sliced"),
        (lambda: readers().filter(pk__in=readers().filter(pk__in=readers()[:3])), {}, "is sliced"),
        (lambda: readers().order_by().union(readers().order_by()), {}, r"uses union\(\)"),
        (lambda: readers().values("campaign").distinct(), {}, "merges rows"),
        (lambda: readers().values("campaign").annotate(n=Count("pk")), {}, "merges rows"),
        (lambda: readers().distinct("campaign"), {}, "merges rows"),
        (lambda: readers().annotate(n=Window(RowNumber())), {}, "window function"),
        (lambda: readers().iterator(), {}, "pass the query set itself"),
        (lambda: readers().aiterator(), {}, "pass the query set itself"),
        (lambda: Reader.objects.raw("SELECT 1"), {}, "pass the query set itself"),
        (lambda: {"a", "b"}, {}, "pass sorted"),
        (lambda: 5, {}, "another iterable, not int"),
        (readers, {"size": 0}, "size must be between 1 and 10000"),
        (readers, {"size": "5"}, "size must be an int"),
        (readers, {"atomic": "yes"}, "atomic must be True or False"),
        (readers, {"name": 5}, "name must be a str"),
    ],
    ids=count(),
)
def test_items_that_cannot_resume_are_refused(enqueue, visits, items, options, text):
    enqueue(visits.of(items, **options))

    with pytest.raises((TypeError, ValueError), match=text):
        drain(raise_errors=True)

    assert visits == []


def test_file_resumes_by_line(enqueue, visits):
    enqueue(visits.of(lambda: ContentFile("a\nb\nc\n")))

    drain(interrupt_after=2)
    assert Message.objects.get().progress["text"] == "2"
    drain()

    assert visits == ["a\n", "b\n", "c\n"]


async def later(numbers):
    for number in numbers:
        yield number


@pytest.mark.parametrize(
    ("kind", "rest"),
    [
        (list, ALL[2:]),
        (list, [*ALL[2:], 7, 8]),
        (iter, [6]),
        (iter, ALL[2:]),
        (later, ALL[2:]),
        (lambda numbers: (Reader.from_db("default", ["id"], [n]) for n in numbers), ALL[2:]),
        (lambda numbers: [{"id": number} for number in numbers], ALL[2:]),
        (lambda numbers: [{"id": number} for number in numbers], [*ALL[2:], 7, 8, 9]),
        (lambda numbers: (date(2030, 1, number) for number in numbers), ALL[2:]),
        (lambda numbers: map(Decimal, numbers), ALL[2:]),
        (lambda numbers: map(float, numbers), ALL[2:]),
        (enumerate, ALL[2:]),
        (lambda numbers: ((number, None) for number in numbers), ALL[2:]),
        (lambda numbers: [SimpleNamespace(id=number) for number in numbers], ALL[2:]),
    ],
    ids=count(),
)
def test_iterable_without_its_finished_items_is_refused(enqueue, visits, kind, rest):
    async def body(context):
        async for item in context.iterate(kind(numbers)):
            visits(item)

    numbers = ALL
    result = enqueue(body, project.coroutine)
    drain(interrupt_after=2)

    numbers = rest
    drain()

    result.refresh()
    assert (len(visits), result.status) == (2, "FAILED")
    assert "cannot resume after item 2" in result.errors[-1].traceback


@pytest.mark.parametrize("later", [[1, 2, 4], [*ALL, 7]])
def test_unfinished_items_may_change(enqueue, visits, later):
    enqueue(visits.of(lambda: ALL))
    drain(interrupt_after=2)

    project.body = visits.of(lambda: later)
    drain()

    assert visits == later


def test_objects_that_cannot_be_compared_may_become_more(enqueue, visits):
    enqueue(visits.of(lambda: [SimpleNamespace(pk=number) for number in numbers]))
    numbers = ALL
    drain(interrupt_after=2)

    numbers = [*ALL, 7]
    drain()

    assert visits == numbers


def test_times_are_compared_whatever_their_zone_prints(enqueue, visits):
    class Zone(tzinfo):
        def utcoffset(self, moment):
            return timedelta(hours=1)

    enqueue(visits.of(lambda: [datetime(2030, 1, day, tzinfo=Zone()) for day in ALL]))

    drain_in_steps(2)

    assert [moment.day for moment in visits] == ALL


def test_slice_may_exclude_rows(read):
    older = readers().exclude(pk__in=readers().order_by("-pk")[:2])

    assert [reader.pk for reader in read(older)] == ALL[:-2]


def test_progress_bar_around_an_iterator_is_read_once(enqueue, visits):
    enqueue(visits.of(lambda: tqdm(iter(ALL), total=6, disable=True)))

    drain_in_steps(2)

    assert visits == ALL


def test_body_may_change_its_item(enqueue, visits):
    def body(context):
        for row in context.iterate([{"id": number} for number in ALL]):
            visits(row.pop("id"))

    enqueue(body)

    drain_in_steps(2)

    assert visits == ALL


def test_body_may_save_new_instances(enqueue):
    enqueue(lambda c: c.iterate(Token(pk=uuid4()) for _ in ALL).each(Token.save))

    drain_in_steps(2)

    assert Token.objects.count() == 6


def test_ended_loop_keeps_no_key(enqueue, visits):
    Seat.objects.create(row="ann@example.com", number=1)
    enqueue(visits.of(Seat.objects.all))

    drain()

    assert visits == [("ann@example.com", 1)]
    assert "ann@" not in str(Message.objects.get().properties)


def test_search_does_not_match_the_position(enqueue, visits):
    Seat.objects.bulk_create(Seat(row=row, number=1) for row in ("ann@example.com", "b"))
    enqueue(visits.of(Seat.objects.all))
    drain(interrupt_after=1)

    Message.objects.erase("ann@example.com")

    assert "ann@example.com" in str(Message.objects.get().properties)
    assert not Message.objects.containing("ann@example.com")
