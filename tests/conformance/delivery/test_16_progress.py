"""16 A handler records how much of its work is done."""

import math
from decimal import Decimal
from fractions import Fraction
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync
from django.db import IntegrityError, connection, transaction
from django.tasks import task
from django.test.utils import CaptureQueriesContext
from django.utils.translation import gettext_lazy

from django_mqlite import LockLost, handler, handlers
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.worker.running.lease_renewal import LeaseRenewer
from tests.support.engines import execute
from tests.support.operations import claim_one, enqueue_and_claim, reap, row_of
from tests.support.transactions import refusing

pytestmark = pytest.mark.django_db


def progress_of(message):
    return row_of(message)["progress"]


@pytest.fixture
def message(queue):
    return enqueue_and_claim("jobs")


@pytest.mark.rule("16.1")
def test_progress_is_stored_and_readable_by_others(clock, message):
    message.set_progress(0.4, "page 12 of 30")

    now = round(clock.now.timestamp() * 1_000)
    expected = {"fraction": 0.4, "text": "page 12 of 30", "updated_at": now}
    assert Message.objects.get(pk=message.pk).progress == expected
    assert message.progress == expected


@pytest.mark.rule("16.1")
@pytest.mark.parametrize("fraction", [0, 0.5, 1])
def test_fraction_from_0_to_1_is_accepted(message, fraction):
    message.set_progress(fraction)

    assert progress_of(message)["fraction"] == fraction


class Unusable:
    def __float__(self):
        raise RuntimeError

    __str__ = __float__


class Scalar:
    """A number like numpy's float32, which is not a subclass of float."""

    def __float__(self):
        return 0.25


@pytest.mark.rule("16.1")
def test_any_fraction_is_converted(clock, message):
    cases = [
        *((number, 1) for number in (1.0000000000000002, 7, math.inf, 10**400, True)),
        *((number, 0) for number in (-0.1, -math.inf, -(10**400), False)),
        *((number, 0.25) for number in (Decimal("0.25"), Fraction(1, 4), Scalar(), "0.25")),
        *((other, 0.5) for other in (math.nan, Decimal("sNaN"), "half", None, 1j, Unusable())),
    ]
    for fraction, stored in cases:
        message.set_progress(0.5)
        clock.advance(1)

        message.set_progress(fraction)

        assert progress_of(message)["fraction"] == stored


@pytest.mark.rule("16.1")
def test_any_progress_text_is_converted(message):
    cases = [
        (None, ""),
        (17, "17"),
        (gettext_lazy("row"), "row"),
        ("a\0b", r"a\0b"),
        ("\ud800", r"\ud800"),
        ("🐘" * 2_000, "🐘" * 1_024),
        ("\0" * 2_000, r"\0" * 512),
        (Unusable(), ""),
    ]
    for text, stored in cases:
        message.set_progress(1, text)

        assert progress_of(message)["text"] == stored


@pytest.mark.rule("16.2")
@pytest.mark.parametrize(
    "end",
    [
        lambda message, clock: message.complete(),
        lambda message, clock: message.abandon(delay=0),
        lambda message, clock: Message.objects.discard(message.pk),
        lambda message, clock: clock.advance(3_600),
    ],
    ids=["completed", "abandoned", "discarded", "expired"],
)
def test_ended_lease_cannot_set_the_progress(clock, make_queue, end):
    make_queue("jobs", retain_completed=3_600)
    message = enqueue_and_claim("jobs")
    end(message, clock)
    before = row_of(message)

    with pytest.raises(LockLost, match="set the progress of"):
        message.set_progress(0.5)

    assert row_of(message) == before


@pytest.mark.rule("16.2")
def test_message_that_was_only_read_has_no_progress_to_set(message):
    with pytest.raises(LockLost):
        Message.objects.get(pk=message.pk).set_progress(0.5)


def count_statements(message, fraction):
    with CaptureQueriesContext(connection) as captured:
        message.set_progress(fraction)
    return len(captured)


@pytest.mark.rule("16.3")
def test_progress_is_written_at_most_once_a_second(clock, message):
    message.set_progress(0.1)
    clock.advance(0.999)

    assert count_statements(message, 0.2) == 0
    assert progress_of(message)["fraction"] == 0.1
    clock.advance(0.001)
    message.set_progress(0.3)

    assert progress_of(message)["fraction"] == 0.3


@pytest.mark.rule("16.3")
def test_end_of_the_work_is_written_at_once(clock, message):
    message.set_progress(0.1)

    message.set_progress(1, "done")

    assert progress_of(message)["text"] == "done"


@pytest.mark.rule("16.3")
def test_only_the_first_fraction_over_1_is_written_at_once(clock, message):
    message.set_progress(0.1)

    assert count_statements(message, 1.1) > 0
    assert count_statements(message, 1.2) == 0


@pytest.mark.rule("16.3")
def test_worker_writes_the_newest_progress_within_a_second(clock, message):
    renewer = LeaseRenewer("default", SimpleNamespace(running=[message]))
    renewer.poll()
    for page in (1, 2, 3):
        message.set_progress(page / 10)
    renewer.poll()
    assert progress_of(message)["fraction"] == 0.1

    clock.advance(1)
    renewer.poll()
    written = progress_of(message)
    clock.advance(1)
    renewer.poll()

    assert written["fraction"] == 0.3
    assert progress_of(message) == written


