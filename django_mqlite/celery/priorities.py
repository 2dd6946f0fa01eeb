"""The order of a project's priorities: Redis runs 0 first, and RabbitMQ the highest number."""

from typing import Any
from weakref import WeakSet

from ..utils.foreign_code import get_logger

logger = get_logger("django_mqlite")

REDIS_PRIORITIES = {"priority_steps", "queue_order_strategy"}
"""The transport options of a project that has used priorities on Redis."""

REDIS_OPTIONS = {
    "fanout_patterns", "fanout_prefix", "global_keyprefix", "master_name", "sep",
    "visibility_timeout",
}  # fmt: skip
"""Other options that RabbitMQ lacks. SQS has `visibility_timeout` too, but no priorities."""

_warned: WeakSet[Any] = WeakSet()


def priority_sign(app: Any) -> int:
    """Return -1 if the project's priorities are those of Redis. Warn once if that is unknown."""
    if options_that_set_order(app):
        return -1
    if app not in _warned and not _has_max_priority(app):
        _warned.add(app)
        logger.warning(
            "Celery tasks with a higher priority run first, which is the opposite of Redis. To run "
            "0 first, end celery.py with app.conf.broker_transport_options['priority_steps'] = "
            "list(range(10)). To keep this order, set app.conf.task_queue_max_priority = 10"
        )
    return 1


def options_that_set_order(app: Any) -> set[str]:
    """Return the project's transport options because of which priority 0 runs first."""
    options = set(app.conf.broker_transport_options or ())
    hints = options & REDIS_OPTIONS
    return options & REDIS_PRIORITIES or (set() if hints and _has_max_priority(app) else hints)


def _has_max_priority(app: Any) -> bool:
    """Return whether the project has turned on RabbitMQ's priorities."""
    queues = list(app.amqp.queues.values())
    return any(q.max_priority or "x-max-priority" in (q.queue_arguments or ()) for q in queues)
