"""The SQL of the table of steps. `common` declares it, and each database has a module."""

from ...store import FeatureStore
from .common import Steps
from .postgresql import PostgreSQLSteps
from .rows import BATCH, CANCEL, EVENT, IN_DOUBT, INTERRUPTION, STATE, Counts, Row, RunStatus
from .sqlite import SQLiteSteps

__all__ = [
    "BATCH",
    "CANCEL",
    "EVENT",
    "INTERRUPTION",
    "IN_DOUBT",
    "STATE",
    "Counts",
    "Row",
    "RunStatus",
    "Steps",
    "steps_of",
]


steps_of = FeatureStore[Steps](SQLiteSteps, PostgreSQLSteps)
