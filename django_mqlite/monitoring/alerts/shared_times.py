"""Times that the processes of one machine share without the database.

They are the modification times of empty files, which need no space on a full disk.
"""

import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path

from django.core.files import locks
from django.db import connections

from ...utils.platforms import system


def temporary_directories() -> Iterator[Path]:
    """Yield the places for the files. Both are used, because neither survives every restart.

    Docker empties the first. Kubernetes and systemd's PrivateTmp empty the second, which may also
    be read-only, or too full for a new directory.
    """
    yield Path("/dev/shm")  # noqa: S108 - the owner of the subdirectory is checked
    with suppress(OSError):
        yield Path(tempfile.gettempdir())


class SharedTimes:
    """Epoch milliseconds by name, or 0. Those that cannot be written stay in this object."""

    def __init__(self, using: str) -> None:
        settings = connections[using].settings_dict
        address = [str(settings.get(name)) for name in ("HOST", "PORT", "NAME", "USER")]
        digest = sha256(ascii(address).encode()).hexdigest()[:16]
        self.name = f"mqlite-outage-{system.user_id()}-{digest}"
        self._unwritten: dict[str, int] = {}

    def __getitem__(self, name: str) -> int:
        if name in self._unwritten:
            return self._unwritten[name]
        for directory in self._directories():
            with suppress(OSError):
                return (directory / name).stat().st_mtime_ns // 1_000_000
        return 0

    def __setitem__(self, name: str, at: int) -> None:
        self._unwritten[name] = at
        for directory in self._directories():
            with suppress(OSError):
                (directory / name).open("ab").close()
                os.utime(directory / name, ns=(at * 1_000_000, at * 1_000_000))
                self._unwritten.pop(name, None)

    @contextmanager
    def lock(self) -> Iterator[bool]:
        """Create the directories. Yield False if another process holds the lock; do not wait."""
        for parent in temporary_directories():
            with suppress(OSError):
                (parent / self.name).mkdir(mode=0o700)
        with ExitStack() as files:
            is_free = True
            for directory in self._directories():
                with suppress(OSError):
                    file = files.enter_context((directory / "lock").open("ab"))
                    is_free = is_free and locks.lock(file, locks.LOCK_EX | locks.LOCK_NB)
            yield is_free

    def _directories(self) -> Iterator[Path]:
        """Yield those that exist, unless another user has created them, or they are links."""
        for parent in temporary_directories():
            with suppress(OSError):
                status = (parent / self.name).lstat()
                if stat.S_ISDIR(status.st_mode) and status.st_uid == system.user_id():
                    yield parent / self.name
