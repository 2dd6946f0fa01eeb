"""Costs, several rates, and pauses with a scope and an end, over HTTP and in the client."""

from datetime import UTC, datetime, timedelta

import pytest

from django_mqlite.client import BrokerError
from tests.http.test_additions import in_ms, own  # noqa: F401 - a fixture
from tests.http.test_client import broker, connect, wire  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures

LIMITS = {
    "max_in_flight": 3, "rate": "50/s, 3000/min", "cost_rate": "5000000/min",
    "rate_per_key": "2/s, 9/min", "cost_rate_per_key": "800/s, 9000/h",
}  # fmt: skip


def limits_of(client, name):
    (queue,) = (queue for queue in client.call("ListQueues")["queues"] if queue["name"] == name)
    return {option: queue[option] for option in LIMITS if option in queue}


def received(client, queue):
    return sorted(message["seq_number"] for message in client.receive(queue, max_messages=9))


@pytest.mark.rule("17.11")
def test_limits_are_listed_and_kept_until_a_request_names_them(client):
    queue = client.queue(**LIMITS)

    client.call("CreateQueue", name=queue, config={})
    assert limits_of(client, queue) == LIMITS

    client.call("CreateQueue", name=queue, config={name: type(v)() for name, v in LIMITS.items()})
    assert limits_of(client, queue) == {}


@pytest.mark.rule("17.12")
@pytest.mark.parametrize("route", ["client", "own"])
def test_cost_rate_counts_the_costs_of_a_send(client, own, route):
    queue, sender = client.queue(cost_rate="10/h"), {"client": client, "own": own}[route]

    sender.call("Send", queue=queue, messages=[{"cost": 9}, {}, {"cost": 0}, {"cost": None}])

    numbers = client.numbers(queue)
    stored = [own.call("GetMessage", queue=queue, seq_number=n)["message"] for n in numbers]
    assert [message.get("cost") for message in stored] == [9, None, 0, None]
    assert received(client, queue) == numbers[:3]


@pytest.mark.parametrize(("cost", "text"), [(11, "10/h"), (-1, "cost must be"), (1.5, "integer")])
def test_invalid_cost_is_refused(client, own, cost, text):
    queue = client.queue(cost_rate="10/h")
    request = {"queue": queue, "messages": [{"cost": cost}]}

    responses = [
        client.post("Send", request),
        client.post("Schedule", request | {"scheduled_enqueue_time_ms": in_ms(3_600)}),
        own.post("Send", request),
    ]

    for response in responses:
        assert (response.status_code, response.json()["code"]) == (400, "invalid_argument")
        assert text in response.json()["message"]
    assert client.numbers(queue) == []


@pytest.mark.rule("17.13")
@pytest.mark.parametrize(("scope", "held"), [("key", 0), ("group", 1)])
def test_pause_holds_one_key_or_group(client, own, scope, held):
    queue = client.queue()
    messages = [{"limit_key": "a", "group_id": "b"}, {"limit_key": "b", "group_id": "a"}]
    numbers = client.call("Send", queue=queue, messages=messages)["seq_numbers"]
    request = {"queue": queue, scope: "a"}
    terms = {"until_ms": in_ms(3_600), "reason": "unpaid"}

    assert [own.call("Pause", **request, **terms)["changed"] for _ in range(2)] == [True, False]

    assert received(client, queue) == [numbers[1 - held]]
    assert own.call("Resume", queue=queue) == {"changed": False}
    assert own.call("Resume", **request) == {"changed": True}
    assert received(client, queue) == [numbers[held]]


def test_long_poll_gets_a_message_when_the_pause_ends(broker, wire):
    queue = wire.queue()
    number = broker.send(queue, None)

    broker.pause(queue, until=0.3)

    assert wire.receive_one(queue, wait_time_ms=20_000)["seq_number"] == number


@pytest.mark.parametrize(
    "fields",
    [
        {"key": ""},
        {"group": ""},
        {"key": "a", "group": "b"},
        {"until_ms": 1},
        {"until_ms": 2**63 - 1},
        {"until_ms": 4 * 10**12, "duration_ms": 1},
        {"duration_ms": -1},
        {"duration_ms": 2**63 - 1},
        {"reason": "x" * 201},
    ],
)
def test_invalid_pause_holds_nothing(client, own, fields):
    queue = client.queue()
    numbers = client.send(queue, b"", limit_key="a")

    assert own.refused("Pause", queue=queue, **fields) == (400, "invalid_argument")
    assert received(client, queue) == numbers


def test_client_sends_costs(broker, wire):
    queue = wire.queue(cost_rate="10/h")

    numbers = [broker.send(queue, None, cost=cost) for cost in (0, 2.5, None)]

    assert [broker.get(queue, number).get("cost") for number in numbers] == [0, 3, None]
    with pytest.raises(BrokerError, match="10/h"):
        broker.send(queue, None, cost=11)


def test_client_pauses_a_key_and_a_group(broker, wire):
    queue, until = wire.queue(), datetime.now(UTC) + timedelta(hours=1)
    of_key, of_group = broker.send(queue, 1, limit_key="a"), broker.send(queue, 2, group_id="a")

    assert broker.pause(queue, key="a", until="1h")
    assert broker.pause(queue, group="a", until=until)
    assert not broker.pause(queue, group="a", until=until)
    assert broker.pause(queue, group="a", until=until, reason="unpaid")

    assert received(wire, queue) == []
    assert broker.resume(queue, group="a")
    assert received(wire, queue) == [of_group]
    assert broker.resume(queue, key="a")
    assert received(wire, queue) == [of_key]
