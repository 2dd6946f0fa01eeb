"""The engine on a real server: values, functions, limits, transactions and commands."""

from contextlib import closing, suppress
from datetime import timedelta
from random import Random
from threading import Event

import pytest
from django.contrib.auth.models import Group, User
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import DataError, IntegrityError, NotSupportedError, connection, transaction
from django.db.models import F, StdDev, Value, Variance, functions

from django_mqlite import MessageTooLarge, enqueue, enqueue_many
from django_mqlite.http.writer import Job, Writer
from django_mqlite.libsql import OutcomeUnknown, TransactionLost
from django_mqlite.libsql.base import MARKER
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import DISCARD
from tests.libsql.relay import DROP_REPLY, DROP_REQUEST
from tests.support.engines import Running, execute
from tests.support.transactions import another_writer_gets_in, connect_driver, lock_tables
from tests.support.waiting import PATIENCE

pytestmark = pytest.mark.django_db


def test_values_come_back_unchanged():
    random = Random(0)
    values = [None, 2**63 - 1, -(2**63), "", "a\0\n\u2028\U0001f418:x%s", b"", bytes(range(256))]
    values += [0.0, -1.5, 5e-324, 1.7976931348623157e308]
    values += [random.random() * 10 ** random.randint(-30, 30) for _ in range(500)]

    assert execute(connection, "SELECT " + ",".join(["%s"] * len(values)), values) == [(*values,)]


@pytest.mark.parametrize("value", [float("inf"), bytes(5_000_001)])
def test_value_that_the_server_cannot_take_is_refused(value):
    with pytest.raises(DataError):
        execute(connection, "SELECT %s", [value])


def test_model_comes_back_unchanged():
    user = User.objects.create(username="ada", is_staff=True)

    assert User.objects.values_list("date_joined", "is_staff").get() == (user.date_joined, True)


@pytest.mark.parametrize(
    "expression",
    [
        *(F("date_joined__date"), F("date_joined__month"), functions.TruncDay("date_joined")),
        *(F("date_joined") + timedelta(1), F("date_joined") - F("last_login"), F("id").bitxor(1)),
        *(functions.MD5("email"), functions.SHA224("email"), functions.SHA256("email")),
        *(functions.LPad("email", 3), functions.Repeat("email", 2), functions.Reverse("email")),
        *(functions.Cot("id"), functions.Random(), StdDev("id"), Variance("id")),
    ],
    ids=str,
)
def test_missing_function_is_refused_and_the_transaction_goes_on(expression):
    with pytest.raises(NotSupportedError, match="not available on libSQL"):
        list(User.objects.annotate(value=expression))

    assert not User.objects.exists()


def test_mathematical_functions_mean_the_same():
    Group.objects.create()
    calls = [functions.Log(2, 8), functions.Mod(7, 4), functions.Ceil(Value(2.5))]
    calls += [functions.Sqrt(9), functions.Power(3, 1), functions.Ln(functions.Exp(3))]

    assert Group.objects.values_list(*calls).get() == pytest.approx([3] * 6)


def test_batch_may_exceed_the_limits_for_a_value_and_a_reply(queue):
    bodies = [bytes([number]) * 2**20 for number in range(14)]

    enqueue_many("jobs", bodies)

    assert [message.data for message in Message.objects.order_by("pk")] == bodies
    assert [message.data for message in Message.objects.claim("jobs", limit=20)] == bodies


def test_message_that_leaves_no_room_for_a_lease_is_refused(queue, settings):
    settings.MQLITE = {"MAX_BODY_BYTES": 5_000_000}  # as for mail

    with pytest.raises(MessageTooLarge):
        enqueue("jobs", bytes(4_999_900))
    with pytest.raises(MessageTooLarge):
        enqueue_many("jobs", [b"", bytes(4_999_900)])

    assert not Message.objects.exists()


