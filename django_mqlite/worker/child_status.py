"""The shared memory through which a child reports to its supervisor. Must not import models.

The supervisor can read it while the child holds the GIL, after its death, and without the database.
"""

import time
import zlib
from ctypes import Structure, c_bool, c_double, c_int64
from multiprocessing.sharedctypes import RawArray, RawValue

from ..delivery import Delivery


class ChildStatus(Structure):
    """The state of a child. `alive_at` is the monotonic time at which it last ran Python code."""

    _fields_ = (
        ("has_started", c_bool),
        ("is_busy", c_bool),
        ("is_retiring", c_bool),
        ("alive_at", c_double),
    )


class Slot(Structure):
    """A delivery; `deadline` is 0 while no timeout applies.

    One that ends overdue keeps its deadline, because the child may exit before it records that.
    """

    _fields_ = (
        ("is_running", c_bool),
        *((name, c_int64) for name in ("id", "key", "deadline", "timeout_ms")),
    )


def key_of(token: str | None) -> int:
    """Return the number that distinguishes a delivery from others of the same message."""
    return zlib.crc32((token or "").encode())


class SharedMemory:
    """The status of a child and the deadlines of its deliveries."""

    def __init__(self, threads: int) -> None:
        self.status = RawValue(ChildStatus)
        self.slots = RawArray(Slot, 2 * threads)  # a lost claim can exceed the threads
        self._free = list(range(len(self.slots)))
        self._used: dict[Delivery, int] = {}

    def beat(self) -> None:
        """Report that no handler holds the GIL."""
        self.status.alive_at = time.monotonic()

    def publish(self, id: int, delivery: Delivery) -> None:
        """Report the deadline of a delivery of this message, or its end."""
        self.beat()
        if delivery not in self._used:
            try:
                self._used[delivery] = self._free.pop()
            except IndexError:
                return
        slot = self.slots[self._used[delivery]]
        slot.is_running = not delivery.has_ended
        if slot.is_running or slot.deadline >= delivery.clock():
            slot.deadline, slot.timeout_ms = delivery.deadline or 0, delivery.timeout_ms or 0
            slot.id, slot.key = id, key_of(delivery.token)
        if delivery.has_ended:
            self._free.append(self._used.pop(delivery))

    def overdue(self, now_ms: int) -> dict[tuple[int, int], int]:
        """Return the timeouts of the deliveries that are overdue at this time, by id and key."""
        return {(s.id, s.key): s.timeout_ms for s in self.slots if 0 < s.deadline < now_ms}
