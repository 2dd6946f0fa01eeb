"""Guards against ORM calls that would bypass the operations. Each error names the one to use."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NoReturn

from django.db import OperationalError, connections, models

from ...fields import IndexedQuerySet
from ...store.base.statement import with_any_text
from ...types import QueueConfig

CREATED_BY: Mapping[str, str] = {
    "AccessKey": "AccessKey.objects.create_key()",
    "Message": "Message.objects.enqueue() or enqueue_many()",
    "MetaEntry": "Schedule.objects.create_schedule(), MQLITE['SCHEDULES'] or @periodic",
    "Queue": "Queue.objects.create_queue()",
    "Subscription": "Subscription.objects.subscribe()",
}

SETTLE = (
    "complete(), abandon(), reject() or defer() of a claimed message, or discard(), activate() or "
    "retry() of a query set"
)
CLAIM = "Message.objects.claim(), or renew() and the other operations of a claimed message"
ENQUEUE = "Message.objects.enqueue(), which sets it once"
SUBSCRIBE = "Subscription.objects.subscribe() or unsubscribe()"

COLUMN_OPERATIONS: Mapping[str, Mapping[str, str]] = {
    "AccessKey": {
        **dict.fromkeys(
            ("name", "digest", "rights", "created_at", "expires_at"),
            "AccessKey.objects.create_key(), which sets it once",
        ),
        "last_used_at": "AccessKey.objects.authenticate()",
        "revoked_at": "revoke() of the access key",
    },
    "Message": {
        **dict.fromkeys(
            (
                *("id", "line", "blocked", "group_id", "enqueued_at", "expires_at"),
                *(
                    "max_delivery_count",
                    "message_id",
                    "unique_key",
                    "limit_key",
                    "cost",
                    "debounce_until",
                    "content_type",
                    "properties",
                    "body",
                ),
            ),
            ENQUEUE,
        ),
        **dict.fromkeys(
            (
                *("locked_at", "locked_until", "lock_token", "locked_by", "delivery_count"),
                *("interruptions", "uncounted_retries", "turn"),
            ),
            CLAIM,
        ),
        **dict.fromkeys(("state", "finished_at", "kept_until"), SETTLE),
        **dict.fromkeys(
            ("dead_letter_reason", "dead_letter_description", "errors", "error_class", "result"),
            SETTLE,
        ),
        "log": SETTLE,
        "progress": "set_progress() of a claimed message",
        "queue": "reschedule(queue=…) or retry(into=…)",
        "visible_at": "reschedule(run_after=…)",
        "priority": "reschedule(priority=…)",
    },
    "MetaEntry": dict.fromkeys(("key", "value"), "change_schedule(), pause() or resume()"),
    "Queue": {
        **dict.fromkeys(QueueConfig.__annotations__, "Queue.objects.configure()"),
        **dict.fromkeys(("rate_tokens", "rate_updated_at", "starts"), CLAIM),
        **dict.fromkeys(("last_turn", "backfill_from"), CLAIM),
        "name": "Queue.objects.create_queue()",
        "kind": "Queue.objects.create_queue() or Subscription.objects.subscribe()",
        **dict.fromkeys(
            ("paused", "paused_until", "next_resume_at", "has_key_rules"),
            "pause() or resume() of the queue",
        ),
    },
    "Subscription": dict.fromkeys(("subscription", "topic", "filter", "expression"), SUBSCRIBE),
}
"""The operations that change a column, by model and column. Other columns can be updated freely."""


class GuardedQuerySet[M: models.Model](IndexedQuerySet[M]):
    """A query set that raises TypeError on creating rows or updating guarded columns."""

    def _fetch_all(self) -> None:
        read_any_text(self.db, super()._fetch_all)

    def create(self, **values: Any) -> NoReturn:
        refuse_create(self.model, "objects.create()")

    def bulk_create(self, *args: Any, **options: Any) -> NoReturn:
        refuse_create(self.model, "objects.bulk_create()")

    def update(self, **values: Any) -> int:
        refuse_columns(self.model, "update()", values)
        return super().update(**values)


def read_any_text(using: str, read: Callable[[], None]) -> None:
    """Read again if a text is not UTF-8: decoding in Python would slow large query sets down."""
    try:
        return read()
    except OperationalError as error:
        if not str(error).startswith("Could not decode to UTF-8"):
            raise
    return with_any_text(connections[using], read)


def refuse_create(model: type[models.Model], how: str) -> NoReturn:
    """Raise a TypeError that names the operation that creates rows of the model."""
    name = _table_model_name(model)
    shown = model.__name__ if name == "MetaEntry" else name
    raise TypeError(f"{shown}: {how} would bypass the queue's rules. Use {CREATED_BY[name]}.")


def refuse_columns(model: type[models.Model], how: str, columns: Iterable[str]) -> None:
    name = _table_model_name(model)
    for column in columns:
        operation = COLUMN_OPERATIONS[name].get(model._meta.pk.name if column == "pk" else column)
        if operation is not None:
            raise TypeError(
                f"{name}: {how} of {column!r} would bypass the queue's rules. Use {operation}."
            )


def _table_model_name(model: type[models.Model]) -> str:
    """Return the name of the model that has the table, because its rules apply to a proxy too."""
    return (model._meta.concrete_model or model).__name__
