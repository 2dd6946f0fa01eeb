"""The managers of queues, subscriptions, schedules and access keys. `managers.py` exports them."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.db import models
from django.views.decorators.debug import sensitive_variables

from .conf import queue_config
from .queue.support.base import DatabaseManager, require_queue
from .queue.support.decorator import async_twin, operation
from .store.base.rules import RUNTIME_PREFIX
from .tenants.schemas import has_schemas
from .timing import Duration
from .utils.validation import checked_integer, checked_name, checked_text
lazy from .access_keys import keys as access_keys
lazy from .limits import KeyState, QueueLimits
lazy from .monitoring.statistics import queues as statistics
lazy from .queue import queues
lazy from .queue.limits import keys as key_limits
lazy from .schedules import control as schedules
lazy from .schedules import names as schedule_names
lazy from .schedules import own_rows as own_schedules
lazy from .topics import subscriptions
lazy from .types import KeyStats, NewKey, QueueOverview, QueueStats, ScheduleStatus, WorkerRecord

if TYPE_CHECKING:
    from .models import AccessKey, Message

type AnyMessage = Message
"""For public signatures, which users' tools evaluate. An alias is evaluated only on demand."""

SCHEDULE_ROWS = models.Q(key__startswith="schedule:") | models.Q(key__startswith=RUNTIME_PREFIX)
"""The rows of mqlite_meta that are schedules."""


