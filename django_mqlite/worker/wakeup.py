"""The former place of Wakeup."""

from .. import doorbell
from ..doorbell.wakeup import Wakeup

__all__ = ["Wakeup", "doorbell"]
