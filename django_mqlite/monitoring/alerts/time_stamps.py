"""A time that the processes of one machine share without the database.

It is the modification time of an empty file, which needs no space on a full disk.
"""

import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from django.db import connections

from ...utils.platforms import system


def temporary_directories() -> Iterator[Path]:
    """Yield the places for the file. Both are used, because neither survives every restart.

    Docker empties the first. Kubernetes and systemd's PrivateTmp empty the second, which may also
    be read-only.
    """
    yield Path("/dev/shm")  # noqa: S108 - the owner of the file is checked
    with suppress(OSError):
        yield Path(tempfile.gettempdir())


class TimeStamp:
    """Epoch milliseconds, or 0. A time that cannot be written stays in this object."""

    def __init__(self, using: str, suffix: str) -> None:
        settings = connections[using].settings_dict
        address = [str(settings.get(name)) for name in ("HOST", "PORT", "NAME", "USER")]
        digest = sha256(ascii(address).encode()).hexdigest()[:16]
        self.name = f"mqlite-outage-{system.user_id()}-{digest}.{suffix}"
        self._unwritten: int | None = None

    def read(self) -> int:
        if self._unwritten is not None:
            return self._unwritten
        times = (_time_of(directory / self.name) for directory in temporary_directories())
        return next((at for at in times if at is not None), 0)

    def write(self, at: int) -> bool:
        """Store the time; return whether other processes can read it."""
        self._unwritten = at
        for directory in temporary_directories():
            with suppress(OSError):
                if _time_of(path := directory / self.name) is None:
                    path.touch(0o600, exist_ok=False)  # this follows no link
                os.utime(path, ns=(at * 1_000_000, at * 1_000_000))
                self._unwritten = None
        return self._unwritten is None


def _time_of(path: Path) -> int | None:
    """Return the file's time; None if it is missing, a link, or another user's."""
    with suppress(OSError):
        status = path.lstat()
        if stat.S_ISREG(status.st_mode) and status.st_uid == system.user_id():
            return status.st_mtime_ns // 1_000_000
    return None
