"""Limit keys, debouncing and their queue options over HTTP."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.http.polls import ENDLESS_MS, wait_for_polls
from tests.http.serving import b64
from tests.http.test_additions import own  # noqa: F401 - a fixture
from tests.support.waiting import PATIENCE

OPTIONS = {"max_in_flight_per_key": 2, "rate_per_key": "10/min", "fair": True}


def options_of(client, name):
    (queue,) = (queue for queue in client.call("ListQueues")["queues"] if queue["name"] == name)
    return {option: queue[option] for option in OPTIONS if option in queue}


def test_options_are_kept_until_a_request_names_them(client):
    queue = client.queue(**OPTIONS)

    client.call("CreateQueue", name=queue, config={"lock_duration_ms": 5_000, "fair": None})
    assert options_of(client, queue) == OPTIONS

    off = {option: type(value)() for option, value in OPTIONS.items()}
    client.call("CreateQueue", name=queue, config=off)
    assert options_of(client, queue) == {}


@pytest.mark.parametrize(
    "config",
    [
        {"max_in_flight_per_key": -1},
        {"rate_per_key": "often"},
        {"cost_rate": "1/s, often"},
        {"fair": True, "ordering_mode": "strict_fifo"},
    ],
)
def test_invalid_queue_options_are_refused(client, config):
    refusal = client.refused("CreateQueue", name=client.new_name(), config=config)

    assert refusal == (400, "invalid_argument")


def test_messages_have_their_keys_and_are_limited_by_them(client, own):  # noqa: F811
    queue = client.queue(max_in_flight_per_key=1)
    client.send(queue, b"", b"", limit_key="a")
    own.call("Send", queue=queue, messages=[{"limit_key": "b"}, {}])

    received = client.receive(queue, max_messages=5)

    peeked = client.call("Peek", queue=queue)["messages"]
    assert [message.get("limit_key") for message in peeked] == ["a", "a", "b", None]
    assert sorted(message.get("limit_key", "none") for message in received) == ["a", "b", "none"]


def test_long_poll_gets_the_message_of_a_freed_slot(client, endpoint):
    queue = client.queue(max_in_flight_per_key=1)
    _first, second = client.send(queue, b"", b"", limit_key="a")
    held = client.receive_one(queue)

    with ThreadPoolExecutor(1) as pool:
        poll = pool.submit(client.receive_one, queue, wait_time_ms=ENDLESS_MS)
        wait_for_polls(endpoint, queue)
        client.settle("Complete", queue, held)

        assert poll.result(PATIENCE)["seq_number"] == second


def test_repeat_replaces_the_debounced_copy_of_each_subscription(client, own):  # noqa: F811
    topic = client.new_name("t")
    queues = [client.subscription(topic, fair=True) for _ in range(2)]
    burst = {"unique_key": "u", "debounce_ms": 3_600_000, "debounce_max_ms": 3_600_000}

    first, second = (
        own.call("Send", queue=topic, messages=[{"body": b64(body), "limit_key": "k", **burst}])
        for body in (b"a", b"b")
    )

    assert second["results"] == [{**first["results"][0], "duplicate": True}]
    for queue in queues:
        (copy,) = client.call("Peek", queue=queue)["messages"]
        assert (copy["body"], copy["limit_key"]) == (b64(b"b"), "k")
        assert copy["visible_at_ms"] == copy["enqueued_at_ms"] + 3_600_000


@pytest.mark.parametrize(
    ("message", "text"),
    [
        ({"cost": -1}, "cost must be between 0 and"),
        ({"debounce_ms": 5}, "needs a unique_key"),
        ({"debounce_ms": -1, "unique_key": "u"}, "debounce_ms must not be negative"),
        ({"debounce_ms": 5, "unique_key": "u", "delay_ms": 5}, "debounce sets the start time"),
        ({"debounce_max_ms": 5, "unique_key": "u"}, "debounce_max needs debounce"),
    ],
)
def test_contradiction_is_an_invalid_argument(client, own, message, text):  # noqa: F811
    queue = client.queue()

    response = own.post("Send", {"queue": queue, "messages": [{}, message]})

    assert (response.status_code, response.json()["code"]) == (400, "invalid_argument")
    assert text in response.json()["message"]
    assert client.numbers(queue) == []
