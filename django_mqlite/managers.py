"""The managers of the models: the public operations of the package.

A manager inherits its operations. Each opens a write transaction or a savepoint, takes the time
under the write lock, executes the store's statements, and sends signals after the commit.

Operations use the database that the routers choose for writing, or that of `db_manager(alias)`.
"""

from django.db import models

from .access_keys.keys import KeyOperations, KeyT
from .monitoring.inspection.find import FindOperations
from .monitoring.statistics.queues import QueueStatsOperations
from .operations.activate import ActivateOperations
from .operations.dead_letters import DeadLetterOperations
from .operations.discard import DiscardOperations
from .operations.empty_and_prune import DeletionOperations
from .queue.delivery.claim import ClaimOperations
from .queue.lookup import LookupOperations
from .queue.queues import QueueOperations
from .queue.sending.enqueue import EnqueueOperations
from .queue.support.base import M, MessageT
from .schedules.control import SCHEDULE_ROWS, ScheduleOperations
from .topics.publish import PublishOperations
from .topics.subscriptions import TopicOperations
from .types import State

__all__ = [
    "AccessKeyManager",
    "DeadLetterManager",
    "MessageManager",
    "QueueManager",
    "ScheduleManager",
    "SubscriptionManager",
]


class MessageManager(
    PublishOperations[MessageT],
    EnqueueOperations[MessageT],
    ClaimOperations[MessageT],
    LookupOperations[MessageT],
    DiscardOperations[MessageT],
    ActivateOperations[MessageT],
    DeletionOperations[MessageT],
    FindOperations[MessageT],
):
    """Enqueue, claim, settle and inspect messages: `Message.objects`.

    - Enqueue: enqueue(), enqueue_many(), publish(), publish_many()
    - Claim under a lease: claim(), claim_deferred(), claim_and_delete(), renew_many()
    - Settle: complete_many(); a claimed message has complete(), abandon(), reject() and defer()
    - Operate: cancel(), run_now(), release(), discard(), activate(); the last two also for many ids
      and for a queue: discard_many(), discard_queue(), activate_many(), activate_queue()
    - Delete: empty_queue(), prune_completed()
    - Inspect: peek(), browse(), find(), explain()

    The `id` of a message is its sequence number (an int) or its message id (a str), such as the id
    of a task's result. A message id raises ValueError if several messages could be meant.
    """


class DeadLetterManager(DeadLetterOperations[MessageT]):
    """Inspect, redrive and purge dead letters: `DeadLetter.objects`.

    - Inspect: peek(), count_by_error()
    - Redrive: redrive() by id, redrive_queue() by queue, age, reason, error class and task,
      redrive_with() another body
    - Delete: purge() by id, purge_queue() by queue, age, reason, error class and task
    """

    def get_queryset(self) -> models.QuerySet[MessageT]:
        return super().get_queryset().filter(state=State.DEAD_LETTERED)


class QueueManager(QueueOperations[M], QueueStatsOperations[M]):
    """Create, configure and count queues: `Queue.objects`.

    - Configure: create_queue(), configure(), create_or_configure(), delete_queue(), and sync() for
      the queues declared in settings
    - Inspect: named(), stats(), stats_of(), overview()

    A single queue has pause() and resume().
    """


class SubscriptionManager(TopicOperations[M]):
    """Subscribe queues to topics: `Subscription.objects`.

    - subscribe() creates a subscription and its queue, or replaces its filter
    - unsubscribe() deletes both

    Message.objects.publish() sends a message to the subscriptions of a topic.
    """


class ScheduleManager(ScheduleOperations[M]):
    """Create, list and control recurring schedules: `Schedule.objects`.

    - Manage: create_schedule(), change_schedule(), delete_schedule()
    - Inspect: statuses(), status()
    - Control: pause(), resume(), run_now()

    A schedule is created at run time, or declared in MQLITE['SCHEDULES'] or with @periodic.
    """

    def get_queryset(self) -> models.QuerySet[M]:
        """Exclude the other rows of the table, such as those of the workers."""
        return super().get_queryset().filter(SCHEDULE_ROWS)


class AccessKeyManager(KeyOperations[KeyT]):
    """Create, check and revoke the access keys of the HTTP broker: `AccessKey.objects`.

    - Create and end: create_key(), revoke()
    - Check: authenticate(); an access key has allows() and a status
    """
