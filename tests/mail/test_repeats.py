"""A retry does not store the mails again that an earlier attempt of its call has stored."""

import logging
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from email.message import MIMEPart
from functools import partial
from unittest.mock import patch

import pytest
from asgiref.sync import sync_to_async
from django.core import mail
from django.core.mail import EmailMessage, EmailMultiAlternatives
from django.db import Error, connection, transaction
from django.tasks.signals import task_finished
from django.test.utils import CaptureQueriesContext

from django_mqlite import Reject, Retry, enqueue, handler, task
from django_mqlite.conf import TENANT_MIDDLEWARE
from django_mqlite.logs import current_message
from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.middleware import TenantMiddleware
from django_mqlite.models import DeadLetter, Dedup, Message, Queue
from django_mqlite.queue.sending import mail_records
from django_mqlite.queue.upkeep.retention import prune_records
from django_mqlite.testing import drain
from django_mqlite.timing import moment, now_ms
from django_mqlite.worker.inline.worker import claim, deliver
from django_mqlite.worker.upkeep.reaper import run_all
from django_mqlite.workflows import workflow
from tests.celery.conftest import app, app_settings  # noqa: F401 - fixtures
from tests.celery.test_tenants import tenant
from tests.support.engines import execute
from tests.support.middleware import middleware
from tests.support.reads import reads
from tests.support.sessions import Caller
from tests.support.transactions import refusing

from .conftest import ANN, BOB, EVE, send, uses_deprecated_api

DAY = timedelta(days=1)
NEWS_QUEUE = f"{MAIL_QUEUE}-news"

script = []
"""The actions of each coming attempt."""


