"""A mutant, its verdict, and the files in which a run keeps its results."""

import json
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Self

from tests.support.source import ROOT

RESULTS = ROOT / "build" / "mutants"
DATABASES = ("sqlite", "postgresql")


class Verdict(StrEnum):
    CAUGHT = "caught"
    PLAN = "caught only by a plan"
    INVALID = "invalid"
    SURVIVED = "survived"


DETECTED = (Verdict.CAUGHT, Verdict.PLAN)


@dataclass(frozen=True, kw_only=True)
class Mutant:
    name: str
    """The key in the lists of survivors."""
    places: tuple[str, ...]
    """A test has to reach one of these statements to notice the mutant."""
    folder: str = "store"
    databases: tuple[str, ...] = DATABASES

    def apply(self) -> None:
        """Plant the fault in this process."""
        raise NotImplementedError

    def control(self) -> Self:
        """Return a harmless change of the same code. A test that it fails proves nothing."""
        raise NotImplementedError

    def verdict(self, failed_test: str) -> Verdict:
        """Return the meaning of a failure, in the process that has the fault."""
        return Verdict.CAUGHT


def load(path: Path) -> dict[str, Any]:
    return json.loads(path.read_text()) if path.exists() else {}


def save(path: Path, content: dict[str, Any]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.with_suffix(".new").write_text(json.dumps(content))
    path.with_suffix(".new").replace(path)