@pytest.mark.rule("16.3")
@pytest.mark.parametrize("settle", [Message.complete, Message.abandon, Message.defer])
def test_settle_writes_the_newest_progress(clock, make_queue, settle):
    make_queue("jobs", retain_completed=60)
    message = enqueue_and_claim("jobs")
    message.set_progress(0.1)
    message.set_progress(0.2, "the last words")

    settle(message)

    assert progress_of(message)["text"] == "the last words"


@pytest.mark.rule("16.4")
def test_progress_is_kept_until_the_message_is_redriven(clock, make_queue):
    make_queue("jobs", max_attempts=2)
    message = enqueue_and_claim("jobs")
    message.set_progress(0.5)
    clock.advance(60)
    reap()
    again = claim_one("jobs")
    assert progress_of(again)["fraction"] == 0.5

    again.abandon()
    assert progress_of(message)["fraction"] == 0.5
    DeadLetter.objects.redrive([message.pk])

    assert progress_of(message) is None


seen = []
"""The progress of each finished delivery."""


def work_in_steps(message):
    message.set_progress(0.5, "half")
    seen.append(progress_of(message)["text"])


async def work_in_steps_async(message):
    await message.aset_progress(0.5, "half")
    seen.append((await Message.objects.aget(pk=message.pk)).progress["text"])


@task(takes_context=True)
def work_task(context):
    context.set_progress(0.5, "half")
    seen.append(context.task_result.id)
    assert not context.should_stop


@task(takes_context=True)
async def work_task_async(context):
    await context.aset_progress(0.5, "half")
    seen.append(context.task_result.id)


@pytest.fixture
def default_queue(make_queue, monkeypatch):
    monkeypatch.setattr(handlers, "_handlers", {})
    seen.clear()
    return make_queue("default", retain_completed=60)


@pytest.mark.rule("16.5")
@pytest.mark.parametrize(
    ("function", "atomic"),
    [(work_in_steps, False), (work_in_steps, True), (work_in_steps_async, False)],
    ids=["plain", "atomic", "async"],
)
def test_handler_of_every_flavour_sets_its_progress(clock, default_queue, function, atomic):
    handler("default", atomic=atomic)(function)
    message = Message.objects.enqueue("default", None)

    drain("default")

    assert seen == ["half"]
    assert progress_of(message)["fraction"] == 0.5


@pytest.mark.rule("16.5")
@pytest.mark.parametrize("function", [work_task, work_task_async], ids=["task", "async task"])
def test_task_sets_its_progress_and_the_result_has_it(clock, default_queue, function):
    result = function.enqueue()
    assert result.progress is None

    drain("default")

    result.refresh()
    assert seen == [result.id]
    assert result.progress["text"] == "half"
    assert function.get_result(result.id).progress == result.progress
    async_to_sync(result.arefresh)()
    assert result.progress["fraction"] == 0.5


@task(takes_context=True)
def count_rows(context):
    seen.append("ran")
    done = 0
    for _ in range(9):
        done += 1 / 9
        context.set_progress(done)


@pytest.mark.rule("16.6")
def test_rounding_error_does_not_repeat_a_finished_task(clock, default_queue):
    result = count_rows.enqueue()

    drain("default")

    result.refresh()
    assert (seen, result.status, result.progress["fraction"]) == (["ran"], "SUCCESSFUL", 1)


@pytest.mark.rule("16.6")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("atomic", [False, True])
def test_refused_progress_does_not_fail_the_delivery(clock, default_queue, atomic, caplog):
    handler("default", atomic=atomic)(lambda message: seen.append(message.set_progress(0.5)))
    message = Message.objects.enqueue("default", None)

    with refusing("UPDATE OF progress", "mqlite_messages"):
        drain("default")

    assert (len(seen), row_of(message)["state"], progress_of(message)) == (1, "completed", None)
    assert f"the progress of message {message} was not stored" in caplog.text


@pytest.mark.rule("16.6")
@pytest.mark.django_db(transaction=True)
@pytest.mark.sqlite_only("on PostgreSQL, progress is not part of the transaction")
@pytest.mark.not_on_libsql("has no PRAGMA max_page_count")
def test_full_disk_is_raised_only_if_the_transaction_is_lost(clock, make_queue):
    make_queue("jobs", retain_completed=60)
    message, text = enqueue_and_claim("jobs"), "🐘" * 1_000
    ((usual,),) = execute(connection, "PRAGMA max_page_count")
    execute(connection, "VACUUM")
    execute(connection, "PRAGMA max_page_count = 1")
    try:
        message.set_progress(1, text)
        assert progress_of(message) is None
    finally:
        execute(connection, f"PRAGMA max_page_count = {usual}")

    with (
        refusing("UPDATE OF progress", "mqlite_messages", how="ROLLBACK"),
        pytest.raises(IntegrityError),
        transaction.atomic(),
    ):
        message.set_progress(1, text)
    message.complete()

    assert progress_of(message)["text"] == text


@pytest.mark.rule("16.6")
def test_coroutine_in_a_worker_may_call_the_synchronous_method(clock, message):
    message.delivery.start(None)

    async def report():
        message.set_progress(1, "done")

    async_to_sync(report)()
    LeaseRenewer("default", SimpleNamespace(running=[message])).poll()

    assert progress_of(message)["text"] == "done"


@task(takes_context=True)
async def report_synchronously(context):
    seen.append("ran")
    context.set_progress(1)


@pytest.mark.rule("16.6")
def test_async_task_under_drain_may_call_the_synchronous_method(clock, default_queue):
    result = report_synchronously.enqueue()

    drain("default")

    result.refresh()
    assert (seen, result.status, result.progress["fraction"]) == (["ran"], "SUCCESSFUL", 1)
