"""Group commit: the writes of several requests in one transaction."""

import asyncio
import threading
from concurrent.futures import Future
from functools import partial

import pytest
from django.db import OperationalError, connection, connections, transaction

from django_mqlite import (
    CostRefused,
    DuplicateConflict,
    GroupRequired,
    QueueNotFound,
    TransactionRefused,
)
from django_mqlite.http import wire
from django_mqlite.http.asgi import MqliteBroker
from django_mqlite.http.authentication import ROOT, Keyring
from django_mqlite.http.broker import Broker
from django_mqlite.http.rpcs import RPCS
from django_mqlite.http.rpcs.send import SendRequest
from django_mqlite.http.writer import Job, Writer
from django_mqlite.models import Message, Queue
from django_mqlite.store import for_connection
from django_mqlite.transactions import group_commit, write_transaction
from tests.support.waiting import PATIENCE

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("19.5")]


class Group:
    """A writer whose first commit is held up, so that jobs gather behind it."""

    def __init__(self):
        self._started, self._held = threading.Event(), threading.Event()
        self.commits = []
        self._writer = Writer("default", self._deliver)
        self._jobs = []
        self._submit(self._hold)
        assert self._started.wait(PATIENCE)

    def _hold(self):
        self._started.set()
        assert self._held.wait(PATIENCE)

    def add(self, call):
        self._submit(call)

    def _submit(self, call):
        job = Job(call, Future())
        self._jobs.append(job)
        self._writer.submit(job)
        return job

    def _deliver(self, jobs):
        self.commits.append(len(jobs))

    def run(self):
        """Run what was added; return the results and errors."""
        self._held.set()
        self._writer.close()
        return [job.error or job.result for job in self._jobs[1:]]


@pytest.fixture
def group(queue, monkeypatch):
    monkeypatch.setattr("django_mqlite.http.writer.MAX_GROUP_SECONDS", 60)  # on a slow machine, too
    return Group()


def enqueue(data, queue="jobs"):
    return Message.objects.enqueue(queue, data).pk


def stored():
    return [message.data for message in Message.objects.order_by("pk")]


def test_jobs_that_gather_share_a_commit(group):
    for number in range(5):
        group.add(partial(enqueue, number))

    ids = group.run()

    assert ids == sorted(ids)
    assert stored() == [0, 1, 2, 3, 4]
    assert group.commits == [1, 5]


def test_failing_job_undoes_only_itself(group):
    def failing_operation():
        with write_transaction("default"):
            enqueue("undone")
            raise ValueError("wrong")

    group.add(partial(enqueue, 1))
    group.add(failing_operation)
    group.add(partial(enqueue, 2, queue="no-such"))
    group.add(partial(enqueue, 3))

    results = group.run()

    assert isinstance(results[1], ValueError)
    assert isinstance(results[2], QueueNotFound)
    assert stored() == [1, 3]


def test_claim_can_follow_one_whose_rights_were_checked_in_its_group(group):
    def checked_claim():
        with group_commit("default"):
            return Message.objects.claim("jobs")

    for claim in (checked_claim, checked_claim, partial(Message.objects.claim, "jobs")):
        group.add(claim)

    assert group.run() == [[], [], []]


def test_claims_of_a_group_are_leases_of_different_messages(group):
    for number in range(3):
        enqueue(number)
    for _ in range(4):
        group.add(partial(Message.objects.claim, "jobs"))

    results = group.run()

    assert [[message.data for message in messages] for messages in results] == [[0], [1], [2], []]
    assert Message.objects.filter(state="locked").count() == 3


def test_claim_in_a_transaction_of_the_project_is_still_refused(queue):
    with transaction.atomic(), pytest.raises(TransactionRefused):
        Message.objects.claim("jobs")


def test_job_that_ruins_the_transaction_is_repeated_alone(group):
    def ruin():
        with connections["default"].cursor() as cursor:
            cursor.execute("ROLLBACK")
        raise RuntimeError("ruined")

    group.add(partial(enqueue, 1))
    group.add(ruin)
    group.add(partial(enqueue, 2))

    results = group.run()

    assert isinstance(results[1], Exception)
    assert stored() == [1, 2]