class QueueManager[M: models.Model](DatabaseManager[M]):
    """Create, configure and count queues: `Queue.objects`.

    A single queue has pause() and resume().
    """

    @operation
    def create_queue(self, name: str, **options: Any) -> M:
        """Create the queue `name` with `options`, as in MQLITE['QUEUES'].

        If the queue exists, it gets exactly these options; options that are not passed return to
        their defaults. Use configure() to change some of them.

        Raises ValueError for an invalid name, NameConflict if a topic or a subscription has the
        name, and ImproperlyConfigured for an invalid option, or if the queue has messages and
        would become or stop being strict_fifo.
        """
        name = checked_name(name)
        queues.declare(self.database, name, queue_config(options, f"queue {name!r}"))
        return self.get(name=name)

    acreate_queue = async_twin(create_queue)

    @operation
    def configure(self, name: str, **options: Any) -> M:
        """Change these options of a queue, or of a subscription's queue, and keep the others.

        Raises QueueNotFound, and ImproperlyConfigured as create_queue() does.
        """
        name = checked_text(name, "name")
        queues.configure(self.database, name, options)
        return self.get(name=name)

    aconfigure = async_twin(configure)

    @operation(retries=True)
    def configure_key(self, name: str, key: str, **options: Any) -> KeyState:
        """Give one limit key its own `max_in_flight`, `rate` or `cost_rate`; keep the others.

        Each replaces the queue's limit per key, and None restores that. The limits of the whole
        queue still apply. Raises QueueNotFound, and ImproperlyConfigured for an invalid option.
        """
        return key_limits.configure_key(self.database, checked_text(name, "name"), key, options)

    aconfigure_key = async_twin(configure_key)

    @operation
    def key_state(self, name: str, key: str) -> KeyState:
        """Return the limits of one limit key, their use and its pauses. Raises QueueNotFound."""
        return key_limits.key_state(self.database, checked_text(name, "name"), key)

    akey_state = async_twin(key_state)

    @operation
    def configured_keys(self, name: str, *, after: str = "", limit: int = 100) -> list[KeyState]:
        """Return the keys with their own limits, sorted, from the one that follows `after`.

        Raises QueueNotFound.
        """
        name, limit = checked_text(name, "name"), checked_integer(limit, "limit")
        return key_limits.configured_keys(self.database, name, after=after, limit=limit)

    aconfigured_keys = async_twin(configured_keys)

    @operation
    def create_or_configure(self, name: str, *, kind: str = "queue", **options: Any) -> M:
        """Create the queue `name` with `options`, or update them if it exists.

        If the queue exists, the options that are not passed keep their values. With `kind`
        "subscription" it is the queue of a subscription, which subscribe() normally creates.

        Raises ValueError for an invalid name or kind, NameConflict if a topic or a queue of the
        other kind has the name, and ImproperlyConfigured as create_queue() does.
        """
        name = checked_name(name)
        queues.create_or_configure(self.database, name, kind, options)
        return self.get(name=name)

    acreate_or_configure = async_twin(create_or_configure)

    @operation(retries=True, deletes=True)
    def delete_queue(self, name: str, *, everything: bool = False) -> bool:
        """Delete a queue and its completed messages; return False if it does not exist.

        A queue with unfinished messages or dead letters is deleted only with `everything=True`. Its
        messages are deleted in batches, each in its own transaction. An interrupted call leaves the
        rest; call it again. A handler that is running loses its lease.

        Raises QueueNotDeletable if the queue has unfinished messages or dead letters and
        `everything` is false, belongs to a subscription, or is declared in MQLITE['QUEUES'] or
        TASKS, and MessageReferenced if a foreign key of the project prevents the deletion.
        """
        return queues.delete_queue(self.database, checked_text(name, "name"), everything=everything)

    adelete_queue = async_twin(delete_queue)

    @operation
    def sync(self) -> list[str]:
        """Apply the queues declared in settings to the database; return the changed names.

        Queues named in a tasks backend in TASKS are created with default options if they do not
        exist. Queues that are no longer declared are kept, with their messages.
        """
        return queues.sync(self.database)

    async_ = async_twin(sync)

    @operation
    def named(self, name: str) -> M:
        """Return the queue with this name. Raises QueueNotFound, which suggests a similar name."""
        name = checked_text(name, "name")
        require_queue(self.connection, name)
        return self.get(name=name)

    anamed = async_twin(named)

    @operation
    def limits(self, name: str) -> QueueLimits:
        """Return the queue's limits and their current use. Raises QueueNotFound."""
        return statistics.limits_of(self.database, checked_text(name, "name"))

    alimits = async_twin(limits)

    @operation
    def busiest_keys(self, name: str, *, limit: int = 10) -> list[KeyStats]:
        """Return the queue's limit keys with the most messages; in a fair queue, groups too.

        A message counts as waiting if it is active, is scheduled for its key's next token, or is
        behind another of its group. The cost grows with the number of these messages. The list is
        empty unless the queue is fair or has a limit per key. Raises QueueNotFound.
        """
        name, limit = checked_text(name, "name"), checked_integer(limit, "limit")
        return statistics.busiest_keys(self.database, name, limit=limit)

    abusiest_keys = async_twin(busiest_keys)

    @operation
    def stats(self) -> list[QueueStats]:
        """Return the number of messages per state for every queue, sorted by queue name."""
        return statistics.queue_stats(self.database)

    astats = async_twin(stats)

    @operation
    def stats_of(self, name: str) -> QueueStats:
        """Return the number of messages per state for one queue. Raises QueueNotFound."""
        return statistics.queue_stats(self.database, checked_text(name, "name"))[0]

    astats_of = async_twin(stats_of)

    @operation
    def overview(
        self, workers: Sequence[WorkerRecord] | None = None, *, queue: str | None = None
    ) -> list[QueueOverview]:
        """Return each queue's depth, workers, and deliveries in the last hour and day.

        Sorted by name. Workers count the deliveries: messages settled by other programs are not
        included, and the last 15 seconds may be missing. `workers` are the live workers, if the
        caller has read them already. With `queue`, only that queue is counted; raises
        QueueNotFound.
        """
        queue = None if queue is None else checked_text(queue, "queue")
        return statistics.overview(self.database, workers, queue)

    aoverview = async_twin(overview)


