"""Recurring schedules: their records, their ticks, and the dispatcher that enqueues them.

The declaration of a schedule is in `recurrence/`, because the settings contain it.
"""

from ..recurrence import ScheduleOptions

__all__ = ["ScheduleOptions"]
