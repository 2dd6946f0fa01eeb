"""The client: send, receive with long polls, and work."""

import os
import time
from collections.abc import Callable, Iterable
from functools import partial
from secrets import token_hex
from threading import Event
from typing import Any, Self

from .messages import Outgoing, Received, abandon_many, complete_many, reject_many, renew_many
from .operations import Operations
from .tasks import TaskCalls
from .transport import LONGEST_WAIT, OWN_SERVICE, QUEUE_SERVICE, Transport
from .worker import POLL, Worker

LARGEST_BATCH = 256


class Client(Operations, TaskCalls):
    """A client of one broker. Threads may share it.

    `url` and `key` are by default the environment variables MQLITE_ENDPOINT and MQLITE_TOKEN.
    Requests that fail because the broker cannot be reached or is not available are repeated for
    `retry_for` seconds, if that is safe, with backoff or after the seconds of a Retry-After header.

    Every call is repeated after a failed connection or TLS handshake, a 408 or a 429. After a lost
    answer or a 5xx, these raise OutcomeUnknown instead: sends without a `message_id`,
    receive_deferred(), cancel(), discard(), discard_queue(), activate(), redrive(), purge(),
    delete_queue() and unsubscribe().
    """

    def __init__(
        self, url: str = "", key: str = "", *, retry_for: float = 60.0, connections: int = 16
    ) -> None:
        url = url or os.environ.get("MQLITE_ENDPOINT", "")
        if not url.startswith(("http://", "https://")):
            address = url.rpartition("@")[2]  # mqlite's own addresses begin with a token
            raise ValueError(
                f"Invalid address of a broker {address!r}: pass a URL such as "
                "http://127.0.0.1:6754, or set MQLITE_ENDPOINT."
            )
        key = key or os.environ.get("MQLITE_TOKEN", "")
        self.transport = Transport(url, key, retry_for=retry_for, connections=connections)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle connections."""
        self.transport.close()

    # Sending

    def send(self, queue: str, data: Any, **options: Any) -> int:
        """Send a message to a queue or a topic and return its sequence number.

        `options` are those of Outgoing. Of a topic, the number is that of one copy; 0 if no
        subscription wanted the message. If an unfinished message has the `unique_key`, nothing is
        stored, and its number is returned. With `debounce`, that message is replaced instead.

        Raises OutcomeUnknown if the answer is lost and the message has no `message_id`; with one,
        the request is repeated.
        """
        (number,) = self.send_many(queue, [Outgoing(data=data, **options)])
        return number

    def send_many(self, queue: str, messages: Iterable[Outgoing]) -> list[int]:
        """Send messages, all or none, and return their sequence numbers in order.

        A message whose `message_id` was used for other data has the number 0. Raises as send().
        """
        outgoing = list(messages)
        request = {"queue": queue, "messages": [message.document() for message in outgoing]}
        repeat = all(message.message_id for message in outgoing)
        answer = self.transport.call(OWN_SERVICE + "Send", request, expect="results", repeat=repeat)
        return [result["seq_number"] for result in answer["results"]]

    # Receiving

    def receive(self, queue: str, *, limit: int = 1, wait: float = LONGEST_WAIT) -> list[Received]:
        """Receive up to `limit` messages under leases; [] if there is none for `wait` seconds.

        Each request has an attempt id, so that a message is not lost for the time of its lease if
        the answer does not arrive: the repeated request gets the same messages.
        """
        ends_at = time.monotonic() + wait
        while True:
            seconds = min(max(ends_at - time.monotonic(), 0.0), LONGEST_WAIT)
            messages = self._receive(queue, limit, seconds)
            if messages or time.monotonic() >= ends_at:
                return messages

    def _receive(self, queue: str, limit: int, seconds: float) -> list[Received]:
        request = {
            "queue": queue,
            "max_messages": min(limit, LARGEST_BATCH),
            "wait_time_ms": int(seconds * 1000),
            "receive_attempt_id": token_hex(16),
        }
        path = QUEUE_SERVICE + "Receive"
        answer = self.transport.call(path, request, expect="messages", wait=seconds)
        return [Received.of(document, queue, self.transport) for document in answer["messages"]]

    def receive_deferred(self, queue: str, ids: Iterable[int]) -> list[Received]:
        """Receive those of the messages that are deferred, under leases.

        Raises OutcomeUnknown if the answer is lost; they then return to the queue when their leases
        expire.
        """
        request = {"queue": queue, "seq_numbers": list(ids)}
        path = QUEUE_SERVICE + "ReceiveDeferred"
        answer = self.transport.call(path, request, expect="messages", repeat=False)
        return [Received.of(document, queue, self.transport) for document in answer["messages"]]

    renew_many = staticmethod(renew_many)
    complete_many = staticmethod(complete_many)
    abandon_many = staticmethod(abandon_many)
    reject_many = staticmethod(reject_many)

    # Working

    def work(
        self,
        queue: str,
        handler: Callable[[Received], object],
        *,
        threads: int = 1,
        stop: Event | None = None,
    ) -> None:
        """Receive messages and run `handler` for each, until `stop` is set or Ctrl-C is pressed.

        Leases are renewed while the handler runs. A message is completed when the handler returns.
        If it raises, the error is recorded and the message delivered again after the queue's
        backoff; Retry(delay=…) chooses the delay, and Reject makes it a dead letter. Running
        handlers finish before the call returns; an idle loop notices `stop` within 5 seconds.
        `message.lost` follows the broker's deadline to within about 3 seconds.

        Raises Unreachable if the broker cannot be reached for `retry_for` seconds, and BrokerError
        if it refuses to deliver, for example because the queue does not exist.
        """
        Worker(
            handler,
            receive=partial(self.receive, queue, wait=POLL),
            threads=threads,
            stop=stop or Event(),
        ).run()