@pytest.fixture(autouse=True)
def _project(use_backend, settings, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers._handlers", {})
    script.clear()
    use_backend("django.core.mail.backends.locmem.EmailBackend")
    queues = {"default": {}, "jobs": {}, "other": {}, NEWS_QUEUE: {}}
    settings.MQLITE = {"QUEUES": queues}
    Queue.objects.sync()


def play(*_):
    for action in script.pop(0):
        action()


def raising(error):
    def action():
        raise error

    return action


def rolled_back(*actions):
    def action():
        with transaction.atomic():
            for inner in actions:
                inner()
            transaction.set_rollback(True)

    return action


def to_each(*recipients):
    mails = [("News", "", None, [recipient]) for recipient in recipients]

    def action():
        assert mail.send_mass_mail(mails) == len(mails)

    return action


ann, bob, eve = (partial(send, recipient) for recipient in (ANN, BOB, EVE))
fail, give_up = raising(ConnectionError()), raising(Reject("Broken"))


@task
def scripted(*_):
    play()


@task(atomic=True)
def scripted_atomically():
    play()


@task
async def scripted_coroutine():
    await sync_to_async(play)()


def sent():
    """Finish all work, and return the recipient of each mail."""
    drain()
    assert script == []
    return sorted(email.to[0] for email in mail.outbox)


def run(*attempts, start=scripted.enqueue):
    script.extend(attempts)
    start()
    return sent()


def records():
    return Dedup.objects.filter(key__startswith="mail").count()


def wait_for_weeks(clock):
    for _ in range(3):
        clock.advance(10 * DAY)
        run_all("default")


@pytest.fixture
def celery_task(app):  # noqa: F811
    @app.task(
        name="scripted", bind=True, shared=False, autoretry_for=[ConnectionError], max_retries=9
    )
    def scripted(self, *_):
        try:
            play()
        except TimeoutError:
            raise self.retry(countdown=(60 * DAY).total_seconds()) from None

    return scripted


@pytest.fixture(params=["task", "coroutine", "handler", "Celery"])
def start(request):
    """Return the function that enqueues a call of each kind."""
    if request.param == "Celery":
        return request.getfixturevalue("celery_task").delay
    if request.param == "handler":
        handler("jobs")(play)
        handler("other")(lambda message: play())
        return partial(enqueue, "jobs", {})
    return (scripted if request.param == "task" else scripted_coroutine).enqueue


# Counting


@pytest.mark.sample
def test_retry_sends_only_the_mails_that_are_left(start):
    attempts = [ann, fail], [fail], [ann, bob, fail], [bob, ann, eve]

    assert run(*attempts, start=start) == [ANN, BOB, EVE]


def test_skipped_mail_is_reported_as_sent_and_logged(caplog):
    caplog.set_level(logging.INFO, "django_mqlite")
    counts = []

    assert run([ann, fail], [lambda: counts.append(ann())]) == [ANN]

    assert counts == [1]
    assert caplog.text.count("1 of 1 mails skipped") == 1


@pytest.mark.parametrize("counts", [(2,), (1, 2), (2, 1), (2, 1, 3, 3)], ids=str)
@pytest.mark.parametrize("at_once", [False, pytest.param(True, marks=pytest.mark.sample)])
def test_identical_mails_are_counted(counts, at_once):
    *failing, last = ([to_each(*[ANN] * n)] if at_once else [ann] * n for n in counts)

    assert run(*([*actions, fail] for actions in failing), last) == [ANN] * max(counts)


def test_list_of_mails_is_counted_across_statements(monkeypatch):
    monkeypatch.setattr(mail_records, "CHUNK_ROWS", 2)

    recipients = run([to_each(ANN, BOB, ANN), fail], [to_each(EVE, ANN, ANN, BOB, ANN)])

    assert recipients == [ANN, ANN, ANN, BOB, EVE]


def test_each_call_sends_its_own_mail(start):
    run([ann, fail], [ann], start=start)

    assert run([fail], [ann], start=start) == [ANN, ANN]


def test_uncounted_retry_skips_the_mail():
    again = raising(Retry(delay=1, counts=False))

    assert run([ann, again], [ann, again], [ann]) == [ANN]


def test_eager_retry_skips_the_mail(settings):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": True}}}
    script.extend([[ann, fail], [ann, bob]])

    assert scripted.enqueue().status == "SUCCESSFUL"
    assert sent() == [ANN, BOB]


def test_call_inside_an_attempt_has_its_own_records():
    def run_inner_call():
        script.insert(0, [ann])
        scripted.enqueue()
        drain("default")

    assert run([ann, fail], [run_inner_call, ann]) == [ANN, ANN]


@pytest.mark.sample
def test_old_attempt_that_still_runs_costs_the_new_one_no_mail(clock):
    def overtake():
        old = copy_context()
        running = Message.objects.get(state="locked")
        Message.objects.release(running.pk, seen=running.lease_fingerprint)
        script.append([ann, lambda: old.run(ann), ann, ann])
        deliver(claim("default", "default", worker="new")[0], {}, "default")

    assert run([ann, overtake]) == [ANN] * 3


def test_receiver_reports_each_failure_of_a_call():
    def report(**_):
        bob()

    task_finished.connect(report)
    try:
        run([give_up])
        script.append([give_up])
        DeadLetter.objects.all().retry()
        assert sent() == [BOB, BOB]
    finally:
        task_finished.disconnect(report)


def test_mail_after_the_handler_is_always_sent(settings):
    class Report:
        def __init__(self, message):
            self.is_task = message.queue == "default"

        def __enter__(self): ...

        def __exit__(self, *_):
            if self.is_task:
                bob()

    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [middleware(around_delivery=Report)]}

    assert run([fail], []) == [BOB, BOB]


# Transactions


@pytest.mark.sample
@pytest.mark.parametrize(
    ("attempts", "count"),
    [
        ([[rolled_back(ann), fail], [ann]], 1),
        ([[ann, fail], [rolled_back(ann), ann]], 1),
        ([[ann, fail], [rolled_back(ann, ann), ann, ann]], 2),
        ([[ann, fail], [rolled_back(ann), fail], [ann]], 1),
    ],
    ids=["first", "repeat", "repeat and new", "repeat of a failed attempt"],
)
def test_rolled_back_mail_does_not_count(attempts, count):
    assert run(*attempts) == [ANN] * count


