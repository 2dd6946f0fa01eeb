"""Two brokers and two workers on one file, and brokers killed at random under load.

The clients repeat a request whose answer they did not get, a Receive with the same attempt id.
`make crash` asks for more rounds.
"""

import random
import secrets
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import httpx
import pytest

from tests.http.serving import Client, Server, b64, lease_of, start_server
from tests.support.subsets import short_and_long
from tests.support.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.new_interpreter

ROUNDS = short_and_long(2, 4, "MQLITE_TEST_CRASH_ROUNDS")
LOCK_MS = 3_000


@dataclass(kw_only=True)
class Delivery:
    """What a client received, and what became of it. Times are those of the broker's clock."""

    token: str
    claimed_at: int
    locked_until: int
    completed_at: int | None = None


@dataclass(kw_only=True)
class Clients:
    """Threads that send to two queues, and receive from one of them, until they are stopped."""

    ports: list[int]
    sent: dict[str, list[int]] = field(default_factory=lambda: {"web": [], "jobs": []})
    deliveries: dict[int, list[Delivery]] = field(default_factory=dict)
    errors: list[BaseException] = field(default_factory=list)
    may_send: bool = True
    may_receive: bool = True
    repeated: Counter[str] = field(default_factory=Counter)

    def __post_init__(self) -> None:
        self._senders, self._receivers = (
            [threading.Thread(target=self._run, args=(work, index)) for index in (0, 1)]
            for work in (self._send, self._receive)
        )
        for thread in self._senders + self._receivers:
            thread.start()

    def wait_sent(self, count: int) -> None:
        """Wait until this many more messages have been sent."""
        goal = len(self.sent["web"]) + count
        wait_until(lambda: len(self.sent["web"]) >= goal or self.errors, "more messages")

    def wait_repeated(self, count: int) -> None:
        wait_until(lambda: self.repeated.total() >= count or self.errors, "a repeated request")

    def stop_sending(self) -> None:
        self.may_send = False
        for thread in self._senders:
            thread.join()

    def stop(self) -> None:
        self.may_receive = False
        self.stop_sending()
        for thread in self._receivers:
            thread.join()

    def _run(self, work: Any, index: int) -> None:
        try:
            with httpx.Client(timeout=PATIENCE) as http:
                work(http, index)
        except BaseException as error:  # noqa: BLE001 - the test raises it
            self.errors.append(error)

    def _post(self, http: httpx.Client, index: int, method: str, body: Any) -> httpx.Response:
        """Post until there is an answer, to the other broker after each failure."""
        deadline = time.monotonic() + PATIENCE
        while True:
            port = self.ports[index % len(self.ports)]
            try:
                return Client(url=f"http://127.0.0.1:{port}", http=http).post(method, body)
            except httpx.TransportError:
                self.repeated[method] += 1
                assert time.monotonic() < deadline, f"{method} was not answered"
                index += 1
                time.sleep(0.02)

    def _send(self, http: httpx.Client, index: int) -> None:
        while self.may_send:
            for queue in self.sent:
                message = {"message_id": secrets.token_hex(8), "body": b64(b'{"quiet": true}')}
                message["content_type"] = "application/json"
                body = {"queue": queue, "messages": [message]}
                response = self._post(http, index, "Send", body)
                assert response.status_code == 200, response.text
                self.sent[queue] += response.json()["seq_numbers"]
            time.sleep(0.005)

    def _receive(self, http: httpx.Client, index: int) -> None:
        while self.may_receive:
            body = {
                "queue": "web",
                "max_messages": 4,
                "wait_time_ms": 200,
                "receive_attempt_id": secrets.token_hex(8),
            }
            response = self._post(http, index, "Receive", body)
            assert response.status_code == 200, response.text
            for message in response.json()["messages"]:
                self._complete(http, index, message)

    def _complete(self, http: httpx.Client, index: int, message: dict[str, Any]) -> None:
        delivery = Delivery(
            token=message["lock_token"],
            claimed_at=message["locked_until_ms"] - LOCK_MS,
            locked_until=message["locked_until_ms"],
        )
        self.deliveries.setdefault(message["seq_number"], []).append(delivery)
        response = self._post(http, index, "Complete", lease_of("web", message))
        now = int(time.time() * 1000)
        if response.status_code == 200:
            delivery.completed_at = now
        else:  # the brokers were away for longer than the lease
            assert response.json()["code"] == "lock_lost", response.text
            assert now >= delivery.locked_until, "a live lease was not honored"


@pytest.fixture
def brokers(database, tmp_path):
    """Two brokers, which are started again on other ports after a kill."""
    running: list[Server] = []

    def start() -> Server:
        log = tmp_path / f"broker-{len(running)}.log"
        running.append(start_server("runbroker", database.path, log, MQLITE_TEST_TIMEOUT="30"))
        running[-1].wait_ready()
        return running[-1]

    yield start
    for server in running:
        server.end()


@pytest.mark.rule("24.8")
@pytest.mark.parametrize("rounds", ROUNDS)
def test_killed_brokers_lose_no_message_and_deliver_none_twice(database, brokers, rounds):
    chance = random.Random(rounds)
    database.queue("web", lock_duration=LOCK_MS / 1000, dedup_window=3600, max_attempts=100)
    database.queue("jobs", dedup_window=3600, max_attempts=100, backoff_base=0)
    for _ in range(2):
        database.start("--threads=2", "--queues=jobs", MQLITE_TEST_TIMEOUT="30")
    servers = [brokers(), brokers()]
    clients = Clients(ports=[server.port for server in servers])
    try:
        for _ in range(rounds):
            clients.wait_sent(chance.randrange(5, 40))
            index, repeated = chance.randrange(2), clients.repeated.total()
            servers[index].end()
            clients.wait_repeated(repeated + 1)
            servers[index] = brokers()
            clients.ports[index] = servers[index].port
        clients.stop_sending()
        wait_until(lambda: database.left() == 0 or clients.errors, "all messages to be handled")
    finally:
        clients.stop()

    assert clients.errors == []
    assert clients.repeated, "no client noticed a kill"
    assert len(set(clients.sent["web"])) == len(clients.sent["web"])
    assert set(clients.deliveries) == set(clients.sent["web"])
    for deliveries in clients.deliveries.values():
        check_deliveries(deliveries)
    assert database.dead_letters() == []
    assert database.is_sound()


def check_deliveries(deliveries: list[Delivery]) -> None:
    """Fail unless each lease had ended before the next, and the last one was completed."""
    by_token = {delivery.token: delivery for delivery in deliveries}
    leases = sorted(by_token.values(), key=lambda delivery: delivery.claimed_at)
    assert sum(delivery.completed_at is not None for delivery in leases) == 1, deliveries
    assert leases[-1].completed_at is not None, deliveries
    for earlier, later in pairwise(leases):
        assert later.claimed_at >= earlier.locked_until, deliveries