class SubscriptionManager[M: models.Model](DatabaseManager[M]):
    """Subscribe queues to topics: `Subscription.objects`.

    Message.objects.publish() sends a message to the subscriptions of a topic.
    """

    @operation
    def subscribe(
        self,
        topic: str,
        subscription: str,
        *,
        filter: str | None = "",
        expression: str = "",
        **options: Any,
    ) -> M:
        """Copy messages that are published to `topic` into the queue `subscription`.

        `filter` is a CEL expression over the message's properties; '' matches every message, and
        None keeps the filter of a subscription that exists. `expression` is what the filter was
        translated from, if it was, and is only kept for display.
        `options` configure the queue, as in MQLITE['QUEUES']. A queue of kind "subscription" that
        belongs to no topic is used with its messages and configuration. Subscribing again only
        replaces the filter. In both cases, options are refused.

        In a filter, size() counts the bytes of a text and length() its characters, and
        `member(properties, 'country')` is null if the property is missing. Loops cannot be nested;
        use `in` instead: `subject_parts.exists(part, part in ['eu', 'ch'])`. Other writers do not
        wait while filters run, unless publish() is called inside a transaction on SQLite.

        Raises NameConflict if one of the names is taken, and ValueError for an invalid name or
        filter; nothing is stored in either case.
        """
        topic, subscription = checked_name(topic), checked_name(subscription)
        subscriptions.subscribe(
            self.database, topic, subscription, options, filter=filter, expression=expression
        )
        return self.get(subscription=subscription)

    asubscribe = async_twin(subscribe)

    @operation(retries=True)
    def unsubscribe(self, subscription: str) -> bool:
        """Delete the subscription and its queue with all messages; return False if neither exists.

        The messages are deleted in batches, each in its own transaction. An interrupted call
        leaves a queue without a subscription; call it again to delete the rest. If another program
        subscribes the queue meanwhile, it is kept with the rest of its messages.
        """
        return subscriptions.unsubscribe(self.database, checked_text(subscription, "subscription"))

    aunsubscribe = async_twin(unsubscribe)


class ScheduleManager[M: models.Model](DatabaseManager[M]):
    """Create, list and control recurring schedules: `Schedule.objects`.

    A schedule is created at run time, or declared in MQLITE['SCHEDULES'] or with @periodic.
    The name of one that is created inside a tenant belongs to that tenant.
    """

    def get_queryset(self) -> models.QuerySet[M]:
        """Exclude the other rows of the table, such as those of the workers."""
        rows = super().get_queryset().filter(SCHEDULE_ROWS)
        return own_schedules.OfTenant.restrict(rows) if self._is_scoped and has_schemas() else rows

    @property
    def _names(self) -> schedule_names.Names:
        return schedule_names.current_names() if self._is_scoped else schedule_names.Names()

    @operation
    def create_schedule(self, name: str, **options: Any) -> ScheduleStatus:
        """Store a schedule, in the caller's transaction if there is one, and return its status.

        `options` are those of MQLITE['SCHEDULES']. `task` is a task of a task module, or its path.
        The options are stored as JSON of at most 64 KiB and 100 levels, with the time zone of
        `cron`. The schedule starts with its next tick; running workers need no restart.
        Each tick has the properties that the middleware returns now, such as the tenant.

        Raises ScheduleExists, QueueNotFound, PriorityRefused, and a TypeError or ValueError that
        names the invalid option or the argument that the task does not accept.
        """
        return schedules.create_schedule(self, self._names, name, options)

    acreate_schedule = async_twin(create_schedule)

    @operation(retries=True)
    def change_schedule(self, name: str, **options: Any) -> ScheduleStatus:
        """Change options of a schedule created at run time, and return its status.

        The other options and a pause remain, and None removes an option. `cron` and `every` replace
        each other. After a change of its timing, the schedule waits for its next tick. Joins the
        caller's transaction.

        Raises ScheduleNotFound, ValueError for a declared schedule, and the errors of
        create_schedule().
        """
        return schedules.change_schedule(self.database, self._names, name, options)

    achange_schedule = async_twin(change_schedule)

    @operation(retries=True)
    def delete_schedule(self, name: str) -> bool:
        """Delete a schedule created at run time; return False if there is none with this name.

        Messages that it has enqueued remain. Joins the caller's transaction. Raises ValueError for
        a declared schedule.
        """
        return schedules.delete_schedule(self.database, self._names, name)

    adelete_schedule = async_twin(delete_schedule)

    @operation
    def statuses(
        self, *, search: str = "", after: str = "", limit: int | None = None
    ) -> list[ScheduleStatus]:
        """Return the status of every schedule, sorted by name. Reads only.

        `search` selects the names that contain it, ignoring case. Each status costs a few queries,
        so read many schedules in pages of `limit`, and pass the last name of a page as `after`.

        Raises HandlersNotImported, and ImproperlyConfigured for an invalid declared schedule.
        """
        return schedules.statuses(
            self.database, self._names, search=search, after=after, limit=limit
        )

    astatuses = async_twin(statuses)

    @operation
    def status(self, name: str) -> ScheduleStatus:
        """Return a schedule's status. Raises ScheduleNotFound, which suggests a similar name."""
        return schedules.status(self.database, self._names, name)

    astatus = async_twin(status)

    @operation(retries=True)
    def pause(self, name: str) -> bool:
        """Stop the schedule until resume(); return False if it is already paused.

        Ticks during the pause are never enqueued. Raises ScheduleNotFound.
        """
        return schedules.set_paused(self.database, self._names, name, True)

    apause = async_twin(pause)

    @operation(retries=True)
    def resume(self, name: str) -> bool:
        """Resume the schedule from its next tick; return False if the schedule is not paused."""
        return schedules.set_paused(self.database, self._names, name, False)

    aresume = async_twin(resume)

    @operation(retries=True)
    def rewind(self, name: str) -> bool:
        """Restart a schedule that has stopped because the clock was set back; else return False.

        Ticks that were enqueued while the clock was ahead are enqueued again when they are due.
        Raises ScheduleNotFound.
        """
        return schedules.rewind(self.database, self._names, name)

    arewind = async_twin(rewind)

    @operation(retries=True)
    def run_now(self, name: str) -> AnyMessage | None:
        """Enqueue the schedule's message now, and return it; the next tick does not change.

        Returns None, and enqueues nothing, if the previous message is unfinished and the schedule
        has `overlap` "skip", or if the task is unique and the same call is unfinished. Works even
        while the schedule is paused. Raises ScheduleNotFound, and the errors of enqueue().
        """
        return schedules.run_now(self.database, self._names, name)

    arun_now = async_twin(run_now)


