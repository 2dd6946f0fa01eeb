"""The record of what tasks have done, and the gates that they wait at, outside the database."""

import json
import os
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple


class Entry(NamedTuple):
    event: str
    name: str
    pid: int
    time: float


@dataclass(frozen=True)
class Ledger:
    directory: Path

    def record(self, event: str, name: str) -> None:
        with (self.directory / "ledger").open("a") as file:
            file.write(json.dumps([event, name, os.getpid(), time.time()]) + "\n")

    def entries(self, event: str | None = None, prefix: str = "") -> list[Entry]:
        """Return the entries with this event whose names have the prefix, oldest first."""
        path = self.directory / "ledger"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        entries = [Entry(*json.loads(line)) for line in lines]
        return [e for e in entries if event in (None, e.event) and e.name.startswith(prefix)]

    def counts(self, event: str, prefix: str = "") -> Counter[str]:
        return Counter(entry.name for entry in self.entries(event, prefix))

    def open(self, gate: str) -> None:
        (self.directory / f"{gate}.gate").touch()

    def is_open(self, gate: str) -> bool:
        return (self.directory / f"{gate}.gate").exists()

    def wait_at(self, gate: str) -> None:
        self.record("wait", gate)
        while not self.is_open(gate):
            time.sleep(0.05)
