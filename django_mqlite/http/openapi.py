"""The OpenAPI document of the broker, generated from its routes and structs."""

from functools import cache
from inspect import getdoc
from typing import Any, get_type_hints

import msgspec

from .. import __version__
from . import wire
from .rpcs import RPCS
from .rpcs.services import SERVICES, Rpc

DESCRIPTION = """\
A durable message queue in the database of a Django project.

Times are epoch milliseconds and durations are milliseconds, both integers; 0 means none.
Every field of a request may be absent or null, which is its zero value: 0, "", false or [].
The description of a field says if its absence has another meaning.
Unknown fields and values of another type are refused.
Responses may get more fields in later versions.
The examples assume a queue `orders` and a task `shop.tasks.add(a, b)`.
Replace their lock tokens and result ids with those from `Receive` and `CallTask`.
"""

FIELDS = {
    # Messages
    "body": "The content of the message, in base64.",
    "content_type": (
        "The media type of the body. A Python handler gets parsed JSON for `application/json` and "
        "`+json` types, a string for `text/*`, and bytes for any other type or none. Types that "
        "begin with `application/vnd.django-mqlite.` are run as code. Sending and "
        "reading them need the right `tasks`."
    ),
    "correlation_id": "Free text that links related messages.",
    "cost": (
        "The amount that each delivery takes of a cost rate; 1 if absent, and 0 is free. A cost "
        "above a whole cost rate is refused. Of the responses, only `GetMessage` has it."
    ),
    "dead_letter_description": "The details of why the message is a dead letter, for people.",
    "dead_letter_reason": "A short, stable name for why the message is a dead letter.",
    "delivery_count": "The number of deliveries so far, including a current one.",
    "enqueued_at_ms": "The time at which the message was stored.",
    "expires_at_ms": "The time at which the message expires.",
    "failures": "The deliveries that failed.",
    "finished_at_ms": "The time at which the message was completed or became a dead letter.",
    "group_id": "The messages of a group are delivered in order, one at a time.",
    "limit_key": "The key for the queue's limits per key, for fairness and for pauses.",
    "lock_token": "The secret of the lease, which a receive returns and a settle needs.",
    "locked_by": "The worker or access key that holds the lease.",
    "locked_until_ms": "The deadline of the lease.",
    "max_delivery_count": "The delivery limit of this message; 0 is that of the queue.",
    "message_id": "The sender's id. A queue with a deduplication window stores each id once.",
    "priority": "Higher priorities are received first. Not allowed with a `group_id`.",
    "properties": "Free pairs of texts, which filters can use.",
    "reply_to": "Free text that names the queue for a reply.",
    "seq_number": "The sequence number, which identifies the message.",
    "state": "`active`, `scheduled`, `locked`, `deferred`, `dead_lettered` or `completed`.",
    "subject": "Free text that describes the message, which filters can use.",
    "unique_key": "While an unfinished message of the queue has this key, no other is stored.",
    "visible_at_ms": "The time from which the message can be received.",
    "Failure.delivery": "The number of the delivery, from 1.",
    "Failure.error_class": "The class of the exception.",
    "Failure.failed_at_ms": "The time of the failure.",
    "Failure.message": "The text of the error.",
    # Sending
    "conflict": "Not stored, because the `message_id` was used with different data.",
    "debounce_max_ms": "The longest total delay that repeats can cause; 0 is unlimited.",
    "debounce_ms": (
        "Deliver after this delay. Until then, a repeat with the same `unique_key` replaces the "
        "message and restarts the delay. Not allowed with another delay or a scheduled time."
    ),
    "duplicate": "Not added, because it repeats the message `seq_number` or has replaced it.",
    "scheduled_enqueue_time_ms": "Deliver at this time in the future; 0 is at once.",
    "ttl_ms": "The time to live, limited by that of the queue.",
    "OutgoingMessage.delay_ms": "Deliver after this delay. Not allowed with a scheduled time.",
    "SendRequest.messages": "The messages, which are stored all or none.",
    "SendRequest.queue": "The name of a queue or a topic.",
    "SendResponse.seq_numbers": (
        "One for each message: the original's for a duplicate, the last copy's for a topic, and 0 "
        "for a conflict or if no filter matches."
    ),
    "SendWithOptionsRequest.messages": "The messages, which are stored all or none.",
    "SendWithOptionsRequest.queue": "The name of a queue or a topic.",
    # Receiving and settling
    "backoff": "Deliver again after the growing delay of the queue. Not allowed with `delay_ms`.",
    "delay_ms": "Deliver an abandoned message again after this delay; 0 is at once.",
    "max_messages": "The largest number of messages in the answer: 1 by default, 256 at most.",
    "messages": "The leases of the messages.",
    "ok": "Always true; a failure is an error response.",
    "queue": "The name of the queue.",
    "receive_attempt_id": (
        "A random string. For 30 minutes, a repeated request with it gets those of the same "
        "messages that are still leased; in mode 1 it gets all of them."
    ),
    "receive_mode": "0 receives the messages under leases; 1 deletes them as they are received.",
    "results": "One result for each item of the request, in the same order.",
    "wait_time_ms": "How long to wait if there is no message, at most 20,000.",
    "AbandonedLease.error": "The text of an error, which is recorded with the message.",
    "ExtendRequest.lock_duration_ms": "The duration from now; 0 is that of the queue.",
    "LeaseResult.ok": "False if the lease had ended.",
    "MessagesResponse.messages": "The messages; empty if there are none.",
    "ReceiveDeferredRequest.seq_numbers": (
        "The sequence numbers of the deferred messages. Those that do not fit in a response of "
        "about 32 MiB stay deferred."
    ),
    **dict.fromkeys(
        ("SettleRequest.dead_letter_reason", "RejectedLease.dead_letter_reason"),
        "A short, stable reason, `AppRequested` by default; truncated to 1,000 characters.",
    ),
    **dict.fromkeys(
        ("SettleRequest.dead_letter_description", "RejectedLease.dead_letter_description"),
        "The details of the rejection, for people; truncated to 1,000 characters.",
    ),
    # Tasks
    "args": "The positional arguments of the task, as plain JSON.",
    "attempts": "The number of attempts so far, including a current one.",
    "id": "The id of the result.",
    "idempotency_key": (
        "A string that identifies the call. For 24 hours, a repeated request with it enqueues "
        "nothing and gets the first one's result. Each access key and task has its own keys."
    ),
    "kwargs": "The keyword arguments of the task, as plain JSON.",
    "progress": "Null, or an object with the `fraction` and the `text` that the task has set. "
    "The `fraction` is null during a loop of unknown length.",
    "return_value": "The return value, as plain JSON; null unless the status is `SUCCESSFUL`.",
    "task": "The dotted path of the task's function, such as `shop.tasks.add`.",
    "CallTaskRequest.delay_ms": "Run the task after this delay; 0 is at once.",
    "TaskResult.enqueued_at_ms": "The time at which the task was enqueued.",
    "TaskResult.error_class": "The dotted path of the last exception; empty unless `FAILED`.",
    "TaskResult.finished_at_ms": "The time at which the task succeeded or failed for good.",
    "TaskResult.status": "`READY`, `RUNNING`, or the final `SUCCESSFUL` or `FAILED`.",
    **dict.fromkeys(
        ("CallTaskRequest.wait_time_ms", "GetTaskResultRequest.wait_time_ms"),
        "How long to wait for the task to finish, at most 20,000.",
    ),
    # Inspecting
    "active": "The number of messages that wait for a receiver.",
    "dead_lettered": "The number of dead letters.",
    "deferred": "The number of messages that were set aside.",
    "facts": "The values that the text mentions.",
    "from_seq": "Start at this sequence number.",
    "locked": "The number of messages under a lease.",
    "oldest_message_age_ms": "The age of the oldest active or locked message.",
    "scheduled": "The number of messages that are due later.",
    "text": "The explanation for people: a sentence without its subject.",
    "total": "The number of messages in any state.",
    "GetMessageResponse.message": "The message, without its lock token.",
    "PeekRequest.max": "The largest number of messages: 32 by default, 1,000 at most.",
    "PeekRequest.state": "Only messages in this state, such as `active`; empty for all.",
    "WhyResponse.code": "A stable name of the explanation, such as `leased`.",
    # Queues
    "changed": "False if the queue, the key or the group was in this state already.",
    "config": (
        "The options of the queue; absent ones get their defaults, except `fair` and the limits. "
        "Those keep their values, as do options that the protocol lacks, such as "
        "`backoff_base` and `retain_completed`."
    ),
    "cost_rate": "The same as `rate`, for the total `cost` of the deliveries.",
    "cost_rate_per_key": "The same as `cost_rate`, for each `limit_key`.",
    "dead_letter_on_expire": "Expired messages become dead letters (default), or are deleted.",
    "dedup_window_ms": "How long a `message_id` is remembered; 0 turns deduplication off.",
    "default_ttl_ms": "The time to live, which a message can shorten.",
    "dlq_max_age_ms": "How long dead letters are kept; 0 is as in the settings, -1 is forever.",
    "dlq_max_bytes": "The size limit of the dead letters; 0 is as in the settings, -1 is none.",
    "dlq_max_count": "The count limit of the dead letters; 0 is as in the settings, -1 is none.",
    "duration_ms": "End the pause after this duration. Not allowed with `until_ms`.",
    "everything": "Also delete unfinished messages and dead letters.",
    "fair": "Limit keys and groups take turns.",
    "group": "Only the messages with this `group_id`. Not empty, and not allowed with `key`.",
    "key": "Only the messages with this `limit_key`. Not empty; absent for the whole queue.",
    "kind": "`queue` (default), or `subscription` for the queue of a subscription.",
    "lock_duration_ms": "How long a lease lasts, 30,000 by default.",
    "max_in_flight": "The largest number of leases; 0 is unlimited.",
    "max_in_flight_per_key": "The largest number of leases for each `limit_key`; 0 is unlimited.",
    "name": "The name of the queue or subscription.",
    "ordering_mode": "`standard` (default), `group_fifo` or `strict_fifo`.",
    "queues": "The queues, sorted by name.",
    "rate": "The most deliveries, such as `10/s` or `50/s, 3000/min`; empty is unlimited.",
    "rate_per_key": "The same as `rate`, for each `limit_key`.",
    "until_ms": "End the pause at this future time; without an end, it lasts until `Resume`.",
    "PauseRequest.reason": "A note for operators, of at most 200 characters.",
    "QueueConfig.max_delivery_count": "The delivery limit of a message, 10 by default.",
    "QueueInfo.max_delivery_count": "The delivery limit of a message.",
    # Topics
    "expr": (
        'A filter such as `subject startsWith "order."`; empty matches every message. `body_json` '
        "is empty if the body has more than 256 levels. A case-insensitive regular expression may "
        "have 100 character classes. `a{100}` has an expanded length of 100; with the flag `x` or "
        "a nested class, any repetition in braces counts as 300,000."
    ),
    "filter": "Copy only the messages that match; absent for all.",
    "matched": "True if the filter matches the sample message.",
    "ran": "True if the filter was evaluated for a sample message.",
    "subscriptions": "The subscriptions, sorted by topic and name.",
    "topic": "The name of the topic.",
    "valid": "True if the filter compiles.",
    "TestFilterRequest.message": "A sample message; without one, the filter is only checked.",
    "TestFilterResponse.error": "The reason why the filter is not valid or has failed.",
    # Dead letters
    "discarded": "The number of messages that were discarded.",
    "max": "The largest number of messages; 0 is all.",
    "moved": "The number of dead letters that were redriven.",
    "older_than_ms": "Only messages that have been dead letters for this long.",
    "purged": "The number of dead letters that were deleted.",
    "rate_per_sec": "Schedule this many messages for each second; 0 is all at once.",
    "RedriveRequest.reason": "Only dead letters with this reason; empty for all but `Discarded`.",
    "target": "The queue that gets the messages; empty for their own.",
    "DiscardQueueRequest.error_class": "The class of the last error, without its module.",
    "DiscardQueueRequest.state": "Only messages in this state, such as `active`; empty for all.",
    # The broker
    "backend": "`local file`, `memory`, `libsql` or `postgresql`.",
    "db_size_bytes": "The size of the database.",
    "docs": "The address of the documentation of the protocol.",
    "endpoints": "The paths of the procedures of mqlite's protocol.",
    "health": "The path of the health check.",
    "location": "The file or the server of the database.",
    "metrics": "The path of the metrics.",
    "ping_ms": "The duration of a trivial query.",
    "remote": "True if the database is a server.",
    "schema_version": "The version of the queue's tables.",
    "uptime_ms": "The time since the broker started.",
    "version": "The version of django-mqlite.",
    "DiscoveryCard.auth": "`bearer`, or `none` if the broker requires no key.",
    "DiscoveryCard.description": "A sentence about the broker.",
    "DiscoveryCard.name": "Always `mqlite`.",
    "DiscoveryCard.status": "Always `ok`.",
    "ErrorBody.code": "A stable name for programs, such as `not_found` or `lock_lost`.",
    "ErrorBody.message": "A sentence for people, truncated to 2,000 characters.",
    "StatusResponse.auth": "True if the broker requires a key.",
    "StatusResponse.queues": "The number of queues.",
    "StatusResponse.subscriptions": "The number of subscriptions.",
}
"""The description of each field; `Schema.field` takes precedence over `field`."""


