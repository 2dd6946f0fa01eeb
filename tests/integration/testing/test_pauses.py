"""drain(), wait() and EAGER pass the pauses that tasks request, but not those of an operator."""

import random

import pytest

from django_mqlite import Retry, enqueue, task
from django_mqlite.handlers import Handler
from django_mqlite.models import Message, Queue
from django_mqlite.testing import FakeClock, TooManyAttempts, drain

pytestmark = pytest.mark.rule("17.14")

each_request = pytest.mark.parametrize("pause", ["queue", "key"])
each_scope = pytest.mark.parametrize("scope", [{}, {"key": "k"}, {"group": "g"}], ids=str)


@task(limit_key="k", takes_context=True)
def call(context, pause=None, *, forever=False):
    if pause and (forever or not context.task_result.errors):
        raise Retry(delay=600, counts=not forever, pause=pause)


once = call.using(max_attempts=1)


@pytest.fixture(autouse=True)
def default(make_queue, settings):
    settings.MQLITE = {"QUEUES": {"default": {}}}
    return make_queue("default")


@each_request
def test_drain_without_retries_leaves_the_neighbors(clock, pause):
    call.enqueue(pause), call.enqueue(), call.using(limit_key="other").enqueue()

    keys = [message.limit_key for message in drain(retries=False)]

    assert keys == (["k", "other"] if pause == "key" else ["k"])


@each_request
@pytest.mark.parametrize("first", [call, once], ids=["retry", "last attempt"])
@pytest.mark.parametrize("how", ["drain", "wait"])
def test_clock_moves_to_the_end_of_a_requested_pause(clock, pause, first, how):
    start, _, neighbor = clock.now_ms(), first.enqueue(pause), call.enqueue()

    drain() if how == "drain" else neighbor.wait(3_600)

    assert (neighbor.wait(0).status, clock.now_ms() - start) == ("SUCCESSFUL", 600_000)


def test_wait_passes_the_pause_of_the_head_of_its_group(clock):
    once.enqueue("key"), call.using(group_id="g").enqueue()

    assert call.using(group_id="g", limit_key=False).enqueue().wait(3_600).status == "SUCCESSFUL"


@each_request
def test_drain_leaves_the_clock_if_the_pause_holds_nothing(clock, pause):
    start, _ = clock.now_ms(), once.enqueue(pause)

    assert (len(drain()), clock.now_ms()) == (1, start)


@each_request
@pytest.mark.parametrize("how", ["drain", "wait", "EAGER"])
def test_requested_pause_takes_no_real_time(settings, pause, how):
    options = {"EAGER": how == "EAGER"}
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": options}}

    results = [once.enqueue(pause), call.enqueue(pause), call.enqueue()]
    if how == "drain":
        drain()
    if how != "EAGER":
        results = [result.wait(5 if how == "wait" else 0) for result in results]

    assert [result.status for result in results] == ["FAILED", "SUCCESSFUL", "SUCCESSFUL"]


@each_request
@each_scope
@pytest.mark.parametrize("until", [None, "5m"])
def test_pause_of_an_operator_is_never_passed(clock, default, pause, scope, until):
    once.enqueue(pause)
    drain()
    default.pause(**scope, until=until)
    start, held = clock.now_ms(), call.using(group_id="g").enqueue()

    assert drain() == []
    with pytest.raises(TimeoutError):
        held.wait(3_600)
    assert clock.now_ms() == start


@each_scope
def test_eager_call_does_not_end_the_pause_of_an_operator(settings, default, scope):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": True}}}
    once.enqueue("key")
    default.pause(**scope)

    assert call.using(group_id="g").enqueue().status == "READY"
    assert len(default.pauses()) == 2


@each_request
def test_task_that_keeps_pausing_ends_drain_and_wait(clock, pause):
    result = call.enqueue(pause, forever=True)

    with pytest.raises(TimeoutError):
        result.wait(3_600)
    with pytest.raises(TooManyAttempts):
        drain(limit=5)


def test_handler_of_messages_can_request_a_pause(make_queue, monkeypatch):
    def handle(message):
        raise Retry(pause="queue")

    jobs = make_queue("jobs", backoff_base=60)
    handlers = {"jobs": Handler(queue="jobs", function=handle)}
    monkeypatch.setattr("django_mqlite.handlers._handlers", handlers)
    first, _ = enqueue("jobs", 1), enqueue("jobs", 2)

    assert len(drain("jobs", retries=False)) == 1
    assert [pause.requested_by for pause in jobs.pauses()] == [first.pk]


@pytest.mark.parametrize("seed", range(12))
def test_drain_ends_with_only_the_work_that_an_operator_holds(default, seed):
    chance = random.Random(seed)
    limits = {"rate": "3/s", "cost_rate": "9/min", "cost_rate_per_key": "7/h", "fair": True}
    with FakeClock():
        for number in range(20):
            key, group = chance.choice(["a", "b", "held", False]), chance.choice([None, "g", "h"])
            options = {"limit_key": key, "group_id": None if key == "held" else group}
            defined = chance.choice([call, once]).using(cost=chance.randrange(8), **options)
            defined.enqueue(chance.choice([None, None, "queue", "key"]))
            if number == 10:
                Queue.objects.configure("default", **dict(chance.sample([*limits.items()], 2)))
                Queue.objects.configure_key("default", "a", rate="1/min", cost_rate="7/h")
        default.pause(key="held")
        default.pause(group="h")

        drain()

    messages = Message.objects.values_list("limit_key", "group_id", "finished_at")
    assert all((end is None) == (key == "held" or group == "h") for key, group, end in messages)
