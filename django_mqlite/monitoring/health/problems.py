"""The value that describes a problem, and the codes of all problems."""

from dataclasses import dataclass

UNSERVED, LATE, STUCK, HUNG = "unserved", "late", "stuck", "hung"
"""The problems of a queue."""

TASK_FAILS, CRASHING, UNKNOWN, IN_DOUBT = "task_fails", "crashing", "unknown_task", "in_doubt"
"""The problems of a task, or of a queue's handler."""

OVERDUE, NOT_LOADED, FAILING, SKIPPING = "overdue", "not_loaded", "failing", "skipping"
"""The problems of a schedule."""

BROKEN_CODE, COPY, SEQUENCE_BEHIND = "broken_code", "copied_database", "sequence_behind"
LOW_DISK_SPACE, WAL_TOO_LARGE, OLD_TRANSACTION = "low_disk_space", "large_wal", "long_transaction"
"""The problems of the whole project."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Work that should happen and does not. Names that do not apply are "".

    `text` says what has stopped and why, and `advice` what to do next. Both are in the active
    language, and never quote a body or the text of a task's error.
    """

    code: str
    text: str
    advice: str
    queue: str = ""
    task: str = ""
    schedule: str = ""
    message: int | None = None
    """The sequence number of the message to look at first."""

    def __str__(self) -> str:
        return f"{self.text} {self.advice}"

    @property
    def key(self) -> str:
        """The identity of the problem, which stays the same while its cause changes.

        For example, an unserved queue becomes a late one when a worker starts.
        """
        if self.code in (UNSERVED, LATE, STUCK, HUNG):
            return f"queue {self.queue}"
        if self.code in (TASK_FAILS, CRASHING, UNKNOWN, IN_DOUBT):
            return f"task {self.queue} {self.task}"
        return f"schedule {self.schedule}" if self.schedule else self.code
