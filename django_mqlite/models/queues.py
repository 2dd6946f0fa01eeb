"""Queues, and their subscriptions to topics."""

from datetime import timedelta
from typing import ClassVar

from django.core.validators import MinValueValidator
from django.db import models
from django.utils.translation import gettext_lazy as _

from ..fields import EpochMillisecondsField, MillisecondsField
from ..limits import Rate
from ..managers import QueueManager, SubscriptionManager
from ..queue.support.decorator import async_twin, operation
from ..types import OrderingMode
from .base import GuardedModel
lazy from ..queue import queues


class Queue(GuardedModel):
    """A queue and its configuration."""

    class Kind(models.TextChoices):
        QUEUE = "queue", _("queue")
        SUBSCRIPTION = "subscription", _("subscription")

    name = models.TextField(_("name"), primary_key=True)
    kind = models.TextField(_("kind"), choices=Kind.choices, default=Kind.QUEUE)
    ordering_mode = models.TextField(
        _("ordering mode"),
        choices=[(mode.value, mode.value) for mode in OrderingMode],
        default=OrderingMode.STANDARD.value,
    )
    lock_duration_ms = MillisecondsField(_("lock duration"), minimum=1, default=30_000)
    max_delivery_count = models.BigIntegerField(
        _("maximum delivery count"), default=10, validators=[MinValueValidator(1)]
    )
    backoff_base_ms = MillisecondsField(_("backoff base"), default=1_000)
    backoff_max_ms = MillisecondsField(_("backoff maximum"), default=3_600_000)
    default_ttl_ms = MillisecondsField(
        _("default time to live"), default=0, help_text=_("0 means unlimited.")
    )
    dead_letter_on_expire = models.BooleanField(_("dead-letter on expiry"), default=True)
    dedup_window_ms = MillisecondsField(
        _("deduplication window"), default=0, help_text=_("0 disables deduplication.")
    )
    retain_completed_ms = MillisecondsField(
        _("keep completed messages for"),
        default=0,
        help_text=_("0 deletes completed messages immediately."),
    )
    dlq_max_age_ms = MillisecondsField(_("dead letters: maximum age"), default=0)
    dlq_max_count = models.BigIntegerField(_("dead letters: maximum count"), default=0)
    dlq_max_bytes = models.BigIntegerField(_("dead letters: maximum bytes"), default=0)
    max_in_flight = models.BigIntegerField(
        _("maximum in flight"),
        default=0,
        validators=[MinValueValidator(0)],
        help_text=_("0 means unlimited."),
    )
    rate_count = models.BigIntegerField(_("rate: deliveries"), default=0)
    rate_period_ms = MillisecondsField(_("rate: period"), default=0)
    rate_tokens = models.BigIntegerField(_("rate: tokens"), default=0)
    rate_updated_at = EpochMillisecondsField(_("rate: updated at"))
    paused = models.BooleanField(_("paused"), default=False)
    created_at = EpochMillisecondsField(_("created at"))
    updated_at = EpochMillisecondsField(_("updated at"))
    max_in_flight_per_key = models.BigIntegerField(
        _("maximum in flight per key"),
        default=0,
        validators=[MinValueValidator(0)],
        help_text=_("0 means unlimited."),
    )
    key_rate_count = models.BigIntegerField(_("rate per key: deliveries"), default=0)
    key_rate_period_ms = MillisecondsField(_("rate per key: period"), default=0)
    fair = models.BooleanField(_("fair"), default=False)
    last_turn = models.BigIntegerField(_("last turn"), default=1)

    objects: ClassVar[QueueManager[Queue]] = QueueManager()  # type: ignore[assignment]

    class Meta:
        db_table = "mqlite_queues"
        verbose_name = _("queue")
        verbose_name_plural = _("queues")
        default_permissions = ()
        permissions = [
            ("view_queue", "Can view the overview and queues"),
            ("change_queue", "Can change the options of queues"),
            ("pause_queue", "Can pause and resume queues"),
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def lock_duration(self) -> timedelta:
        """The default duration of a lease."""
        return timedelta(milliseconds=self.lock_duration_ms)

    @property
    def rate(self) -> Rate | None:
        """The maximum delivery rate, such as 100/min; None for no limit."""
        if not self.rate_count:
            return None
        return Rate(count=self.rate_count, period_ms=self.rate_period_ms)

    @property
    def rate_per_key(self) -> Rate | None:
        """The maximum delivery rate of each limit key; None for no limit."""
        if not self.key_rate_count:
            return None
        return Rate(count=self.key_rate_count, period_ms=self.key_rate_period_ms)

    @operation
    def pause(self) -> bool:
        """Pause delivery; enqueueing continues. Return False if already paused.

        Raises QueueNotFound if the queue has been deleted.
        """
        return self._set_paused(True)

    apause = async_twin(pause)

    @operation
    def resume(self) -> bool:
        """Resume delivery. Return False if the queue is not paused. Raises QueueNotFound."""
        return self._set_paused(False)

    aresume = async_twin(resume)

    def _set_paused(self, paused: bool) -> bool:
        return queues.set_paused(Queue.objects.db_manager(self._state.db).database, self, paused)


class Subscription(GuardedModel):
    """A link from `topic` to a queue, which gets a copy of each message that matches `filter`."""

    subscription = models.TextField(_("subscription"), primary_key=True)
    topic = models.TextField(_("topic"))
    filter = models.TextField(_("filter"), default="", blank=True)
    expression = models.TextField(default="", blank=True, editable=False)
    created_at = EpochMillisecondsField(_("created at"))

    objects: ClassVar[SubscriptionManager[Subscription]] = SubscriptionManager()  # type: ignore[assignment]

    class Meta:
        db_table = "mqlite_subscriptions"
        verbose_name = _("subscription")
        verbose_name_plural = _("subscriptions")
        default_permissions = ()
        permissions = [
            ("view_subscription", "Can view subscription"),
            ("add_subscription", "Can add subscription"),
            ("change_subscription", "Can change subscription"),
        ]

    def __str__(self) -> str:
        return f"{self.subscription} of {self.topic}"
