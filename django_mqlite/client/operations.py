"""Queues, subscriptions and single messages: what an operator does, from a program."""

from base64 import b64decode
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any

from ..timing import Duration, epoch_ms, milliseconds
from .transport import ADMIN_SERVICE, OWN_SERVICE, QUEUE_SERVICE, Transport

type Document = dict[str, Any]
"""An object as the broker sends it, with the names of its fields."""


class Operations:
    """The procedures that inspect and change queues and messages.

    Most need a key with the right to manage the queue. A call that deletes or moves something is
    never repeated, and raises OutcomeUnknown if its answer is lost. pause() and resume() are
    repeated, and may then return False because they find their own change.
    """

    transport: Transport

    # Queues

    def create_queue(self, name: str, **options: Any) -> None:
        """Create a queue, or overwrite its configuration.

        The options are those of the broker's CreateQueue, such as `lock_duration_ms`,
        `max_delivery_count`, `dedup_window_ms`, `ordering_mode`, `rate` and `cost_rate`.
        """
        request = {"name": name, "config": options}
        self.transport.call(ADMIN_SERVICE + "CreateQueue", request, expect=None)

    def delete_queue(self, name: str, *, everything: bool = False) -> bool:
        """Delete a queue; return False if it does not exist.

        A queue with unfinished messages or dead letters needs `everything`.
        """
        request = {"name": name, "everything": everything}
        return self.transport.call_if_found(OWN_SERVICE + "DeleteQueue", request)

    def pause(
        self,
        queue: str,
        *,
        key: str | None = None,
        group: str | None = None,
        until: datetime | Duration | None = None,
        reason: str = "",
    ) -> bool:
        """Stop the delivery of a queue's messages, or of those with one limit `key` or `group`.

        `until` is a time or a duration; by default, the pause lasts until resume(). Returns False
        if there is such a pause already.
        """
        request: Document = {"key": key, "group": group, "reason": reason or None}
        if isinstance(until, datetime):
            request["until_ms"] = epoch_ms(until)
        elif until is not None:
            request["duration_ms"] = milliseconds(until, "until", minimum=1)
        return self._changed("Pause", queue=queue, **request)

    def resume(self, queue: str, *, key: str | None = None, group: str | None = None) -> bool:
        """End the pause of a queue, a limit `key` or a `group`; return False if it has none."""
        return self._changed("Resume", queue=queue, key=key, group=group)

    def stats(self, queue: str) -> Mapping[str, int]:
        """Return the number of messages of a queue by state, and the age of the oldest."""
        answer = self.transport.call(QUEUE_SERVICE + "Stats", {"queue": queue}, expect="total")
        return {name: value for name, value in answer.items() if name != "queue"}

    # Topics

    def subscribe(self, topic: str, name: str, filter: str = "") -> None:
        """Copy the messages to a topic into the queue `name`, or replace the filter."""
        request = {"topic": topic, "name": name, "filter": {"expr": filter}}
        self.transport.call(ADMIN_SERVICE + "Subscribe", request, expect=None)

    def unsubscribe(self, name: str) -> bool:
        """Delete a subscription and its queue with all messages; return False if neither exists."""
        return self.transport.call_if_found(OWN_SERVICE + "Unsubscribe", {"name": name})

    # Messages

    def get(self, queue: str, id: int) -> Document:
        """Return a message of any state, with the deliveries that failed. The body is bytes."""
        return _with_body(self._own("GetMessage", "message", queue=queue, seq_number=id)["message"])

    def peek(self, queue: str, *, state: str = "") -> Iterator[Document]:
        """Yield the messages of a queue by number, in one state or in any, without leases.

        The bodies are bytes. Messages that change meanwhile may be yielded in either state.
        """
        number = 0
        while True:
            request = {"queue": queue, "state": state, "from_seq": number, "max": 1000}
            answer = self.transport.call(QUEUE_SERVICE + "Peek", request, expect="messages")
            page = answer["messages"]
            yield from map(_with_body, page)
            if not page:
                return
            number = page[-1]["seq_number"] + 1

    def why(self, queue: str, id: int) -> Document:
        """Return why a message has not run, or how it ended: `code`, `text` and `facts`."""
        return self._own("Why", "facts", queue=queue, seq_number=id)

    def cancel(self, queue: str, id: int) -> bool:
        """Delete a scheduled message that was never delivered; return False if there is none."""
        request = {"queue": queue, "seq_number": id}
        return self.transport.call_if_found(QUEUE_SERVICE + "Cancel", request)

    def discard(self, queue: str, id: int) -> bool:
        """End an unfinished message without delivering it again; return False if there is none.

        It becomes a dead letter, and the holder of its lease gets LeaseLost.
        """
        request = {"queue": queue, "seq_number": id}
        return self.transport.call_if_found(OWN_SERVICE + "Discard", request)

    def discard_queue(
        self, queue: str, *, state: str = "", error_class: str = "", limit: int = 0
    ) -> int:
        """Discard the unfinished messages of a queue; return their number.

        `state` selects those in this state, `error_class` those whose last error was of this class,
        and `limit` is their maximum.
        """
        request = {"queue": queue, "state": state, "error_class": error_class, "max": limit}
        return self._count(OWN_SERVICE + "DiscardQueue", request, "discarded")

    def activate(self, queue: str, id: int) -> bool:
        """Make a deferred message active again; return False if there is none."""
        request = {"queue": queue, "seq_number": id}
        return self.transport.call_if_found(OWN_SERVICE + "Activate", request)

    # Dead letters

    def redrive(
        self,
        queue: str,
        *,
        target: str = "",
        limit: int = 0,
        older_than: Duration | None = None,
        rate: int = 0,
        reason: str = "",
    ) -> int:
        """Deliver dead letters again, in their queue or in `target`; return their number.

        `rate` is the number of messages per second, 0 for all at once. `reason` selects dead
        letters; discarded messages are left alone unless it is "Discarded".
        """
        request = {**_selection(queue, limit, older_than), "target": target, "rate_per_sec": rate}
        return self._count(ADMIN_SERVICE + "Redrive", request | {"reason": reason}, "moved")

    def purge(self, queue: str, *, limit: int = 0, older_than: Duration | None = None) -> int:
        """Delete dead letters, all of the queue unless limited; return their number."""
        request = _selection(queue, limit, older_than)
        return self._count(ADMIN_SERVICE + "Purge", request, "purged")

    def _own(self, method: str, expect: str, **request: object) -> Document:
        return self.transport.call(OWN_SERVICE + method, request, expect=expect)

    def _changed(self, method: str, **request: object) -> bool:
        """Leave out unset fields, which a broker of the previous release would refuse."""
        fields = {name: value for name, value in request.items() if value is not None}
        return bool(self._own(method, "changed", **fields)["changed"])

    def _count(self, path: str, request: Document, field: str) -> int:
        """Return the number of messages that a procedure took; a repetition would take more."""
        return int(self.transport.call(path, request, expect=field, repeat=False)[field])


def _selection(queue: str, limit: int, older_than: Duration | None) -> Document:
    age = 0 if older_than is None else milliseconds(older_than, "older_than", minimum=1)
    return {"queue": queue, "max": limit, "older_than_ms": age}


def _with_body(document: Document) -> Document:
    return {**document, "body": b64decode(document.get("body", ""))}