def test_atomic_task_sends_the_mail_of_its_last_attempt():
    assert run([ann, fail], [ann], start=scripted_atomically.enqueue) == [ANN]


@uses_deprecated_api
@pytest.mark.parametrize("table", ["mqlite_messages", "mqlite_dedup"])
def test_mail_and_record_are_stored_together(table):
    def send_in_vain():
        with refusing("INSERT", table), suppress(Error):
            ann()

    assert run([send_in_vain, fail], [ann]) == [ANN]


@pytest.mark.postgresql_only("needs two open transactions")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("end", "count"), [(Caller.commit, 2), (Caller.roll_back, 1)])
def test_two_threads_of_an_attempt_cannot_use_one_record(end, count):
    def in_two_threads():
        first, second = Caller(), Caller()
        first.inside(partial(copy_context().run, ann))
        second.start(partial(copy_context().run, ann))
        second.wait_for_lock()
        end(first)
        second.end()

    assert run([ann, fail], [in_two_threads]) == [ANN] * count


# Identical mails


class Rendered(EmailMultiAlternatives):
    """A mail with a text that only its rendering has."""

    def message(self, **options):
        mime = super().message(**options)
        mime.add_attachment(self._text)
        return mime


def rendered(text):
    email = Rendered("News", "Hello", to=[ANN])
    email._text = text
    return email


def with_part(text):
    part = MIMEPart()
    part.set_content("Hello")
    part.add_alternative(text)
    return EmailMessage(to=[ANN], attachments=[part])


def with_mail(text):
    inner = EmailMultiAlternatives(body="Hello", alternatives=[(text, "text/html")])
    return EmailMessage(to=[ANN], attachments=[("a.eml", inner, "message/rfc822")])


MAILS = {
    "subject": lambda text: EmailMessage(text, to=[ANN]),
    "text": lambda text: EmailMessage(body=text, to=[ANN]),
    "bcc": lambda text: EmailMessage(to=[ANN], bcc=[f"{text[-1]}@example.com"]),
    "html": lambda text: EmailMultiAlternatives(to=[ANN], alternatives=[(text, "text/html")]),
    "file": lambda text: EmailMessage(to=[ANN], attachments=[("a.bin", text.encode())]),
    "own id": lambda text: EmailMessage(to=[ANN], headers={"Message-ID": f"<1.2.{text[-1]}@a>"}),
    "subclass": rendered,
    "attached part": with_part,
    "attached mail": with_mail,
}


@pytest.mark.parametrize("kind", MAILS)
@pytest.mark.parametrize(("second", "count"), [("Date: 1", 1), ("Date: 2", 2)])
def test_mail_is_sent_again_only_if_its_content_differs(monkeypatch, kind, second, count):
    dates = (f"Thu, 01 Jan 2026 00:00:{second:02} -0000" for second in range(60))
    monkeypatch.setattr("email.utils.formatdate", lambda **_: next(dates))

    assert len(run([MAILS[kind]("Date: 1").send, fail], [MAILS[kind](second).send])) == count


# Retries by hand

RETRIES = {
    "in place": lambda letter: DeadLetter.objects.all().retry(),
    "into": lambda letter: DeadLetter.objects.all().retry(into="other"),
    "edited": lambda letter: DeadLetter.objects.redrive_with(letter.pk, letter.data),
}


@pytest.mark.sample
@pytest.mark.parametrize("way", RETRIES)
def test_retries_by_hand_skip_the_mail_weeks_later(clock, start, way):
    run([ann, give_up], start=start)

    for attempts in ([[give_up]], [[fail], [ann, bob, give_up]], [[ann, bob, eve]]):
        wait_for_weeks(clock)
        RETRIES[way](DeadLetter.objects.get())
        wait_for_weeks(clock)
        script.extend(attempts)
        drain(Message.objects.exclude(state="completed").get().queue)
        drain()

    assert sent() == [ANN, BOB, EVE]
    wait_for_weeks(clock)
    assert records() == 0


