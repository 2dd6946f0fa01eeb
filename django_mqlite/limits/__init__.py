"""The limits of a queue and of its keys, as values. `queue/limits/` applies them.

`rates` reads a rate, `quota` counts the starts of its periods, `pauses` combines pauses, `state`
has all limits of a queue or a key, and `choice` decides which messages may start.
"""

from .rates import Rate, Rates
lazy from .pauses import Pause
lazy from .quota import Quota, Window
lazy from .state import KeyLimits, KeyState, QueueLimits

__all__ = ["KeyLimits", "KeyState", "Pause", "QueueLimits", "Quota", "Rate", "Rates", "Window"]
