"""An item of an atomic loop commits together with the position, or not at all."""

from contextlib import suppress

import pytest
from django.db import IntegrityError, connection, transaction
from django.db.models import F

from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.worker.inline.worker import LONG_LEASE

from . import project
from .project import Reader
from .test_resuming import ALL, drain_in_steps, status

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("32.3")]


def balances():
    return list(Reader.objects.order_by("pk").values_list("credit", flat=True))


def credit(reader):
    reader.credit += 1
    reader.save()
    project.follow_up.enqueue(reader.pk)


def follow_ups():
    calls = Message.objects.filter(subject=project.follow_up.module_path).order_by("pk")
    return [call.data["args"][0] for call in calls]


def each(function, **options):
    return lambda context: context.iterate(Reader.objects, atomic=True, **options).each(function)


@pytest.mark.sample
def test_failed_item_is_rolled_back_and_repeated(enqueue, visits):
    visits.failing += [1, 4, 4, 6]
    enqueue(each(lambda reader: (credit(reader), visits(reader))))

    drain()

    assert (balances(), follow_ups()) == ([1] * 6, ALL)


def test_caught_error_commits_nothing_of_its_item(enqueue, visits):
    def body(context):
        with suppress(OSError):
            each(lambda reader: (credit(reader), visits(reader)))(context)

    visits.failing.append(3)
    enqueue(body)

    drain()

    assert (balances(), follow_ups()) == ([1, 1, 0, 0, 0, 0], [1, 2])


def test_failed_list_is_rolled_back_as_a_whole(enqueue, visits):
    visits.failing.append(6)
    enqueue(each(lambda rows: [(credit(r), visits(r)) for r in rows], size=4), max_attempts=1)

    drain()

    assert balances() == [1, 1, 1, 1, 0, 0]


def swallow_database_error():
    with suppress(IntegrityError):
        Reader.objects.create(pk=1)


@pytest.mark.parametrize("spoil", [swallow_database_error, lambda: transaction.set_rollback(True)])
def test_item_that_cannot_commit_is_not_skipped(enqueue, spoil):
    def function(reader):
        credit(reader)
        if reader.pk == 3 and spoilers:
            spoilers.pop()()

    spoilers = [spoil]
    result = enqueue(each(function))

    drain()

    assert (balances(), status(result), len(result.errors)) == ([1] * 6, "SUCCESSFUL", 1)


def test_error_of_a_commit_hook_does_not_repeat_its_item(enqueue, visits):
    def function(reader):
        credit(reader)
        transaction.on_commit(lambda: visits(reader))

    visits.failing.append(3)
    enqueue(each(function))

    drain()

    assert (balances(), visits) == ([1] * 6, [1, 2, 4, 5, 6])


def test_later_loop_keeps_an_item_whose_commit_hook_has_failed(enqueue, visits):
    def function(reader):
        credit(reader)
        transaction.on_commit(lambda: visits(reader))

    def body(context):
        try:
            each(function)(context)
        finally:
            visits.of(lambda: "a")(context)

    visits.failing.append(3)
    enqueue(body)

    drain()

    assert balances() == [1] * 6


@pytest.mark.parametrize(
    "items",
    [
        Reader.objects.all,
        lambda: Reader.objects.filter(pk__in=Reader.objects.all()),
        lambda: list(Reader.objects.order_by("pk")),
    ],
    ids=["rows", "subquery", "list"],
)
def test_retry_inside_the_attempt_does_not_start_over(enqueue, visits, items):
    def body(context):
        for _ in range(3):
            with suppress(OSError):
                context.iterate(items(), atomic=True).each(lambda r: (credit(r), visits(r)))
                return

    visits.failing.append(4)
    result = enqueue(body)

    drain()

    assert (balances(), status(result)) == ([1] * 6, "SUCCESSFUL")
    assert "would start over" in result.errors[0].traceback


def test_other_rows_may_follow_a_caught_error(enqueue, visits):
    def body(context):
        for ids in ([1, 2], [3, 4]):
            with suppress(OSError):
                context.iterate(Reader.objects.filter(pk__in=ids), atomic=True).each(visits)

    visits.failing.append(1)
    enqueue(body)

    drain(raise_errors=True)

    assert visits == [3, 4]


def test_rows_of_another_campaign_may_follow_a_caught_error(enqueue, visits):
    def body(context):
        for campaign in (1, 2):
            with suppress(OSError):
                context.iterate(Reader.objects.filter(campaign=campaign), atomic=True).each(visits)

    Reader.objects.filter(pk__gt=4).update(campaign=2)
    visits.failing.append(3)
    enqueue(body)

    drain(raise_errors=True)

    assert visits == [1, 2, 5, 6]


def test_commit_hook_belongs_to_its_item(enqueue):
    def body(context):
        def note():
            seen.append(context.message.delivery.progress.loops.current.finished)

        context.iterate(ALL, atomic=True).each(lambda _: transaction.on_commit(note))

    seen = []
    enqueue(body)

    drain_in_steps(2)

    assert seen == [0, 1, 2, 3, 4, 5]  # otherwise, its mail would count as the next item's


def test_row_is_read_in_its_transaction(enqueue):
    def function(reader):
        credit(reader)
        if reader.pk == 1:  # as a request would, after the page has been read
            Reader.objects.filter(pk=2).update(credit=F("credit") + 10)
            Reader.objects.filter(pk=3).update(campaign=2)

    rows = Reader.objects.filter(campaign=1).select_for_update()
    enqueue(lambda context: context.iterate(rows, atomic=True).each(function))

    drain(raise_errors=True)

    assert balances() == [1, 11, 0, 1, 1, 1]


def test_no_transaction_is_open_between_two_items(enqueue):
    def items():
        for number in ALL:
            is_open.append(connection.in_atomic_block)
            yield Reader.objects.get(pk=number)

    is_open = []
    enqueue(lambda context: context.iterate(items(), atomic=True).each(credit))

    drain_in_steps(4)

    assert (balances(), set(is_open)) == ([1] * 6, {False})


def test_attempt_without_its_lease_commits_nothing(enqueue, clock):
    def function(reader):
        credit(reader)
        if reader.pk == 3:
            clock.advance(LONG_LEASE)

    def body(context):
        messages.append(context.message)
        each(function if len(messages) == 1 else lambda reader: None)(context)

    messages = []
    enqueue(body)

    drain()

    assert balances() == [1, 1, 0, 0, 0, 0]


def test_for_loop_is_refused(enqueue, visits):
    enqueue(visits.of(Reader.objects.all, atomic=True))

    with pytest.raises(TypeError, match=r"atomic=True\)\.each\(function\)"):
        drain(raise_errors=True)


@pytest.mark.parametrize("atomic", [False, True])
def test_coroutine_function_is_not_taken_for_done(enqueue, atomic):
    async def function(reader):
        pass

    result = enqueue(lambda context: context.iterate(ALL, atomic=atomic).each(function))

    drain()

    assert (status(result), result.progress["text"]) == ("FAILED", "0 / 6")
