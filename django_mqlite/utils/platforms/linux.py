"""Linux: facts about processes from /proc, and file watches with inotify."""

import ctypes
import os
from contextlib import suppress
from pathlib import Path

import psutil

IN_ATTRIB = 0x4

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3


def boot_id() -> str | None:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return None


def pid_namespace() -> int:
    try:
        return Path("/proc/self/ns/pid").stat().st_ino
    except OSError:
        return 0


def started_at(pid: int) -> float:
    """Return seconds since the boot. psutil adds the boot time, which moves with the clock."""
    stat = Path(psutil.PROCFS_PATH, str(pid), "stat").read_bytes()
    after_name = stat.rpartition(b")")[2].split()
    return int(after_name[19]) / os.sysconf("SC_CLK_TCK")


def release_freed_blocks(size: int) -> None:
    """Fix the thresholds of glibc, which otherwise raises them and keeps up to 64 MB per thread."""
    with suppress(AttributeError):  # musl has no mallopt()
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(M_MMAP_THRESHOLD, size)
        mallopt(M_TRIM_THRESHOLD, 2 * size)


class FileWatch:
    """A descriptor that becomes readable when the times of one of the files change."""

    def __init__(self, *paths: Path) -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor = int(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "inotify_init1")
        for path in paths:
            if libc.inotify_add_watch(self._descriptor, os.fsencode(path), IN_ATTRIB) < 0:
                self.close()
                raise OSError(ctypes.get_errno(), "inotify_add_watch", str(path))

    def fileno(self) -> int:
        """Return the descriptor, for selectors."""
        return self._descriptor

    def drain(self) -> None:
        """Discard pending events, so that the next change is noticed."""
        with suppress(BlockingIOError):
            os.read(self._descriptor, 4096)

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self._descriptor)
