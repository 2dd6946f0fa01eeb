"""The pages of tasks."""

from .model_admin import TaskAdmin

__all__ = ["TaskAdmin"]
