"""The pages of queues."""

from .model_admin import QueueAdmin

__all__ = ["QueueAdmin"]
