"""The identity of a process, which is unique across reused pids and containers."""

import os
import socket
from dataclasses import dataclass
from functools import cache

import psutil

from .platforms import system


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessIdentity:
    """A process on this or another machine. `started_at` is that of `system.started_at()`."""

    host: str
    boot_id: str
    pid_namespace: int
    pid: int
    started_at: float

    @property
    def is_here(self) -> bool:
        """True if this process could see it: same boot and same pid namespace."""
        is_same = (self.boot_id, self.pid_namespace) == (boot_id(), pid_namespace())
        return is_same and _is_known(self.boot_id)

    def is_on_other_machine(self, *, seen_at: int) -> bool:
        """Return True if the ids of the machines differ, and a restart does not explain that.

        If only one of the two systems has a boot id, the host name decides.
        """
        known = [boot for boot in (self.boot_id, boot_id()) if _is_known(boot)]
        if len(known) < 2:
            return bool(known) and self.host != socket.gethostname()
        return self.boot_id != boot_id() and not self._is_from_previous_boot(seen_at)

    def is_dead(self, *, seen_at: int) -> bool:
        """Return True if the process is certainly dead; `seen_at` is its last heartbeat in ms."""
        if not self.is_here:
            return self._is_from_previous_boot(seen_at)
        if self == this_process():
            return False
        return not system.pid_exists(self.pid) or self._has_successor

    def _is_from_previous_boot(self, seen_at: int) -> bool:
        """Return True if the process seems to have run on this machine before it was restarted.

        The host name alone does not prove it, because clones of a virtual machine share one. A
        process that has written a heartbeat since this machine started runs on another machine.
        """
        has_boot_ids = _is_known(self.boot_id) and _is_known(boot_id())
        is_other_boot = (
            has_boot_ids and self.boot_id != boot_id() and self.host == socket.gethostname()
        )
        return is_other_boot and seen_at < _earliest_boot_ms()

    @property
    def _has_successor(self) -> bool:
        """True if another process has the pid now, or the process is a zombie."""
        try:
            is_another = abs(system.started_at(self.pid) - self.started_at) > 2
            return is_another or psutil.Process(self.pid).status() == psutil.STATUS_ZOMBIE
        except psutil.Error, OSError:  # hidden from this user, or just ended
            return False


def this_process() -> ProcessIdentity:
    """Return the identity of the calling process."""
    return _process(os.getpid())


@cache  # by pid, so that a forked process does not reuse its parent's entry
def _process(pid: int) -> ProcessIdentity:
    return ProcessIdentity(
        host=socket.gethostname(),
        boot_id=boot_id(),
        pid_namespace=pid_namespace(),
        pid=pid,
        started_at=system.started_at(pid),
    )


HOST_NAME_PREFIX = "boot-of-"


@cache
def boot_id() -> str:
    """Return the boot id of the system, or else a placeholder, which proves nothing."""
    return system.boot_id() or f"{HOST_NAME_PREFIX}{socket.gethostname()}"


def _is_known(boot: str) -> bool:
    return not boot.startswith(HOST_NAME_PREFIX)


# Cached, because on Windows it may be a random number, which has to stay the same in a process.
pid_namespace = cache(system.pid_namespace)


_boot_times: list[float] = []


def _earliest_boot_ms() -> int:
    """Return the earliest time of this machine's start that this process has computed, in ms.

    The system computes it from the wall clock, so it moves whenever the clock is set.
    """
    _boot_times[:] = [min([psutil.boot_time(), *_boot_times])]
    return int(_boot_times[0] * 1_000)


def resident_memory(pid: int) -> int:
    """Return the resident bytes of a process; 0 if it has ended."""
    try:
        return int(psutil.Process(pid).memory_info().rss)
    except psutil.Error, OSError:
        return 0
