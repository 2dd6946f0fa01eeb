"""Run the Litestream recipe of docs/sqlite.md with the real program and a replica in a directory.

The nox session `litestream` installs the program.
"""

import shlex
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from django_mqlite.checks import doctor
from django_mqlite.monitoring.health import project as project_rules
from django_mqlite.queue.upkeep.storage import has_litestream
from tests.support.pages import blocks_of, calls_of
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import ALIAS, WorkerDatabase

pytestmark = [
    pytest.mark.exhaustive,
    pytest.mark.skipif(shutil.which("litestream") is None, reason="NOT TESTED: no Litestream"),
]

BLOCKS = blocks_of(ROOT / "docs" / "sqlite.md")
(CONFIGURATION,) = [block.text for block in BLOCKS if block.language == "yaml"]
(ENTRY,) = yaml.safe_load(CONFIGURATION)["dbs"]


@dataclass(frozen=True)
class Recipe:
    """The page's configuration and commands, for the test's database and a local replica."""

    database: WorkerDatabase

    @property
    def replica(self) -> str:
        return (self.database.beside / "replica").as_uri()

    @property
    def log(self) -> Path:
        return self.database.beside / "litestream.log"

    def localized(self, text: str) -> str:
        text = text.replace(ENTRY["replica"]["url"], self.replica)
        text = text.replace(ENTRY["path"], self.database.name)
        assert text.count("://") == text.count("file://")
        return text.replace("db.sqlite3", self.database.path.name)

    def commands(self, containing: str) -> list[list[str]]:
        """Return the commands of a block, except those that the test's own processes replace."""
        (block,) = [block for block in BLOCKS if containing in block.text]
        commands = [shlex.split(self.localized(call.command)) for call in calls_of(block)]
        return [command for command in commands if command[0] not in ("systemctl", "python")]

    @contextmanager
    def replicating(self) -> Iterator[None]:
        """Run Litestream, and kill it after the block, as the loss of its machine would."""
        directory = self.database.path.parent
        (directory / "litestream.yml").write_text(self.localized(CONFIGURATION))
        (command,) = self.commands("litestream replicate")
        with (
            self.log.open("ab") as log,
            subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as process,
        ):
            try:
                yield
            finally:
                process.kill()

    def wait_replicated(self, ids: list[int]) -> None:
        wait_until(lambda: self._replicated_ids() == ids, f"the replica to have messages {ids}")

    def _replicated_ids(self) -> list[int] | None:
        copy = self.database.beside / "probe.sqlite3"
        copy.unlink(missing_ok=True)
        command = ["litestream", "restore", "-o", str(copy), self.replica]
        if subprocess.run(command, capture_output=True, timeout=PATIENCE, check=False).returncode:
            return None
        with closing(sqlite3.connect(copy)) as connection:
            return [id for (id,) in connection.execute("SELECT id FROM mqlite_messages ORDER BY 1")]

    def restore(self) -> None:
        self.database.close()
        for command in self.commands("litestream restore"):
            subprocess.run(command, cwd=self.database.path.parent, timeout=PATIENCE, check=True)


@pytest.fixture
def recipe(database):
    database.queue("jobs")
    return Recipe(database)


def test_restored_replica_is_drained_and_replicated_again(database, recipe):
    with recipe.replicating():
        recipe.wait_replicated([])
        replicated = database.enqueue_many("jobs", 20)
        recipe.wait_replicated(replicated)
    lost = database.enqueue("jobs")
    assert database.start("--burst").ended_well()
    assert sorted(database.handled()) == [*replicated, lost.pk]

    recipe.restore()

    assert database.is_sound()
    assert (database.left(), database.handled()) == (20, [])
    with recipe.replicating():
        assert database.start("--burst").ended_well()
        assert sorted(database.handled()) == replicated
        assert database.enqueue("jobs").pk == lost.pk
        recipe.wait_replicated([lost.pk])


def test_replica_is_complete_beside_a_worker_that_would_make_checkpoints(
    database, recipe, set_constants
):
    set_constants({"worker.upkeep.checkpoints.INTERVAL": 0.01})
    database.queue("waiting")
    worker, ids = database.start("--queues=jobs").wait_ready(), []

    for _ in range(2):
        ids += database.enqueue_many("waiting", 1)
        worker.wait_looks(10)
        with recipe.replicating():
            assert wait_until(lambda: has_litestream(ALIAS), "Litestream's directory")
            for _ in range(4):
                ids += database.enqueue_many("waiting", 30, "x" * 50_000)
                recipe.wait_replicated(ids)

    worker.stop()
    recipe.restore()
    assert (database.is_sound(), database.left()) == (True, len(ids))


def test_doctor_advises_the_setting_of_the_recipe(database, recipe, monkeypatch):
    monkeypatch.setattr(project_rules, "LARGE_WAL", -1)

    with recipe.replicating():
        recipe.wait_replicated([])
        findings = doctor.diagnose(ALIAS, thorough=False).findings

    (advice,) = [finding.advice for finding in findings if finding.id == "large_wal"]
    assert f"`truncate-page-n: {ENTRY['truncate-page-n']}`" in advice
    assert "shell" not in advice


def test_litestream_truncates_at_the_threshold_of_the_recipe(database, recipe):
    threshold = ENTRY["truncate-page-n"] * database.scalar("PRAGMA page_size")
    assert threshold < project_rules.LARGE_WAL

    with recipe.replicating(), database.other_program() as reader:
        recipe.wait_replicated([])
        # Like constant writes, a reader keeps an ordinary checkpoint from restarting the WAL.
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM mqlite_messages").fetchall()
        recipe.wait_replicated(database.enqueue_many("jobs", threshold // 200_000, "x" * 200_000))
        database.enqueue("jobs")  # Litestream ignores an idle database

        wait_until(lambda: "forcing truncate" in recipe.log.read_text(), "a truncation")
