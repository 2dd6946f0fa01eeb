"""An option of a call overrides the task's, which overrides the queue's, even if it is smaller."""

from datetime import timedelta
from itertools import permutations

import pytest
from django.tasks import task

from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.queue.delivery import settle
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.upkeep import sweeps
from django_mqlite.task_backend import Call, Draft, enqueue_tasks, task_options
from django_mqlite.timing import now_ms
from django_mqlite.worker.claiming.poison_messages import crashed
from django_mqlite.worker.running.timeouts import timed_out
from tests.support.attempts import run_as_pool, run_attempt
from tests.support.operations import activate, claim_as_worker, overwrite, reap

from .calls import seen

ORDERS = [
    *(
        (of_call, of_task, of_queue, of_call)
        for of_call, of_task, of_queue in permutations((1, 2, 3))
    ),
    (1, None, 2, 1),
    (3, None, 2, 3),
    (None, 1, 2, 1),
    (None, 3, 2, 3),
    (None, None, 2, 2),
]

DECORATORS = ["task_options", "task"]

pytestmark = pytest.mark.parametrize(("of_call", "of_task", "of_queue", "expected"), ORDERS)


@pytest.fixture
def declare(monkeypatch, clock, make_queue, of_call, of_task, of_queue):
    """Create the queue and a failing task, and return the call, each with its own value."""

    def declare(option, queue_option=None, *, is_async=False, decorator="task_options"):
        def fail(context):
            seen.append((context.is_last_attempt, context.message.delivery.timer.timeout_ms))
            raise ValueError

        async def fail_async(context):
            seen.append((None, context.message.delivery.timer.timeout_ms))

        function = fail_async if is_async else fail
        function.__qualname__ = "declared"
        if decorator == "task_options":
            declared = task(takes_context=True)(task_options(**{option: of_task})(function))
        else:
            declared = task(takes_context=True, **{option: of_task})(function)
        monkeypatch.setitem(globals(), "declared", declared)
        make_queue("another", max_attempts=7, backoff_base=7, default_ttl=7)
        make_queue("default", **({queue_option: of_queue} if queue_option else {}))
        return declared.using(**{option: of_call})

    return declare


def write(settlement):
    settle_and_claim("default", [settlement], [], limit=0, worker="w1")


def interrupt_too_often(message):
    overwrite(Message.objects.all(), interruptions=1_000)
    sweeps.interrupt("default", [message.lease], reason="deployment")


ENDS = {
    "error": lambda m: write(run_attempt(m).settlement()),
    "overrun": lambda m: write(timed_out(m, {}).settlement()),
    "dead child": lambda m: write(crashed(m, "its worker process exited")),
    "dead worker": lambda m: sweeps.release_worker("default", "w1", reason="dead", limit=9),
    "operator": lambda m: Message.objects.release(m.pk, seen=m.lease_fingerprint),
    "shutdown": interrupt_too_often,
    "reaper": lambda m: None,
}

ENQUEUES = {
    "enqueue": lambda call: call.enqueue(),
    "enqueue_many": lambda call: call.enqueue_many([Draft(), Draft()]),
    "enqueue_tasks": lambda call: enqueue_tasks([Call(call), Call(call)]),
    "schedule": lambda call: call.get_backend().prepare(call, [], {})("default", {}, ""),
}


@pytest.mark.rule("10.1")
@pytest.mark.parametrize("end", ENDS)
def test_max_attempts_applies_however_they_end(transactional_db, declare, clock, end, expected):
    declare("max_attempts", "max_attempts").enqueue()

    for _ in range(expected):
        (message,) = claim_as_worker("default")
        ENDS[end](message)
        clock.advance(3_600)
        reap()
        activate()

    assert Message.objects.values_list("state", "delivery_count").get() == (
        "dead_lettered",
        expected,
    )


@pytest.mark.rule("3.2")
@pytest.mark.parametrize("way", ENQUEUES)
def test_task_knows_its_last_attempt(declare, run_all, way, expected):
    ENQUEUES[way](declare("max_attempts", "max_attempts"))

    run_all()

    attempts = [*[False] * (expected - 1), True] * Message.objects.count()
    assert sorted(is_last for is_last, _ in seen) == sorted(attempts) != []


@pytest.mark.rule("3.2")
def test_debounced_successor_grants_no_further_attempt(declare, clock, expected):
    call = declare("max_attempts", "max_attempts").using(unique=True, debounce=1)
    call.enqueue()
    for _ in range(expected):
        clock.advance(3_600)
        reap()
        activate()
        (message,) = claim_as_worker("default")

    call.enqueue()
    message.abandon()

    assert message.state == "dead_lettered"


@pytest.mark.sample
@pytest.mark.parametrize("decorator", DECORATORS)
def test_explanation_names_the_limit(declare, decorator, expected):
    declare("max_attempts", "max_attempts", decorator=decorator).enqueue()
    (message,) = claim_as_worker("default")

    assert Message.objects.explain(message.pk).facts["max_delivery_count"] == expected


@pytest.mark.rule("3.2")
@pytest.mark.parametrize("end", ["error", "overrun"])
def test_backoff_applies_however_it_fails(transactional_db, declare, monkeypatch, end, expected):
    # The jitter is at its minimum, which halves the delay.
    monkeypatch.setattr(settle, "random", lambda: 0)
    monkeypatch.setattr("django_mqlite.handlers.retries.random", lambda: 0)
    declare("backoff", "backoff_base").enqueue()

    ENDS[end](*claim_as_worker("default"))

    assert Message.objects.get().visible_at.timestamp() - now_ms() / 1_000 == expected / 2


@pytest.mark.rule("8.3")
@pytest.mark.parametrize("way", ENQUEUES)
def test_ttl_applies_up_to_that_of_the_queue(declare, way, of_queue, expected):
    ENQUEUES[way](declare("ttl", "default_ttl"))

    times = {message.expires_at - message.visible_at for message in Message.objects.all()}
    assert times == {timedelta(seconds=min(expected, of_queue))}


@pytest.mark.rule("14.1")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("source", ["handler", "backend"])
@pytest.mark.parametrize("decorator", DECORATORS)
@pytest.mark.django_db(transaction=True)
def test_timeout_applies_in_a_worker(
    declare, set_tasks, decorator, source, is_async, of_queue, expected
):
    set_tasks(OPTIONS={"TIMEOUT": of_queue if source == "backend" else 1.5})
    declare("timeout", is_async=is_async, decorator=decorator).enqueue()
    timeout_ms = of_queue * 1_000 if source == "handler" else None
    handlers = {"default": Handler(queue="default", function=print, timeout_ms=timeout_ms)}
    (message,) = claim_as_worker("default")

    run_as_pool(message, handlers)

    assert [timeout for _, timeout in seen] == [expected * 1_000]
