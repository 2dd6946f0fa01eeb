"""An optional app that runs Celery's tasks, with the database as their broker.

Celery remains the API. `transport` stores what it publishes, `handler` passes each message to its
tracer, and `runs` commits what the tracer does after the task's body together with the completion.
"""

from .exceptions import NotSupported

__all__ = ["NotSupported"]
