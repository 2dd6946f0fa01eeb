"""The progress bar of long commands."""

import shutil
import threading
from functools import partial
from types import SimpleNamespace
from typing import Any, Self

from django.core.management.base import OutputWrapper
from tqdm import tqdm

MAX_WIDTH = 80


class ProgressBar(tqdm):  # type: ignore[type-arg]  # only the stubs are generic
    """A bar that leaves no thread or process behind in a program that uses call_command()."""

    monitor_interval = 0

    @classmethod
    def on(cls, stream: OutputWrapper, *, unit: str, total: int) -> Self:
        """Return a bar that erases itself at its end, and is hidden unless on a terminal."""
        file: Any = SimpleNamespace(
            write=partial(stream.write, style_func=str, ending=""),  # no color and no line feed
            flush=stream.flush,
            encoding=getattr(stream, "encoding", None),
        )
        return cls(
            desc=unit,
            total=total,
            # Not {total}, which becomes None if the work exceeds the estimate.
            bar_format=f"{{desc}} |{{bar}}| {{n:,}}/{total:,}",
            file=file,
            ncols=min(shutil.get_terminal_size().columns - 1, MAX_WIDTH),
            miniters=1,
            leave=False,
            disable=not stream.isatty(),
        )

    def advance_to(self, done: int) -> None:
        self.update(done - self.n)
        self.n = done  # a hidden bar does not count


# The default lock is one of multiprocessing, which starts a process and fixes the start method.
ProgressBar.set_lock(threading.RLock())