@cache
def document() -> bytes:
    """Return the document as JSON."""
    return msgspec.json.encode(_document(), order="deterministic")


def _document() -> dict[str, Any]:
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "django-mqlite broker",
            "version": __version__,
            "description": DESCRIPTION,
        },
        "servers": [{"url": "."}],
        "security": [{"accessKey": []}],
        "tags": [{"name": _service_of(path)} for path in SERVICES],
        "paths": {**_other_paths(), **{path: _rpc_path(rpc) for path, rpc in RPCS.items()}},
        "components": {
            "schemas": _schemas(),
            "responses": {
                "error": {"description": "The error.", "content": _json_content(wire.ErrorBody)}
            },
            "securitySchemes": {
                "accessKey": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "The secret of an access key, or a root token.",
                }
            },
        },
    }


def _schemas() -> dict[str, Any]:
    kinds = {kind for rpc in RPCS.values() for kind in _kinds_of(rpc) if kind is not None}
    kinds |= {wire.ErrorBody, wire.DiscoveryCard}
    _, schemas = msgspec.json.schema_components(
        sorted(kinds, key=lambda kind: kind.__name__),
        ref_template="#/components/schemas/{name}",
    )
    del schemas["Message"]["additionalProperties"]  # responses may get more fields
    for name, schema in schemas.items():
        for field, value in schema["properties"].items():
            value["description"] = FIELDS.get(f"{name}.{field}") or FIELDS.get(field, "")
            _adapt_for_generators(value)
    return schemas


