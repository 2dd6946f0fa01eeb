"""A batch does little for each call while other writers wait for its transaction."""

import pytest
from django.db import connection, transaction
from django.db.models.signals import post_init
from django.tasks import signals, task
from django.test.utils import CaptureQueriesContext

from django_mqlite import Draft
from django_mqlite.models import Message
from django_mqlite.task_backend import enqueue_tasks
from django_mqlite.workflows import Call, batch, workflow

pytestmark = pytest.mark.django_db(transaction=True)

COUNT = 30


@task
def member(number):
    return number


def calls(**options):
    return [Call(member.using(**options), number) for number in range(COUNT)]


@workflow
def gathers(flow):
    flow.gather("all", calls())


@task(takes_context=True)
def adds(context):
    context.batch.add(calls())


@pytest.mark.parametrize(
    "enqueue",
    [
        pytest.param(lambda: batch(calls()), id="batch"),
        pytest.param(transaction.atomic(lambda: batch(calls())), id="atomic"),
        pytest.param(lambda: enqueue_tasks(calls()), id="enqueue_tasks"),
        pytest.param(lambda: gathers.enqueue().wait(), id="gather"),
        pytest.param(lambda: batch([Call(adds)]).wait(), id="add"),
    ],
)
def test_calls_are_announced_without_instances_in_the_transaction(enqueue):
    built, announced = [], []

    def on_init(instance, **_):
        if connection.in_atomic_block and vars(instance).get("state") == "active":
            built.append(instance.subject)

    def on_enqueued(task_result, **_):
        announced.extend(task_result.args)

    post_init.connect(on_init, sender=Message)
    signals.task_enqueued.connect(on_enqueued)
    try:
        enqueue()
    finally:
        post_init.disconnect(on_init, sender=Message)
        signals.task_enqueued.disconnect(on_enqueued)

    assert member.module_path not in built
    assert announced == list(range(COUNT))


@pytest.mark.sqlite_only("other writers do not wait on PostgreSQL")
def test_deduplication_window_needs_no_statement_per_call(make_queue):
    make_queue("window", dedup_window=60)

    with CaptureQueriesContext(connection) as queries:
        result = batch(calls(queue_name="window"))

    assert result.batch.pending == COUNT
    assert len(queries) < COUNT


def test_keys_stored_together_last_for_the_window(make_queue, clock):
    make_queue("window", dedup_window=60)

    def enqueue():
        items = ["a", Draft("b", message_id="b")]
        return [message.pk for message in Message.objects.enqueue_many("window", items)]

    first = enqueue()
    clock.advance(59)
    assert enqueue() == first
    clock.advance(1)
    second = enqueue()

    assert min(second) > max(first)
    assert enqueue() == second
