"""The records that make it safe to repeat an enqueue, a settle or a claim."""

from typing import Any

from django.db import models

from ..fields import EpochMillisecondsField, IndexedQuerySet


class _Records(models.Manager[Any]):
    _queryset_class = IndexedQuerySet


class Dedup(models.Model):
    """A deduplication key of its queue's window."""

    pk = models.CompositePrimaryKey("queue", "key")
    queue = models.TextField()
    key = models.TextField()
    data_sha256 = models.TextField()
    message = models.BigIntegerField()
    expires_at = EpochMillisecondsField()

    objects = _Records()

    class Meta:
        db_table = "mqlite_dedup"
        default_permissions = ()

    def __str__(self) -> str:
        return self.key


class SettlementReceipt(models.Model):
    """The record of a settled lease, which makes repeating the settle safe."""

    pk = models.CompositePrimaryKey("message", "lock_token")
    message = models.BigIntegerField()
    lock_token = models.TextField()
    queue = models.TextField()
    verb = models.TextField()
    arguments = models.TextField()
    expires_at = EpochMillisecondsField()

    objects = _Records()

    class Meta:
        db_table = "mqlite_settlement_receipts"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.verb} #{self.message}"


class ReceiveAttempt(models.Model):
    """The leases, or the deleted messages, that a claim with an attempt id received."""

    pk = models.CompositePrimaryKey("queue", "attempt_id")
    queue = models.TextField()
    attempt_id = models.TextField()
    leases = models.TextField()
    deleted = models.TextField(null=True)
    expires_at = EpochMillisecondsField()

    objects = _Records()

    class Meta:
        db_table = "mqlite_receive_attempts"
        default_permissions = ()

    def __str__(self) -> str:
        return self.attempt_id