def _adapt_for_generators(value: dict[str, Any]) -> None:
    """Change the schema of a field so that code generators choose the right type for it."""
    value.pop("default", None)  # openapi-typescript makes a field with a default required
    if value.get("type") == "integer":
        value["format"] = "int64"  # the default of Java and Go, 32 bits, holds no timestamp
        for bound in ("minimum", "maximum"):  # JavaScript would round them
            value.pop(bound, None)
    elif value.get("type") == "object":
        value.setdefault("additionalProperties", True)
    elif value.get("type") == "array":
        value.setdefault("items", {})
    elif "contentEncoding" in value:
        value["format"] = "byte"
    for inner in (*value.get("anyOf", ()), value.get("items")):
        if inner:
            _adapt_for_generators(inner)


def _kinds_of(rpc: Rpc) -> tuple[type | None, type]:
    """Return the types of the request, None if it is ignored, and of the response."""
    hints = get_type_hints(rpc.run)
    return None if rpc.decode is None else hints["request"], hints["return"]


def _service_of(path: str) -> str:
    return path.split("/")[1]


def _rpc_path(rpc: Rpc) -> dict[str, Any]:
    request, response = _kinds_of(rpc)
    summary, _, details = str(getdoc(rpc.run)).partition("\n\n")
    rights = [right for right in (rpc.right, rpc.or_right) if right]
    needs = " or ".join(f"`{right}`" for right in rights)
    operation: dict[str, Any] = {
        "operationId": rpc.path.lstrip("/").replace("/", ".").replace(".", "_"),
        "tags": [_service_of(rpc.path)],
        "summary": summary,
        "description": f"{details}\n\nThe access key needs the right {needs}.".lstrip(),
        "security": [{"accessKey": [right]} for right in rights],
        "responses": {
            "200": {"description": "Success.", "content": _json_content(response)},
            "4XX": {"$ref": "#/components/responses/error"},
            "5XX": {"$ref": "#/components/responses/error"},
        },
    }
    if request is not None:
        content = _json_content(request)
        content["application/json"]["example"] = rpc.example
        operation["requestBody"] = {"required": True, "content": content}
    return {"post": operation}


def _json_content(kind: type) -> dict[str, Any]:
    reference = {"$ref": f"#/components/schemas/{kind.__name__}"}
    return {"application/json": {"schema": reference}}


def _other_paths() -> dict[str, Any]:
    text = {"text/plain": {"schema": {"type": "string"}}}
    anything = {"application/json": {"schema": {"type": "object"}}}
    rights = ("monitor", "manage")
    return {
        "/": _get("getCard", "Describe the broker.", _json_content(wire.DiscoveryCard)),
        "/healthz": _get("getHealth", "Return `ok` if the broker runs.", text),
        "/openapi.json": _get("getOpenapi", "Return this document.", anything),
        "/metrics": _get("getMetrics", "Return the metrics for Prometheus.", text, *rights),
    }


def _get(name: str, summary: str, content: object, *rights: str) -> dict[str, Any]:
    responses: dict[str, Any] = {"200": {"description": "Success.", "content": content}}
    if rights:
        responses["4XX"] = {"$ref": "#/components/responses/error"}
    return {
        "get": {
            "operationId": name,
            "summary": summary,
            "security": [{"accessKey": [right]} for right in rights],
            "responses": responses,
        }
    }
