"""Keep the schedules and counts that `loaddata` loads from referring to later, unrelated messages.

A schedule with overlap="skip" would skip its ticks until such a message had finished.
"""

from ..queue.upkeep.loaddata import reserve_ids
from ..schedules.records import parse_record
from ..schedules.runtime import read_entry
from .statistics.task_counts import from_json


def reserve_ids_in(using: str, key: str, value: str) -> None:
    """Make new messages get higher ids than those in this row of mqlite_meta."""
    kind, _, name = key.partition(":")
    newest = 0
    if kind in ("schedule", "schedule-copy") and (record := parse_record(value)):
        newest = record.last_id
    elif kind == "runtime-schedule" and (entry := read_entry(name, value)):
        newest = entry.record.last_id
    elif kind == "task":
        counts = from_json(value)
        runs = filter(None, (*counts.last_runs, counts.last_failure))
        newest = max((run.id for run in runs), default=0)
    if newest:
        reserve_ids(using, newest)
