"""Queues, and their subscriptions to topics."""

from datetime import datetime, timedelta
from typing import Any, ClassVar, Self

from django.core.validators import MinValueValidator
from django.db import models
from django.utils.translation import gettext_lazy as _

from .. import timing
from ..fields import EpochMillisecondsField, MillisecondsField
from ..limits.pauses import Pause
from ..limits.rates import Rate, Rates
from ..managers import QueueManager, SubscriptionManager
from ..queue.support.decorator import async_twin, operation
from ..timing import Duration, epoch_ms
from ..types import OrderingMode, rates_of
from ..utils.validation import checked_integer, checked_text
from .base import GuardedModel
lazy from ..queue.limits import pauses as pausing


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
    more_rates = models.TextField(_("further rates"), default="", blank=True)
    cost_rates = models.TextField(_("cost rates"), default="", blank=True)
    more_key_rates = models.TextField(_("further rates per key"), default="", blank=True)
    key_cost_rates = models.TextField(_("cost rates per key"), default="", blank=True)
    starts = models.TextField(_("recent starts"), default="", blank=True)
    paused_until = EpochMillisecondsField(_("paused until"))
    next_resume_at = EpochMillisecondsField(_("next end of a pause"))
    has_key_rules = models.BooleanField(_("has paused or configured keys"), default=False)
    backfill_from = models.BigIntegerField(_("backfill from"), default=0)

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

    @classmethod
    def from_db(cls, *args: Any, **options: Any) -> Self:
        """Return the instance, without a pause that is over but that no worker has removed."""
        queue = super().from_db(*args, **options)
        if (until := vars(queue).get("paused_until")) and epoch_ms(until) <= timing.now_ms():
            queue.paused, queue.paused_until = False, None
        return queue

    @property
    def lock_duration(self) -> timedelta:
        """The default duration of a lease."""
        return timedelta(milliseconds=self.lock_duration_ms)

    @property
    def rate(self) -> Rate | Rates | None:
        """The maximum delivery rate, such as 100/min, or several; None for no limit."""
        return rates_of(self)["rate"].as_option

    @property
    def cost_rate(self) -> Rate | Rates | None:
        """The same for the cost of the deliveries."""
        return rates_of(self)["cost_rate"].as_option

    @property
    def rate_per_key(self) -> Rate | Rates | None:
        """The same as `rate`, for each limit key that has none of its own."""
        return rates_of(self)["rate_per_key"].as_option

    @property
    def cost_rate_per_key(self) -> Rate | Rates | None:
        """The same as `cost_rate`, for each limit key that has none of its own."""
        return rates_of(self)["cost_rate_per_key"].as_option

    @operation
    def pause(
        self,
        *,
        key: str | None = None,
        group: str | None = None,
        until: datetime | Duration | None = None,
        reason: str = "",
    ) -> bool:
        """Pause delivery for the queue, one limit `key` or one `group`; enqueueing continues.

        `until` is a time or a duration; by default, the pause lasts until resume(). A second call
        replaces the end, and the `reason` if it has one. Returns False if nothing has changed.

        Raises QueueNotFound if the queue has been deleted, and ValueError for a past `until`.
        """
        using, name = self._alias, self._name
        changed = pausing.pause(using, name, key=key, group=group, until=until, reason=reason)
        return self._refreshed(changed)

    apause = async_twin(pause)

    @operation
    def resume(self, *, key: str | None = None, group: str | None = None) -> bool:
        """End the pause of the queue, one limit `key` or one `group`, even if a task has set it.

        Returns False if there is no such pause. Raises QueueNotFound.
        """
        return self._refreshed(pausing.resume(self._alias, self._name, key=key, group=group))

    aresume = async_twin(resume)

    @operation
    def pauses(self, *, limit: int = 100) -> list[Pause]:
        """Return the pauses of the queue, and then those of its first `limit` groups and keys.

        Raises QueueNotFound.
        """
        return pausing.all_pauses(self._alias, self._name, limit=checked_integer(limit, "limit"))

    apauses = async_twin(pauses)

    @property
    def _alias(self) -> str:
        return Queue.objects.db_manager(self._state.db).database

    @property
    def _name(self) -> str:
        return checked_text(self.pk, "name")

    def _refreshed(self, result: bool) -> bool:
        self.refresh_from_db(using=self._alias, fields=["paused", "paused_until"])
        return result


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