@pytest.mark.sample
def test_each_copy_gets_the_records_of_its_own_dead_letter():
    for actions in ([ann], [], [bob]):
        run([*actions, give_up])
    script.extend([[ann], [eve, ann], [bob]])

    DeadLetter.objects.redrive([m.pk for m in DeadLetter.objects.order_by("-pk")], into="other")

    assert sent() == [ANN, ANN, BOB, EVE]


# Celery


@pytest.mark.sample
def test_celery_retry_skips_the_mail_after_a_long_countdown(clock, celery_task):
    script.extend([[ann, raising(TimeoutError())], [ann, bob]])
    celery_task.delay()
    drain(retries=False)

    wait_for_weeks(clock)

    assert sent() == [ANN, BOB]


def test_celery_hook_reports_each_failure_of_a_call(app):  # noqa: F811
    @app.task(name="failing", shared=False, on_failure=lambda *_: bob())
    def failing():
        play()

    run([fail], start=failing.delay)

    assert run([fail], start=DeadLetter.objects.all().retry) == [BOB, BOB]


def test_celery_calls_with_one_id_each_send_their_mail(celery_task):
    start = partial(celery_task.apply_async, task_id="report")
    run([ann, fail], [ann, give_up], start=start)

    assert run([fail], [ann], start=start) == [ANN, ANN]


def test_failed_celery_call_keeps_no_records_of_later_calls_with_its_id(clock, celery_task):
    start = partial(celery_task.apply_async, task_id="report")
    run([fail], [give_up], start=start)
    run([ann, fail], [ann], start=start)

    wait_for_weeks(clock)

    assert records() == 0


def test_erasure_removes_the_celery_id_from_the_records(celery_task):
    run([bob, give_up], start=partial(celery_task.apply_async, [ANN], task_id=f"welcome-{ANN}"))

    Message.objects.all().erase(ANN)

    assert not Dedup.objects.filter(data_sha256__contains=ANN).exists()


def test_tenants_with_one_celery_id_each_send_their_mail(settings, monkeypatch, celery_task):
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [TENANT_MIDDLEWARE]}
    monkeypatch.setattr(
        TenantMiddleware,
        "around_delivery",
        lambda _, message: tenant((message.properties or {}).get("schema", "public")),
    )
    script.extend([[ann, fail], [fail], [ann], [ann]])

    for schema in ("acme", "globex"):
        with tenant(schema):
            celery_task.apply_async(task_id="report")

    assert sent() == [ANN, ANN]


# Workflows


@workflow
def reminders(flow):
    for number in range(2):
        flow.step(f"remind-{number}", play)
        flow.sleep(f"wait-{number}", DAY)


@workflow
def rounds(flow, left):
    eve()  # each delivery replays this
    flow.step("remind", play)
    flow.sleep("wait", DAY)
    return flow.restart(left - 1) if left else None


def finish_run(clock):
    for _ in range(3):
        drain()
        clock.advance(DAY)
    return sent()


@pytest.mark.sample
def test_each_step_sends_its_mail_once(clock):
    script.extend([[ann, fail], [ann], [fail], [ann, fail], [ann]])
    reminders.enqueue()

    assert finish_run(clock) == [ANN, ANN]


def test_each_round_of_a_workflow_sends_its_mail_once(clock):
    script.extend([[ann], [ann, fail], [ann]])
    rounds.enqueue(1)

    assert finish_run(clock) == [ANN, ANN, EVE, EVE]


# Loops


@task(takes_context=True)
def looping(context, loops=1):
    """Send the same mail for each item, and around the loops. The script has size and error."""
    size, bad_item = script.pop(0)

    def work(items):
        for item in items:
            ann()
            if item == bad_item:
                fail()

    ann()
    for loop in range(loops):
        for items in context.iterate(range(10 * loop, 10 * loop + 10), size=size):
            work(items)
    ann()


@pytest.mark.sample
def test_finished_items_do_not_suppress_the_mail_of_later_ones():
    script.extend([(1, None)] * 3)
    looping.enqueue()

    drain("default", interrupt_after=4)
    drain("default", interrupt_after=4)

    assert sent() == [ANN] * 12