@pytest.mark.postgresql_only("only a server can commit without an answer")
def test_group_is_not_repeated_if_the_answer_to_its_commit_is_lost(group):
    def lose_answer():
        driver = connections["default"].connection

        def commit():
            type(driver).commit(driver)
            driver.pgconn.finish()
            raise driver.OperationalError("the connection was silent")

        driver.commit = commit

    group.add(partial(enqueue, 1))
    group.add(partial(enqueue, 2))
    group.add(lose_answer)

    results = group.run()

    assert stored() == [1, 2]
    assert [type(result) for result in results] == [OperationalError] * 3


@pytest.mark.postgresql_only("only a server can end a connection")
def test_group_is_repeated_if_its_connection_ends_before_the_commit(group):
    def end_shared_connection():
        if connections["default"].in_atomic_block:
            connections["default"].cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")

    group.add(partial(enqueue, 1))
    group.add(end_shared_connection)

    number, _ = group.run()

    assert list(Message.objects.values_list("pk", flat=True)) == [number]


def test_canceled_job_is_not_run(group):
    job = group._submit(partial(enqueue, 1))
    job.canceled = True
    group.add(partial(enqueue, 2))

    group.run()

    assert stored() == [2]


def test_closing_runs_what_was_submitted(group):
    for number in range(300):
        group.add(partial(enqueue, number))

    group.run()

    assert len(stored()) == 300
    assert not connection.in_atomic_block


def send_all(requests):
    """Answer Sends that wait for the writer at the same time; return the numbers and errors."""

    async def send():
        app = MqliteBroker(broker=Broker.configured(keyring=Keyring(using="default", is_open=True)))
        held = threading.Event()
        context = app.broker.context(ROOT, lambda name: None)
        calls = [
            app._started().run(RPCS["/mqlite.v1.QueueService/Send"], r, context) for r in requests
        ]
        first = asyncio.ensure_future(app._started().write(held.wait))
        answers = asyncio.gather(*calls, return_exceptions=True)
        asyncio.get_running_loop().call_soon(held.set)
        try:
            await first
            return await answers
        finally:
            app.close()

    return [getattr(answer, "seq_numbers", answer) for answer in asyncio.run(send())]


def request(body, queue="jobs", **fields):
    return SendRequest(queue=queue, messages=[wire.Message(body=body, **fields)])


def test_concurrent_sends_share_a_statement(queue, monkeypatch):
    store, sizes = type(for_connection(connection).enqueue), []
    enqueue_many = store.enqueue_many

    def counted(self, messages, **options):
        sizes.append(len(messages))
        return enqueue_many(self, messages, **options)

    monkeypatch.setattr(store, "enqueue_many", counted)

    answers = send_all([request(body) for body in (b"a", b"b", b"c")])

    assert [Message.objects.get(pk=number).data for (number,) in answers] == [b"a", b"b", b"c"]
    assert sizes == [3]


def test_refused_cost_among_other_sends_fails_alone(make_queue):
    make_queue("jobs", cost_rate="5/s")

    answers = send_all([request(b"a"), request(b"b", cost=6), request(b"c")])

    assert [type(answer) for answer in answers] == [list, CostRefused, list]
    assert stored() == [b"a", b"c"]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"group_id": ""}, GroupRequired),
        ({"subject": "\0"}, ValueError),
        ({"message_id": "first"}, DuplicateConflict),
        ({"queue": "no-such"}, QueueNotFound),
    ],
)
def test_invalid_send_among_others_fails_alone(fields, error):
    Queue.objects.create_queue("jobs", ordering_mode="group_fifo", dedup_window=60)
    valid = partial(request, group_id="group")

    answers = send_all([valid(b"a", message_id="first"), valid(b"b", **fields), valid(b"c")])

    assert [type(answer) for answer in answers] == [list, error, list]
    assert stored() == [b"a", b"c"]
