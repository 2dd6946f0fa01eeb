"""Tell a step that was inserted before a version from the step of the version's other branch.

A run with a version may meet a new step where its history has the call of version(), or the step
after that call. Running the new step could charge an order twice. The replay therefore skips it and
goes on, without running or recording anything. If it then reaches what it was missing, the skipped
steps are only inserted, and the next delivery runs them. In any other case, the run is postponed.
"""

from contextlib import ExitStack
from typing import Any

from django.db import connections

from ...task_backend.value_errors import Missing
from ...utils.foreign_code import own_wrapper
from ..exceptions import UnknownVersion
from ..journal import Journal
from ..store import Row
from .history import History
from .shields import WORK, Shields

MAX_INSERTED = 1_000
"""Maximum steps that a run skips, in all. A loop might otherwise never end."""

HINT = " (it is older, a flag differs, or that step is new and needs a version of its own)"


class EndOfLookAhead(BaseException):
    """The end of a delivery that has skipped a step. Workflows must not catch it."""


class StandIn(Missing):
    """The value of a skipped step. The code that depends on it cannot be replayed."""

    def __init__(self) -> None:
        """Keep no error, because each use needs a new traceback."""

    @property
    def _error(self) -> BaseException:  # type: ignore[override]
        return EndOfLookAhead()


STAND_IN = StandIn()


def unknown_version(version: Row, problem: str) -> UnknownVersion:
    """Return the error that postpones a run with this version."""
    return UnknownVersion(version.name, int(version.value or 1), problem)


class LookAhead:
    """The steps that a delivery has `skipped`, and the `doubt` that remains about them."""

    def __init__(self, journal: Journal, shields: Shields) -> None:
        self.is_active = False
        self.skipped: list[str] = []
        self.doubt: UnknownVersion | None = None
        self._journal, self._shields = journal, shields
        self._last_version: Row | None = None
        self._successor: str | None = None
        self._has_skipped_work = self._has_ended = False
        self._wrappers = ExitStack()

    def pass_version(self, history: History, version: Row, *, is_retired: bool) -> None:
        """Track a call of version(). Raises EndOfLookAhead."""
        if version.state == "pinned" and not is_retired:
            self._last_version = version
        if self.is_active:
            self._end_if_found(history)

    def skips(self, history: History, name: str, kind: str) -> bool:
        """Return whether to pass the step without running it. Raises EndOfLookAhead."""
        version, self._last_version = self._last_version, None
        recorded = history.recorded.get(name)
        state = recorded.state if recorded and recorded.kind == kind else None
        if name == self._successor:
            self._successor = None
            self._end_if_found(history)
        if state not in (None, "open"):
            return False
        if not self.is_active:
            has_begun = name in history.begun or (kind, state) == ("gather", "open")
            if has_begun or not self._starts_at(history, name, None if state else version):
                return False
        self._skip(history, name, kind, is_open=state == "open")
        return True

    def _starts_at(self, history: History, name: str, last_version: Row | None) -> bool:
        """Start to look ahead if the step may replace work that the run has done or begun."""
        versions, inserted = history.unreached_versions(), self._journal.state.safe_new_steps
        if not (versions or last_version) or name in inserted:
            return False
        if not self._shields.handled_steps().isdisjoint(inserted):
            return False
        self._successor = last_version and history.successor_of(last_version)
        if last_version and self._successor:
            problem = f"then reaches step {name!r} instead of {self._successor!r}"
            self.doubt = unknown_version(last_version, problem + HINT)
        elif versions:
            self.doubt = unknown_version(versions[0], f"reaches step {name!r} without it{HINT}")
        else:
            return False
        self.is_active = True
        for connection in connections.all():
            self._wrappers.enter_context(connection.execute_wrapper(self._refuse_writes))
        return True

    def _skip(self, history: History, name: str, kind: str, *, is_open: bool) -> None:
        """Skip the step, unless it is a wait that the run may not have passed yet."""
        history.reached.update({name} if is_open else ())
        self._has_skipped_work |= kind in WORK
        may_block = is_open or (kind not in WORK and self._has_skipped_work)
        is_beyond = may_block and all(row.kind == "step" for row in history.unreached())
        if is_beyond or len(self.skipped) + len(self._journal.state.safe_new_steps) >= MAX_INSERTED:
            self._end()
        self.skipped.append(name)

    @own_wrapper
    def _refuse_writes(self, execute: Any, sql: Any, *arguments: Any) -> Any:
        """Stop before a write between steps, which may rely on the work of a skipped step."""
        is_read = str(sql).lstrip().upper().startswith("SELECT") and "mqlite_enqueue" not in sql
        if not (is_read or self._journal.message.delivery.own_queries):
            self._end()
        return execute(sql, *arguments)

    def allow_writes(self) -> None:
        """End the check of the queries, because the workflow's function has ended."""
        self._wrappers.close()

    def _end_if_found(self, history: History) -> None:
        if self._successor is None and not history.unreached_versions():
            self.doubt = None
            self._end()

    def _end(self) -> None:
        self._has_ended = True
        raise EndOfLookAhead

    def raise_if_ended(self) -> None:
        """Raise EndOfLookAhead again, in case the project's code has caught it."""
        if self._has_ended:
            raise EndOfLookAhead