class AccessKeyManager[KeyT: AccessKey](DatabaseManager[KeyT]):
    """Create, check and revoke the access keys of the HTTP broker: `AccessKey.objects`."""

    @sensitive_variables()
    @operation
    def create_key(  # noqa: PLR0913 - a keyword for each right
        self,
        name: str,
        *,
        send: Iterable[str] = (),
        listen: Iterable[str] = (),
        manage: Iterable[str] = (),
        tasks: Iterable[str] = (),
        monitor: Iterable[str] = (),
        call: Iterable[str] = (),
        expires_in: Duration | None = None,
    ) -> NewKey:
        """Create an access key; return it and its secret, which is not stored.

        `send`, `listen`, `manage`, `tasks` and `monitor` are patterns of queue and topic names,
        such as "orders*". `call` has patterns of task paths, such as "shop.tasks.*": the key may
        call these tasks and read their results. A key needs at least one right.
        `expires_in`: a timedelta or seconds; None means that the key does not expire.

        Raises AccessKeyExists if the name is taken, TypeError or ValueError for an invalid name or
        pattern.
        """
        rights = (send, listen, manage, tasks, monitor, call)
        return access_keys.create_key(self.using(self.database), name, rights, expires_in)

    acreate_key = async_twin(create_key)

    @sensitive_variables()
    @operation
    def authenticate(self, secret: str) -> KeyT | None:
        """Return the valid access key with this secret; None if there is none.

        A key that was read is used for two seconds without reading it again, so a revocation takes
        effect within that time. Records the use of the key at most once a minute.
        """
        key = self.find_key(secret)
        if key is not None:
            self.record_use(key)
        return key

    @sensitive_variables()
    async def aauthenticate(self, secret: str) -> KeyT | None:
        """Run authenticate() from a coroutine; no frame of an error report shows the secret."""
        return await sync_to_async(sensitive_variables()(lambda: self.authenticate(secret)))()

    @sensitive_variables()
    @operation
    def find_key(self, secret: str) -> KeyT | None:
        """Return the same key as authenticate(), without recording its use. Reads only."""
        return access_keys.find_key(self, secret)

    @sensitive_variables()
    async def afind_key(self, secret: str) -> KeyT | None:
        """Run find_key() from a coroutine; no frame of an error report shows the secret."""
        return await sync_to_async(sensitive_variables()(lambda: self.find_key(secret)))()

    @operation
    def record_use(self, key: KeyT) -> None:
        """Record the use of the key, unless it was recorded in the last minute.

        A failure is logged and does not matter: a request must not fail because of it.
        """
        access_keys.record_use(self.database, key)

    arecord_use = async_twin(record_use)

    @operation
    def revoke(self, name: str) -> bool:
        """Revoke an access key permanently; return False if it was already revoked.

        It takes effect within 5 seconds, in every process. Raises AccessKeyNotFound.
        """
        return access_keys.revoke(self.database, name)

    arevoke = async_twin(revoke)
