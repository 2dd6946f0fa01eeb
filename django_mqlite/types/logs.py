"""The log of an attempt."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple


class LogLine(NamedTuple):
    """A log record. `text` includes the traceback of an exception, and `number` counts from 1."""

    time: datetime
    level: str
    logger: str
    text: str
    number: int

    def __str__(self) -> str:
        """Indent further lines, so that a text cannot pass for another record."""
        line = f"{self.time:%H:%M:%S}.{self.time.microsecond // 1_000:03} {self.level} "
        return f"{line}{self.logger}: {self.text}".replace("\n", "\n    ")


def missing_lines(count: int) -> str:
    return f"… {count:,} {'line is' if count == 1 else 'lines are'} missing …"


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptLog:
    """The records that were kept of one attempt. `str()` returns them as text.

    `list_size` is the number of calls that share this log, if a bulk task ran them as a list.
    """

    attempt: int
    lines: tuple[LogLine, ...] = ()
    list_size: int = 1

    @property
    def missing(self) -> int:
        """The number of records between the first and the last ones that exceeded the limit."""
        return self.lines[-1].number - len(self.lines) if self.lines else 0

    def format(self, gap: Callable[[int], str] = missing_lines) -> str:
        texts, expected = [], 1
        for line in self.lines:
            if line.number > expected:
                texts.append(gap(line.number - expected))
            texts.append(str(line))
            expected = line.number + 1
        return "\n".join(texts)

    def __str__(self) -> str:
        return self.format()
