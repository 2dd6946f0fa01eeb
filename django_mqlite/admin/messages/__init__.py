"""The pages of messages."""

from .model_admin import MessageAdmin

__all__ = ["MessageAdmin"]
