"""The costs of children and runs, and the pauses that steps and children request."""

import pytest
from django.tasks.exceptions import InvalidTask

from django_mqlite import CostRefused, Retry, task
from django_mqlite.models import Message, Queue
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, StepFailed, batch, workflow
from tests.support.runs import (
    child,
    counting,
    default_queue,  # noqa: F401
    done,
    fail,
    failure_of,
    note,
    noted,
    redrive,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("17.12")


@task(queue_name="api", cost=lambda tokens: note(tokens))  # noqa: PLW0108 - it names the argument
def embed(tokens): ...


@pytest.fixture(autouse=True)
def api(default_queue, settings, make_queue):  # noqa: F811
    settings.MQLITE["QUEUES"]["api"] = {}
    settings.MQLITE = {**settings.MQLITE}
    return make_queue("api", cost_rate="10/min")


def lower_the_limit():
    Queue.objects.configure("api", cost_rate="5/min")


def pauses():
    return [(p.key, p.until - p.since) for p in Queue.objects.get(name="default").pauses()]


def test_children_have_their_own_costs_which_no_replay_derives_again(clock):
    def flow_of(flow):
        flow.gather("all", [Call(embed, tokens) for tokens in (6, 4, 7)])
        flow.sleep("later", 1)

    begin, run = clock.now_ms(), start(flow_of)

    assert run.wait(600).status == "SUCCESSFUL"
    assert (done, clock.now_ms() - begin) == ([6, 4, 7], 61_000)
    assert list(Message.objects.order_by("pk").values_list("cost", flat=True)) == [1, 6, 4, 7]


@pytest.mark.parametrize("tokens", [11, None], ids=["refused", "invalid"])
def test_child_with_an_impossible_cost_fails_the_run_without_retries(tokens):
    run = start(lambda flow: flow.gather("all", [Call(embed, 1), Call(embed, tokens)]))

    assert len(drain()) == Message.objects.count() == 1
    assert failure_of(run).startswith("WorkflowError: Step 'all' is invalid")
    assert "cost" in failure_of(run)


def test_batch_with_a_refused_member_stores_nothing():
    with pytest.raises(CostRefused):
        batch([Call(embed, 1), Call(embed, 11)], then=counting())

    assert not Message.objects.exists()


def test_refused_sibling_fails_the_member_that_adds_it():
    batch([child(lambda context: context.batch.add([Call(embed, 11)]))], then=counting())

    drain()

    assert done == [11, (0, 1)]


@pytest.mark.parametrize("how", ["drain", "wait"])
def test_child_that_has_become_too_costly_fails_its_step(how):
    def flow_of(flow):
        try:
            flow.gather("all", [child(lambda context: lower_the_limit()), Call(embed, 7)])
        except StepFailed as error:
            return error.outcomes[1].error

    run = start(flow_of)
    drain("default", "api") if how == "drain" else run.wait(1)

    assert value_of(run).startswith("CostTooHigh: its cost of 7 is above")


def test_retried_run_continues_once_the_limit_is_raised():
    run = start(lambda flow: flow.call("embed", Call(embed, 7)))
    drain("default")
    lower_the_limit()
    drain()
    assert failure_of(run).startswith("StepFailed")

    Queue.objects.configure("api", cost_rate="10/min")
    redrive(run)
    drain()

    assert value_of(run) is None


def test_batch_counts_a_member_that_has_become_too_costly():
    batch([Call(embed, 7), Call(embed, 2)], then=counting())
    lower_the_limit()

    drain()

    assert done[-1] == (1, 1)


def test_callback_is_charged_once_and_only_after_its_members():
    result = batch([noted("a"), noted("b")], then=Call(embed, 7))

    drain()

    assert (value_of(result), Queue.objects.limits("api").quota.cost_left) == (None, 3)


@pytest.mark.parametrize("cost", [5, len])
def test_workflow_cannot_declare_a_cost(cost):
    with pytest.raises(InvalidTask, match="give the cost to a child task"):
        workflow(cost=cost)(defined)


def defined(flow): ...


def test_run_cannot_have_a_cost_and_each_replay_costs_one():
    with pytest.raises(InvalidTask, match="give the cost to a child task"):
        start(defined, cost=5)

    start(lambda flow: [flow.sleep(name, 1) for name in "ab"], queue_name="api").wait(9)

    assert Queue.objects.limits("api").quota.cost_left == 7


@pytest.mark.rule("27.9")
def test_children_with_groups_share_the_only_slot_of_their_run():
    Queue.objects.configure("default", max_in_flight_per_key=1)
    calls = [noted(name, group_id=name[0]) for name in ("a1", "b1", "a2")]

    run = start(lambda flow: flow.gather("all", calls), limit_key="k", group_id="runs")

    assert run.wait(1).return_value == ["a1", "b1", "a2"]
    assert {message.limit_key for message in Message.objects.all()} == {"k"}


RAISERS = {
    "run": lambda flow, error: fail(error),
    "step": lambda flow, error: flow.step("a", fail, error),
    "atomic step": lambda flow, error: flow.atomic_step("a", fail, error),
    "child": lambda flow, error: flow.call("a", child(lambda _: fail(error), max_attempts=1)),
}


@pytest.mark.rule("17.14")
@pytest.mark.parametrize("raiser", RAISERS.values(), ids=RAISERS)
@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize(("pause", "key"), [("queue", None), ("key", "k")])
def test_request_pauses_even_in_the_last_attempt(raiser, attempts, pause, key):
    error = Retry(delay=30, pause=pause)
    run = start(lambda flow: raiser(flow, error), limit_key="k", max_attempts=attempts)

    drain(retries=False)
    assert (done, pauses()) == (["failure"], [(key, 30_000)])

    drain()
    assert failure_of(run)


@pytest.mark.rule("17.14")
def test_pause_of_a_failed_step_lasts_for_the_backoff_of_its_run():
    start(lambda flow: flow.step("a", fail, Retry(pause="queue")), max_attempts=1, backoff=600)

    drain(retries=False)

    ((_, length),) = pauses()
    assert 300_000 <= length <= 900_000