@pytest.mark.sample
@pytest.mark.parametrize("sizes", [(1, 1, 1), (5, 1, 2), (1, 5, 3), (3, 10, 1)], ids=str)
def test_unfinished_items_do_not_repeat_their_mail(sizes):
    assert run(*zip(sizes, (3, 7, None), strict=True), start=looping.enqueue) == [ANN] * 12


def test_record_moves_to_the_item_that_has_repeated_its_mail():
    assert run((10, 7), (1, 7), (1, None), start=looping.enqueue) == [ANN] * 12


def test_each_loop_counts_its_own_mails():
    assert run((1, 4), (1, 12), (1, None), start=partial(looping.enqueue, loops=2)) == [ANN] * 22


# Storage and cost


@pytest.mark.sample
def test_sweep_keeps_and_deletes_records_in_batches(clock):
    run([to_each(ANN, BOB, EVE), give_up])
    run([to_each(ANN, BOB, EVE, ANN)])
    clock.advance(DAY)

    for left in (5, 3, 1, 0):
        prune_records("default", limit=2)
        assert Dedup.objects.filter(expires_at__lte=moment(now_ms())).count() == left
    assert records() == 3

    DeadLetter.objects.all().delete()
    wait_for_weeks(clock)
    assert records() == 0


@pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL")
@pytest.mark.django_db(transaction=True)
def test_statements_read_few_of_many_records(clock):
    run([ann, give_up])
    execute(connection, "ANALYZE mqlite_dedup, mqlite_messages")
    execute(
        connection,
        """INSERT INTO mqlite_dedup
           SELECT queue, 'mail:' || message || ':' || md5(n::text), '', message, expires_at + n
             FROM mqlite_dedup, generate_series(1, 5000) AS n""",
    )
    script.append([ann, bob])
    clock.advance(DAY)

    with reads() as statements:
        prune_records("default", limit=10)
        DeadLetter.objects.all().retry(into="other")
        assert sent() == [ANN, BOB]

    assert {read.sql for read in statements if read.rows > 300} == set()


def test_retry_adds_no_record_for_a_skipped_mail():
    run([ann, fail], [ann, fail], [ann])

    (record,) = Dedup.objects.values_list()
    assert "example.com" not in str(record)


def test_mail_from_outside_an_attempt_has_no_record():
    with CaptureQueriesContext(connection) as queries:
        ann()

    assert queries
    assert [query for query in queries if "mqlite_dedup" in query["sql"]] == []


def test_call_in_another_database_has_no_records():
    """Its id may be that of another call in the mail's database."""

    def send_from_elsewhere():
        with patch.object(current_message.get().reference()._state, "db", "elsewhere"):
            ann()

    run([send_from_elsewhere])

    assert records() == 0


def to_news_queue():
    email = EmailMessage(to=[ANN])
    email.mqlite_queue = NEWS_QUEUE
    email.send()


@pytest.mark.sample
def test_mail_of_an_attempt_follows_its_queue_and_the_middleware(settings):
    settings.MQLITE = {
        "QUEUES": {MAIL_QUEUE: {"ordering_mode": "strict_fifo"}},
        "MIDDLEWARE": [middleware(on_enqueue=lambda message: {"shop": "acme"})],
    }
    Queue.objects.sync()
    script.extend([[ann, to_each(BOB, EVE), fail], [to_each(BOB, EVE)]])
    scripted.enqueue()

    drain("default")

    stored = Message.objects.filter(queue=MAIL_QUEUE).values_list("priority", "properties")
    assert list(stored) == [(0, {"shop": "acme"})] * 3


def test_mail_in_another_queue_is_skipped():
    assert run([to_news_queue, fail], [to_news_queue]) == [ANN]


@pytest.mark.sample
def test_mail_is_stored_without_the_default_mail_queue():
    execute(connection, "DELETE FROM mqlite_queues WHERE name = %s", [MAIL_QUEUE])
    script.extend([[to_news_queue, fail], [to_news_queue]])
    scripted.enqueue()

    drain("default")

    assert Message.objects.filter(queue=NEWS_QUEUE).count() == 2
