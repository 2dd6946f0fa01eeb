"""A clock that moves only when a test moves it."""

from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta
from types import TracebackType
from typing import Self

from ..timing import EPOCH, Clock, epoch_ms, machine_ms, use_clock

START = datetime(2026, 1, 1, tzinfo=UTC)
START_MS = epoch_ms(START)

MIN_LAG_MS = 60_000
"""A clock that starts less than this before the real time counts as starting now."""


class FakeClock:
    """A frozen clock that can be moved forward and backward. A `with` block activates it.

    It controls the queue's schedules, leases, backoff and times to live. It does not change the
    time that the project reads from Django or Python. If the project computes a due time from
    timezone.now(), start the clock there: `FakeClock(timezone.now())`.
    """

    def __init__(self, at: datetime = START) -> None:
        self.ms = epoch_ms(at)
        self._start_ms, self._real_start_ms = self.ms, machine_ms()
        self._in_use: list[AbstractContextManager[Clock]] = []

    def now_ms(self) -> int:
        """Return the current time of the clock in epoch milliseconds."""
        return self.ms

    @property
    def now(self) -> datetime:
        """The current time of the clock, as an aware datetime in UTC."""
        return EPOCH + timedelta(milliseconds=self.ms)

    def advance(self, by: timedelta | float) -> None:
        """Move the clock by a timedelta or by seconds, backward if negative."""
        step = by if isinstance(by, timedelta) else timedelta(seconds=by)
        self.ms += step // timedelta(milliseconds=1)

    def _missed_times(self) -> tuple[int, int] | None:
        """Return the range of future times that would have passed after a start in real time."""
        advanced = self.ms - self._start_ms
        if advanced <= 0 or self._real_start_ms - self._start_ms < MIN_LAG_MS:
            return None
        return max(self.ms + 1, self._real_start_ms), machine_ms() + advanced

    def __enter__(self) -> Self:
        using = use_clock(self)
        using.__enter__()
        self._in_use.append(using)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._in_use.pop().__exit__(kind, error, trace)
