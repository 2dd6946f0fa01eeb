"""The recorded steps of a run, and how far the current replay has come through them."""

from collections import defaultdict
from collections.abc import Iterable

from ... import timing
from ..store import BATCH, CANCEL, STATE, Row
from .run_state import UNKNOWN_STEP, RunState
from .shields import WORK


class History:
    """The steps that earlier deliveries have `recorded` or only `begun`, and those `reached`."""

    def __init__(self, rows: Iterable[Row], state: RunState) -> None:
        self.recorded: dict[str, Row] = {}
        self.children: defaultdict[str, list[Row]] = defaultdict(list)
        self.early_events: set[str] = set()
        for row in rows:
            if row.position:
                self.children[row.name].append(row)
            elif row.kind == "wait" and not row.ordinal:
                self.early_events.add(row.name)
            elif row.name not in (BATCH, CANCEL, STATE):
                self.recorded[row.name] = row
        self.begun = set(state.begun) - self.recorded.keys()
        self.reached: set[str] = set()
        self.count = len(self.recorded)
        self._steps = sorted(self.recorded.values(), key=lambda row: row.ordinal)
        self._pinned = [row for row in self._steps if row.state == "pinned"]
        last = self._steps[-1].ordinal if self._steps else 0
        self._last = {row.name for row in self._steps if row.ordinal == last > 0}
        work = max((row.ordinal for row in self._steps if row.kind in WORK), default=0)
        self.since_work = {row.name for row in self._steps if row.ordinal >= work > 0}
        if state.ordinal > last:
            self._last = self.since_work = set(self.begun)
        self.ordinal = max(1, last, state.ordinal)  # the members of a batch have the ordinal 1

    def reach(self, name: str, kind: str) -> Row:
        """Return the recorded step, or a new open one."""
        self.reached.add(name)
        if name in self.recorded:
            return self.recorded[name]
        self.count += 1
        if kind == "version":
            return Row(name, kind, "open", started_at=timing.now_ms())
        if UNKNOWN_STEP in self.begun:
            self.begun = {name} if kind == "step" else set()
        self.ordinal += 1
        return Row(name, kind, "open", ordinal=self.ordinal, started_at=timing.now_ms())

    def unreached(self) -> list[Row]:
        """Return the recorded steps, without versions, that come later or have been removed."""
        return [row for row in self._steps if row.ordinal and row.name not in self.reached]

    def unreached_versions(self) -> list[Row]:
        """Return the versions that the code must know, but has not asked for yet."""
        return [row for row in self._pinned if row.name not in self.reached]

    def successor_of(self, version: Row) -> str | None:
        """Return the first step with an effect that followed the version just reached."""
        current = max((row.ordinal for row in self._steps if row.name in self.reached), default=0)
        for row in self.unreached():
            if row.kind in WORK and row.ordinal > current and row.started_at >= version.started_at:
                return row.name
        return min(self.begun - self.reached - {UNKNOWN_STEP}, default=None)

    @property
    def may_have_passed(self) -> bool:
        """True unless the run is certainly at this point for the first time."""
        return bool(self.begun - self.reached or self.unreached())

    @property
    def steps_ahead(self) -> set[str]:
        """The steps at which the previous delivery ended, unless this one has reached them."""
        return self._last - self.reached

    @property
    def is_repeating(self) -> bool:
        """True until the replay reaches a new step, or the one at which the last delivery ended."""
        return self.count == len(self.recorded) and bool(self.steps_ahead)

    @property
    def has_work_ahead(self) -> bool:
        """True if the replay has yet to reach the last step with an effect, or a later one."""
        return bool(self.since_work) and self.since_work.isdisjoint(self.reached)
