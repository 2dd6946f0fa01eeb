"""The pages of schedules."""

from .model_admin import ScheduleAdmin

__all__ = ["ScheduleAdmin"]