def test_bulk_change_starts_with_a_small_batch_and_keeps_its_limit(queue):
    enqueue_many("jobs", range(300))
    progress = []

    select(Message.objects.all(), DISCARD, 250).apply(progress.append)

    assert (progress[0], progress[-1]) == (10, 250)
    assert Message.objects.filter(state="active").count() == 50
    assert DeadLetter.objects.all().retry(discarded=True) == 250
    assert Message.objects.all().delete()[0] == 300


def test_enqueue_takes_two_requests_and_adds_one_to_a_transaction(relay, queue):
    relay.requests.clear()

    enqueue("jobs", 1)
    assert len(relay.requests) == 2
    with transaction.atomic():
        enqueue("jobs", Group.objects.create().pk)
    assert len(relay.requests) == 2 + 3


@pytest.mark.parametrize(("fault", "stored"), [(DROP_REPLY, 1), (DROP_REQUEST, 0)])
def test_row_and_message_share_an_unknown_outcome(relay, queue, fault, stored):
    relay.fail("COMMIT", fault)

    with pytest.raises(OutcomeUnknown), transaction.atomic():
        enqueue("jobs", Group.objects.create().pk)

    assert (Group.objects.count(), Message.objects.count()) == (stored, stored)


@pytest.mark.parametrize("send", [enqueue, enqueue_many])
def test_lost_reply_before_the_commit_stores_one_message(relay, queue, send):
    relay.fail("INSERT INTO mqlite_messages", DROP_REPLY)

    send("jobs", [1])

    assert Message.objects.count() == 1


def test_broker_does_not_repeat_a_group_with_an_unknown_outcome(relay, queue):
    started, submitted = Event(), Event()
    jobs = [Job(lambda: enqueue("jobs", 1), None) for _ in range(2)]
    relay.fail("COMMIT", DROP_REPLY)

    with closing(Writer("default", list)) as writer:
        writer.submit(Job(lambda: started.set() or submitted.wait(PATIENCE), None))
        started.wait(PATIENCE)
        for job in jobs:
            writer.submit(job)
        submitted.set()

    assert [type(job.error) for job in jobs] == [OutcomeUnknown] * 2
    assert Message.objects.count() == 2


def test_no_statement_commits_after_the_server_has_ended_the_transaction(transactional_db, queue):
    with pytest.raises(TransactionLost, match="5 s"), transaction.atomic():
        Group.objects.create(name="first")
        with closing(connect_driver(connection)) as other:
            other.execute("INSERT INTO auth_group (name) VALUES ('other')")
        for _ in range(2):
            with suppress(TransactionLost):
                enqueue("jobs", 1)

    assert [group.name for group in Group.objects.all()] == ["other"]
    assert not Message.objects.exists()


def test_abandoned_waits_for_the_lock_do_not_add_up(relay, queue):
    """The relay, like many proxies, does not tell the server that a client has gone."""
    with closing(connect_driver(connection)) as holder:
        lock_tables(holder)
        waiters = [Running(another_writer_gets_in) for _ in range(30)]
        assert [waiter.end() for waiter in waiters] == [None] * 30

    enqueue("jobs", 1)

    assert Message.objects.count() == 1


def test_foreign_key_fails_the_commit(transactional_db):
    with pytest.raises(IntegrityError), transaction.atomic():
        User.objects.create().groups.add(404)

    assert not User.objects.exists()


@pytest.mark.parametrize("command", ["mqlite backup copy", "mqlite vacuum", "dbshell"])
def test_command_that_needs_a_file_says_so(command):
    with pytest.raises(CommandError, match="needs a file"):
        call_command(*command.split())


def test_doctor_names_the_server(capsys):
    call_command("mqlite", "doctor")

    assert f"database: {connection.settings_dict['NAME']}" in capsys.readouterr().out


def test_tests_refuse_a_database_that_they_have_not_created(transactional_db, request):
    execute(connection, f"DROP TABLE {MARKER}")
    request.addfinalizer(lambda: execute(connection, f"CREATE TABLE {MARKER} (id)"))

    with pytest.raises(ImproperlyConfigured, match="no test run has created"):
        connection.creation.create_test_db(verbosity=0, autoclobber=True)
