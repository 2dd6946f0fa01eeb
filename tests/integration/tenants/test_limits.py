"""Own limits and pauses of keys and groups belong to their tenant."""

import pytest

from django_mqlite import CostRefused, Retry, enqueue, task
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain

from .calls import send

pytestmark = pytest.mark.rule("31.2")

TENANTS = ("acme", "globex")


@task(limit_key="customer-1", max_attempts=1)
def call(text):
    if text == "throttled":
        raise Retry(delay=60, pause="key")


def default():
    return Queue.objects.get(name="default")


def claimed():
    return [message.data for message in Message.objects.claim("default", limit=100)]


def test_own_limits_of_a_key_apply_to_its_tenant(as_tenant):
    with as_tenant("acme"):
        Queue.objects.configure_key("default", "k", max_in_flight=1, cost_rate="5/h")
    for tenant in TENANTS * 2:
        with as_tenant(tenant):
            enqueue("default", tenant, limit_key="k", cost=2)

    assert sorted(claimed()) == ["acme", "globex", "globex"]
    with as_tenant("acme"):
        assert Queue.objects.key_state("default", "k").quota.cost_left == 3
        assert [state.key for state in Queue.objects.configured_keys("default")] == ["k"]
        with pytest.raises(CostRefused):
            enqueue("default", None, limit_key="k", cost=6)
    with as_tenant("globex"):
        assert Queue.objects.key_state("default", "k").limits.max_in_flight == 0
        assert Queue.objects.configured_keys("default") == []
        enqueue("default", None, limit_key="k", cost=6)


@pytest.mark.parametrize("scope", [{"key": "k"}, {"group": "g"}], ids=str)
def test_pause_holds_only_the_calls_of_its_tenant(as_tenant, scope):
    with as_tenant("acme"):
        default().pause(**scope)
    for tenant in TENANTS:
        with as_tenant(tenant):
            enqueue("default", tenant, limit_key="k", group_id="g")

    with as_tenant("globex"):
        assert (default().pauses(), default().resume(**scope)) == ([], False)
    assert (default().resume(**scope), claimed()) == (False, ["globex"])
    with as_tenant("acme"):
        assert [pause.key or pause.group for pause in default().pauses()] == [*scope.values()]
        assert default().resume(**scope)
    assert claimed() == ["acme"]


def test_operator_names_the_key_of_a_tenant_by_its_stored_form(as_tenant):
    with as_tenant("acme"):
        default().pause(key="k")

    (pause,) = default().pauses()

    assert pause.key.startswith("k~")
    assert default().resume(key=pause.key)


def test_requested_pause_holds_only_the_key_of_its_tenant(as_tenant):
    for tenant, text in [("acme", "throttled"), ("acme", "acme"), ("globex", "globex")]:
        with as_tenant(tenant):
            call.enqueue(text)

    assert [message.data["args"] for message in drain(retries=False)] == [["throttled"], ["globex"]]
    with as_tenant("globex"):
        assert default().pauses() == []
        assert [message.data["args"] for message in drain()] == [["acme"]]


def test_eager_call_passes_the_requested_pause_of_its_tenant(as_tenant, settings):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": True}}}

    with as_tenant("acme"):
        assert [call.enqueue(text).status for text in ("throttled", "")] == ["FAILED", "SUCCESSFUL"]


def test_edited_call_keeps_the_key_of_its_tenant_beside_its_group(as_tenant):
    with as_tenant("acme"):
        result = send.using(limit_key="k").enqueue(1)
        send.calls.discard()
        default().pause(key="k")

    DeadLetter.objects.redrive_with(result.id, {"args": [2], "kwargs": {}})

    assert claimed() == []


def test_call_that_follows_a_group_of_0_9_0_keeps_the_key_of_its_tenant(as_tenant, as_in_0_9_0):
    with as_tenant("acme"):
        with as_in_0_9_0():
            enqueue("default", "old", group_id="g")
        enqueue("default", "new", group_id="g", limit_key="k")
        default().pause(key="k")

    (old,) = Message.objects.claim("default", limit=2)
    old.complete()

    assert claimed() == []
