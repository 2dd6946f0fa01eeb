"""The task option cost."""

from decimal import Decimal
from functools import wraps

import pytest
from asgiref.sync import async_to_sync
from django import tasks
from django.db import OperationalError, connection
from django.tasks.exceptions import InvalidTask

from django_mqlite import CostRefused, Reject, task
from django_mqlite.models import DeadLetter, Message, Queue, Schedule
from django_mqlite.task_backend import Call, Draft, enqueue_tasks
from django_mqlite.task_backend.costs import cost_of
from django_mqlite.testing import assert_enqueued, drain

from . import calls

pytestmark = pytest.mark.rule("17.12")


def tokens(text):
    calls.seen.append((text, len(connection.atomic_blocks)))
    return len(text) / 2


@task(cost=tokens, schedulable=True)
def embed(text, model="small"):
    if text == "reject":
        raise Reject("Bad")
    if text == "lower":
        Queue.objects.configure("default", cost_rate="2/min")
        raise OSError
    return text


@task(cost=7)
def fixed(): ...


@tasks.task(cost=3)
def of_django(): ...


@task(cost=lambda value: value, takes_context=True)
async def given(context, value): ...


@task(cost=len, unique="one", debounce=5)
def debounced(text): ...


@task
def plain(value=None): ...


def forwarding(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@task
@forwarding
def wrapped(text, model="small"): ...


@task
@forwarding
def injected(session, text=""): ...


@task(takes_context=True)
def variadic(context, text, *more, model="small", **extra): ...


@pytest.fixture(autouse=True)
def limited(settings, clock, make_queue):
    settings.MQLITE = {"TASK_MODULES": [__name__], "QUEUES": {"default": {}}}
    return make_queue("default", cost_rate="10/min")


def costs():
    return list(Message.objects.order_by("pk").values_list("cost", flat=True))


def test_cost_is_one_unless_the_task_or_the_call_sets_it():
    for defined in (plain, fixed, of_django, fixed.using(cost=0), plain.using(cost=Decimal("2.5"))):
        defined.enqueue()
    embed.enqueue("12345")
    embed.using(cost=9).enqueue("not measured")

    assert costs() == [1, 7, 3, 0, 3, 3, 9]
    assert [text for text, _ in calls.seen] == ["12345"]
    assert len(drain(raise_errors=True)) == 7


def test_function_runs_once_for_each_call_and_before_the_transaction():
    depth = len(connection.atomic_blocks)

    embed.enqueue("ab")
    embed.enqueue_many([Draft("abcd"), Draft(text="abcdef")])
    enqueue_tasks([Call(embed, "abcdefgh"), Call(given, 5)])
    async_to_sync(embed.aenqueue)("")
    assert_enqueued(embed, count=5)
    assert costs() == [1, 2, 3, 4, 5, 0]
    drain(raise_errors=True)

    assert calls.seen == [(text, depth) for text in ("ab", "abcd", "abcdef", "abcdefgh", "")]


@pytest.mark.parametrize("defined", [embed, wrapped, variadic], ids=lambda defined: defined.name)
@pytest.mark.parametrize("call", [(["ab"], {}), ([], {"text": "ab"})], ids=["position", "name"])
@pytest.mark.parametrize(
    ("function", "cost"),
    [
        (lambda text: len(text), 2),  # noqa: PLW0108 - it names the argument
        (lambda model, text: len(model) - len(text), 3),
        (lambda text, **others: len(text) * len(others) * len(others["model"]), 10),
    ],
)
def test_function_gets_the_arguments_that_it_names(defined, call, function, cost):
    assert cost_of(defined, function, call) == cost


def test_function_refuses_an_argument_that_a_decorator_may_have_moved():
    assert cost_of(injected, tokens, ([], {"text": "abcd"})) == 2
    with pytest.raises(InvalidTask, match="positions are ambiguous"):
        cost_of(injected, tokens, (["abcd"], {}))


def test_other_function_gets_all_arguments_with_their_defaults():
    def record(*args, **kwargs):
        calls.seen.append((args, kwargs))
        return 1

    cost_of(embed, record, ([], {"text": "a"}))
    cost_of(variadic, record, (["a", "b"], {"x": 1}))

    assert calls.seen == [(("a", "small"), {}), (("a", "b"), {"model": "small", "x": 1})]
    assert cost_of(embed, lambda first, second: len(second), (["a"], {})) == 5


@pytest.mark.parametrize("value", [None, "5", True, -1, 10**16])
def test_invalid_result_stores_none_of_the_calls(value):
    with pytest.raises(InvalidTask, match=r"The cost of this call of given\(\) must be"):
        given.enqueue_many([Draft(1), Draft(value)])

    assert costs() == []


def test_error_of_the_function_names_the_task():
    with pytest.raises(InvalidTask, match=r"cost function of embed\(\) raised TypeError") as raised:
        embed.enqueue(7)

    assert (type(raised.value.__cause__), costs()) == (TypeError, [])


@pytest.mark.parametrize("kind", [OperationalError, ConnectionError])
def test_outage_in_the_function_does_not_make_the_call_invalid(kind):
    def fail(text):
        raise kind

    with pytest.raises(kind, match="cost function of embed"):
        cost_of(embed, fail, (["a"], {}))


@pytest.mark.parametrize("cost", ["5", -1, float("nan"), False, given.func])
def test_invalid_option_is_refused(cost):
    with pytest.raises(InvalidTask, match="cost must be"):
        task(cost=cost)(forwarding(plain.func))
    with pytest.raises(InvalidTask, match=r"cost must be|cost to a function"):
        plain.using(cost=cost)


def test_cost_above_the_limit_reaches_the_caller():
    with pytest.raises(CostRefused, match="cost of 11 is above the cost_rate 10/min"):
        given.enqueue(11)
    with pytest.raises(CostRefused):
        enqueue_tasks([Call(given, 1), Call(given, 11)])

    assert costs() == []


def test_repeat_of_a_debounced_call_replaces_its_cost():
    debounced.enqueue("abc")
    debounced.enqueue("abcde")

    assert costs() == [5]


@pytest.mark.parametrize("how", ["drain", "wait"])
def test_lowered_limit_fails_the_call_and_says_why(how, sent, commit):
    result, cheap = fixed.enqueue(), plain.enqueue()
    Queue.objects.configure("default", cost_rate="5/min")

    with commit():
        drain() if how == "drain" else result.wait(1)

    result.refresh()
    assert "CostTooHigh: its cost of 7 is above the cost_rate 5/min" in result.errors[0].traceback
    assert ("FAILED", result.id) in [s[2:] for s in sent if s[0] == "task_finished"]
    assert cheap.wait(1).status == "SUCCESSFUL"


@pytest.mark.parametrize("eager", [False, True])
def test_retry_that_has_become_too_costly_reports_both_errors(set_tasks, eager):
    set_tasks(OPTIONS={"EAGER": eager})

    result = embed.enqueue("lower")
    result = result if eager else result.wait(1)

    assert result.status == "FAILED"
    assert [error.exception_class.__name__ for error in result.errors] == [
        "OSError",
        "DeadLettered",
    ]


@pytest.mark.parametrize("how", ["drain", "wait"])
@pytest.mark.parametrize("limit", ["queue", "fair queue", "each key", "own"])
def test_clock_moves_past_a_cost_rate(clock, how, limit):
    Queue.objects.configure("default", fair=limit == "fair queue")
    if limit in ("each key", "own"):
        per_key = "10/min" if limit == "each key" else None
        Queue.objects.configure("default", cost_rate=None, cost_rate_per_key=per_key)
    if limit == "own":
        Queue.objects.configure_key("default", "k", cost_rate="10/min")
    start, (*_, last) = clock.now_ms(), fixed.using(limit_key="k").enqueue_many([Draft()] * 3)

    drain() if how == "drain" else last.wait(600)

    assert (last.wait(0).status, clock.now_ms() - start) == ("SUCCESSFUL", 120_000)


@pytest.mark.parametrize(("defined", "cost"), [(embed, 4), (embed.using(cost=9), 9)])
def test_edit_derives_the_cost_again_unless_the_call_has_set_it(defined, cost):
    result = defined.enqueue("reject")
    drain()

    copy = DeadLetter.objects.redrive_with(result.id, {"args": ["12345678"], "kwargs": {}})

    assert copy.cost == cost


def test_edit_above_the_limit_keeps_the_failed_call():
    result = embed.enqueue("reject")
    drain()

    with pytest.raises(CostRefused):
        DeadLetter.objects.redrive_with(result.id, {"args": ["x" * 22], "kwargs": {}})

    assert DeadLetter.objects.get().cost == 3


@pytest.fixture(params=["declared", "at run time"])
def schedule(request, settings):
    """Return a function that starts a schedule of embed() with this text."""

    def schedule(text):
        options = {"every": 60, "task": embed.module_path, "args": [text], "catch_up": "all"}
        if request.param == "declared":
            settings.MQLITE = {**settings.MQLITE, "SCHEDULES": {"s": options}}
        else:
            Schedule.objects.create_schedule("s", **options)
        drain(schedules=True)
        calls.seen.clear()

    return schedule


def test_ticks_get_their_cost_before_their_transaction(schedule, clock):
    schedule("abcd")

    clock.advance(120)
    ticks = drain(schedules=True)

    assert calls.seen == [("abcd", 0)]
    assert (costs(), len({tick.message_id for tick in ticks})) == ([2, 2], 2)


def test_refused_tick_is_reported_and_tried_again(schedule, clock):
    schedule("x" * 22)

    clock.advance(60)
    assert drain(schedules=True) == []
    assert "cost of 11 is above" in Schedule.objects.status("s").explanation.text

    Queue.objects.configure("default", cost_rate="100/min")
    clock.advance(60)
    assert len(drain(schedules=True)) == 2


def test_tick_whose_function_fails_is_reported(schedule, clock, monkeypatch):
    schedule("abcd")
    monkeypatch.setattr(calls, "seen", None)

    clock.advance(60)

    assert drain(schedules=True) == []
    assert "cost function of embed() raised" in Schedule.objects.status("s").explanation.text
