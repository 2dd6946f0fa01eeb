"""Real `runworker` processes on a database of their own, and the test's view of it.

On SQLite, the test process opens the file only with connections, never with open(): closing a
descriptor would drop the locks that its connections hold.
"""

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil
import pytest
from django.db import connections

from django_mqlite import timing
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.alerts.outage import TimeStamp, temporary_directories
from django_mqlite.worker.upkeep.registry import release_all
from tests.settings import ENGINE
from tests.support import postgresql, sqld
from tests.support.engines import execute
from tests.support.forks import start_module
from tests.support.source import ROOT
from tests.support.transactions import another_writer_gets_in, connect_driver, lock_tables
from tests.support.waiting import PATIENCE, wait_until
from tests.support.worker_app import conditions

SETTINGS = "tests.support.worker_settings"
ALIAS = "worker"
IS_POSTGRESQL = ENGINE == "postgresql"
SERVER = {"postgresql": postgresql, "libsql": sqld}.get(ENGINE)
"""The module that creates and drops databases, or None for files."""

TRACEBACK_OF_HANDLER = re.compile(
    r"(?:will be delivered again|will be retried|to be retried or|is a dead letter|has failed:"
    r"|is not retried)"
    r".*\n(?:(?:Traceback.*\n(?: .*\n)*)?.+\n\n(?:The above|During handling).*\n\n)*Traceback"
)
"""The start of the traceback in the record of a failed delivery, with those of its causes."""


class WorkerRouter:
    """Route everything to the workers' database."""

    def db_for_read(self, model: type, **hints: Any) -> str:
        return ALIAS

    db_for_write = db_for_read


@dataclass(frozen=True, kw_only=True)
class Worker:
    """A process that runs a command of the project; its output goes to `log`."""

    popen: subprocess.Popen[bytes]
    log: Path

    @property
    def pid(self) -> int:
        return self.popen.pid

    @property
    def output(self) -> str:
        return self.log.read_text(errors="replace")

    @property
    def children(self) -> list[psutil.Process]:
        """The living children that have been ready to run handlers."""
        working = []
        for pid in dict.fromkeys(re.findall(r" serves .* in process (\d+)", self.output)):
            with suppress(psutil.NoSuchProcess):  # it has ended
                working.append(psutil.Process(int(pid)))
        return working

    def wait_ready(self, starts: int = 1) -> Worker:
        """Wait until it, or so many processes of it, can claim."""
        wait_until(
            lambda: self.output.count(" serves ") >= starts or self._ended(), "the worker to start"
        )
        assert not self._ended(), self.output
        return self

    def wait_said(self, text: str, count: int = 1) -> None:
        """Wait until its output has the text."""
        wait_until(lambda: self.output.count(text) >= count, f"the worker to log {text!r}")

    def wait_stuck(self, clock: conditions.SharedClock) -> None:
        """Move the clock on until the worker has given up on a handler that has timed out."""
        wait_until(lambda: "is stuck" in self.output or clock.advance(1), "a stuck handler")

    def wait_looks(self, count: int) -> None:
        """Wait until its main thread has slept so many times more."""
        process = psutil.Process(self.pid)
        before = process.num_ctx_switches().voluntary
        wait_until(
            lambda: process.num_ctx_switches().voluntary >= before + count,
            f"the worker to poll {count} times",
        )

    def signal(self, number: int) -> None:
        self.popen.send_signal(number)

    def terminate(self) -> None:
        self.signal(signal.SIGTERM)

    def stop(self) -> None:
        """Terminate it; fail unless it exits with 0 and without a traceback."""
        self.terminate()
        assert self.ended_well()

    def kill(self) -> None:
        """Kill it with SIGKILL and wait until it is gone."""
        self.signal(signal.SIGKILL)
        self.popen.wait(PATIENCE)

    def exit_code(self, *, seconds: float = PATIENCE) -> int:
        """Wait for its end and return the exit code; fail if it does not end."""
        try:
            return self.popen.wait(seconds)
        except subprocess.TimeoutExpired:
            raise AssertionError(
                f"the worker still runs after {seconds:g} s: {self.output}"
            ) from None

    def ended_well(self) -> bool:
        """Return True if it exits with 0 and only handlers have raised; fail if not."""
        assert self.exit_code() == 0, self.output
        assert "Traceback" not in TRACEBACK_OF_HANDLER.sub("", self.output), self.output
        return True

    def _ended(self) -> bool:
        return self.popen.poll() is not None


@dataclass(kw_only=True)
class WorkerDatabase:
    """A database with queues, its workers, and a directory for other files.

    `name` is the path of a SQLite file, or the name of a database of the PostgreSQL server.
    """

    name: str
    beside: Path
    workers: list[Worker] = field(default_factory=list)

    @property
    def path(self) -> Path:
        """The file of a SQLite database."""
        return Path(self.name)

    def file(self, name: str) -> str:
        """Return a path for handlers to write to or to wait for."""
        return str(self.beside / name)

    # Messages

    def queue(self, name: str, **options: Any) -> Queue:
        """Create the queue, or replace its options."""
        return Queue.objects.db_manager(ALIAS).create_queue(name, **options)

    def enqueue(self, queue: str, data: Any = None, **options: Any) -> Message:
        steps = {} if data is None else data
        return Message.objects.db_manager(ALIAS).enqueue(queue, steps, **options)

    def enqueue_waiting(self, queue: str = "jobs", **steps: Any) -> Message:
        """Enqueue a message whose handler writes `started` and waits for `go_on()`."""
        waiting = {"started": self.file("started"), "wait_for": self.file("go-on")}
        return self.enqueue(queue, {**waiting, **steps})

    def wait_started(self, delivery: int = 1) -> Path:
        """Wait until a handler has written that it runs; return the file with its pid."""
        started = self.beside / f"started.{delivery}"
        wait_until(started.exists, "the handler to start")
        return started

    def go_on(self) -> None:
        """Let handlers of waiting messages end."""
        self.beside.joinpath("go-on").touch()

    def wait_state(self, message: Message, state: str, **options: Any) -> None:
        wait_until(lambda: self.state(message) == state, f"the message to be {state}", **options)

    def wait_gone(self, *messages: Message, **options: Any) -> None:
        """Wait until the messages have been completed."""
        for message in messages:
            self.wait_state(message, "gone", **options)

    def wait_renewed(self, message: Message, clock: conditions.SharedClock, after: float) -> None:
        """Advance the clock by `after` seconds, and wait until the message's lease is renewed."""
        before = self.row(message)["locked_until"]
        clock.advance(after)
        wait_until(lambda: self.row(message)["locked_until"] > before, "a renewal")

    def wait_empty(self, **options: Any) -> None:
        wait_until(lambda: self.left() == 0, "every message to be finished", **options)

    def enqueue_many(self, queue: str, count: int, data: Any = None) -> list[int]:
        """Enqueue messages in one transaction; return their ids."""
        with self.transaction():
            return [self.enqueue(queue, data).pk for _ in range(count)]

    def claim(self, queue: str, **options: Any) -> list[Message]:
        return Message.objects.db_manager(ALIAS).claim(queue, **options)

    def release(self, message: Message) -> None:
        messages = Message.objects.db_manager(ALIAS)
        assert messages.release(message.pk, seen=messages.get(pk=message.pk).lease_fingerprint)

    def release_worker(self, name: str) -> None:
        """Record the death of a worker."""
        release_all(ALIAS, name, "it was killed")

    def expire_leases(self) -> None:
        """End the time of all leases, so that nothing has to wait for it."""
        execute(
            connections[ALIAS],
            "UPDATE mqlite_messages SET locked_until = %s WHERE state = 'locked'",
            [timing.now_ms()],
        )

    def row(self, message: Message) -> dict[str, Any] | None:
        """Return the message's columns as Python values, or None if it is gone."""
        return Message.objects.using(ALIAS).filter(pk=message.pk).values().first()

    def state(self, message: Message) -> str:
        row = self.row(message)
        return row["state"] if row else "gone"

    def left(self) -> int:
        """Count the messages that are neither completed nor dead letters."""
        unfinished = "SELECT count(*) FROM mqlite_messages WHERE state NOT IN {}"
        return self.scalar(unfinished.format("('completed', 'dead_lettered')"))

    def dead_letters(self) -> list[DeadLetter]:
        """Return the dead letters, the oldest first."""
        dead = DeadLetter.objects.using(ALIAS).filter(state="dead_lettered")
        return list(dead.order_by("finished_at", "pk"))

    def effects(self) -> list[tuple[int, int, str]]:
        """Return message, delivery count and worker of each effect, in order."""
        return self.rows(
            "SELECT message, delivery_count, worker FROM worker_app_effect ORDER BY id"
        )

    def handled(self) -> list[int]:
        return [message for message, _, _ in self.effects()]

    def deliveries(self) -> list[int]:
        """Return the delivery count of each effect, in order."""
        return [delivery for _, delivery, _ in self.effects()]

    def registered(self) -> int:
        """Count the entries of workers."""
        return self.scalar("SELECT count(*) FROM mqlite_meta WHERE key LIKE 'worker:%'")

    def wait_registered(self, count: int) -> None:
        wait_until(lambda: self.registered() == count, f"{count} registered workers")

    # The file

    def close(self) -> None:
        """Close the connection; the next query opens it again."""
        connections[ALIAS].close()

    def rows(self, sql: str) -> list[tuple]:
        return execute(connections[ALIAS], sql)

    def scalar(self, sql: str) -> Any:
        return self.rows(sql)[0][0]

    @contextmanager
    def transaction(self) -> Iterator[None]:
        from django.db import transaction  # noqa: PLC0415 - beside the method of that name

        with transaction.atomic(using=ALIAS):
            yield

    @contextmanager
    def other_program(self) -> Iterator[Any]:
        """Open a connection as other programs do, without Django."""
        with closing(connect_driver(connections[ALIAS])) as other:
            yield other

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep others from writing, as another program."""
        with self.other_program() as other:
            lock_tables(other)
            yield
            other.execute("ROLLBACK")

    def freeze(self, worker: Worker) -> None:
        """Stop the worker with SIGSTOP, but not while it holds a lock that others wait for."""
        process = psutil.Process(worker.pid)
        while True:
            worker.signal(signal.SIGSTOP)
            wait_until(lambda: process.status() == psutil.STATUS_STOPPED, "the worker to freeze")
            if another_writer_gets_in(connections[ALIAS]):
                return
            worker.signal(signal.SIGCONT)

    def is_sound(self) -> bool:
        """Return True if SQLite finds the file consistent; a client cannot damage PostgreSQL's."""
        return IS_POSTGRESQL or self.rows("PRAGMA integrity_check") == [("ok",)]

    def stuck_groups(self) -> list[tuple]:
        """Return the ordering groups that have unfinished messages, but no head."""
        return self.rows(
            "SELECT queue, line FROM mqlite_messages"
            " WHERE line IS NOT NULL AND state NOT IN ('completed', 'dead_lettered')"
            " GROUP BY queue, line HAVING min(CASE WHEN blocked THEN 1 ELSE 0 END) = 1"
        )

    # Processes

    def start(self, *arguments: str, **options: Any) -> Worker:
        """Start `manage.py runworker` with these arguments; it may wait long for the write lock."""
        options = {"MQLITE_TEST_TIMEOUT": str(PATIENCE), **options}
        return self.run("runworker", *arguments, **options)

    def run(
        self,
        *command: str,
        launcher: str = "",
        module: str = "django",
        cwd: Path = ROOT,
        **environment: str,
    ) -> Worker:
        """Start `manage.py` with this command, by a launcher of tests/support/launchers.py."""
        launch = ("tests.support.launchers", launcher, "-m") if launcher else ()
        log = self.beside / f"process-{len(self.workers)}.log"
        with log.open("wb") as output:
            popen = start_module(
                *(*launch, module, *command),
                cwd=cwd,
                env={**os.environ, **self.environment(), **environment},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        worker = Worker(popen=popen, log=log)
        self.workers.append(worker)
        return worker

    def environment(self) -> dict[str, str]:
        return {"DJANGO_SETTINGS_MODULE": SETTINGS, "MQLITE_TEST_DATABASE": self.name}

    def end_workers(self) -> None:
        for worker in self.workers:
            with suppress(psutil.NoSuchProcess):
                for child in psutil.Process(worker.pid).children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        child.kill()
            worker.kill()


@pytest.fixture(scope="session")
def migrated(subprocesses, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The name of a database with every table, to be copied; made once per test process."""
    directory = tmp_path_factory.mktemp("migrated")
    name = SERVER.create_database() if SERVER else str(directory / "queue.sqlite3")
    database = WorkerDatabase(name=name, beside=directory)
    migrate = database.run("migrate", "--run-syncdb", "--verbosity=0")
    assert migrate.exit_code() == 0, migrate.output
    return name


@contextmanager
def copy_of(migrated: str, directory: Path) -> Iterator[str]:
    """Copy the database, and return the name of the copy."""
    if SERVER:
        name = SERVER.create_database(template=migrated)
        try:
            yield name
        finally:
            SERVER.drop_database(name)
    else:
        directory.mkdir()
        yield str(shutil.copy(migrated, directory / "queue.sqlite3"))


@contextmanager
def at_alias(name: str, beside: Path, **settings: Any) -> Iterator[WorkerDatabase]:
    """Give the database the alias `worker`; its processes end with the block."""
    database = WorkerDatabase(name=name, beside=beside)
    connections.settings[ALIAS] = {**connections.settings["default"], "NAME": name, **settings}
    try:
        yield database
    finally:
        database.end_workers()
        database.close()
        for directory in temporary_directories():
            for path in directory.glob(TimeStamp(ALIAS, "*").name):
                path.unlink()
        del connections[ALIAS]
        del connections.settings[ALIAS]


@contextmanager
def database_in(directory: Path, migrated: str, blocker: Any) -> Iterator[WorkerDatabase]:
    """Copy the database for the time of the block, and give the copy the alias `worker`."""
    with (
        copy_of(migrated, directory / "database") as name,
        blocker.unblock(),
        at_alias(name, directory) as database,
    ):
        yield database


@pytest.fixture
def database(tmp_path, migrated, django_db_blocker) -> Iterator[WorkerDatabase]:
    """A database at the alias `worker`, whose processes end with the test."""
    with database_in(tmp_path, migrated, django_db_blocker) as database:
        yield database


@pytest.fixture
def shared_clock(tmp_path, monkeypatch, set_constants) -> Iterator[conditions.SharedClock]:
    """The clock of the test and of the workers that it starts. Only the test moves it."""
    # A claim that happens to meet a renewal postpones its message, and that delay would never pass.
    set_constants({"queue.delivery.cancellation_leases.RECHECK_MS": 0})
    path = tmp_path / "shared-clock"
    path.write_bytes(bytes(8))
    clock = conditions.SharedClock(path)
    clock.set(timing.now_ms())
    monkeypatch.setenv(conditions.CLOCK, str(path))
    with timing.use_clock(clock):
        yield clock


@pytest.fixture
def set_constants(monkeypatch) -> Callable[[dict[str, float]], None]:
    """Replace constants of the package in the workers that the test starts afterwards."""
    constants: dict[str, float] = {}

    def set_constants(by_path: dict[str, float]) -> None:
        constants.update(by_path)
        monkeypatch.setenv(conditions.CONSTANTS, json.dumps(constants))

    return set_constants


GRACES = ["worker.running.watcher.CANCEL_GRACE_MS", "worker.processes.supervisor.CANCEL_GRACE_MS"]


@pytest.fixture
def long_grace(set_constants) -> None:
    """Keep workers from giving up on a handler that goes on after a discard."""
    set_constants(dict.fromkeys(GRACES, 3_600_000))


@pytest.fixture
def short_repeat_period(set_constants) -> None:
    """Let a second TERM end a worker as soon as a second INT does."""
    set_constants({"worker.shutdown.TERM_REPEAT_PERIOD": 0.1})


@pytest.fixture
def quick_watchdogs(set_constants) -> None:
    """Let workers check their parent, their files and their memory more than once a second."""
    set_constants(
        {f"worker.upkeep.{name}.CHECK_INTERVAL": 0.05 for name in ("watchdogs", "memory_limit")}
    )


@pytest.fixture
def busy(database) -> Callable[..., tuple[Worker, Message]]:
    """Start a worker with one thread, and wait until it runs a handler that waits for `go_on()`."""

    def start(
        *arguments: str, queue: str = "jobs", steps: Any = None, lease: float = 0, **options: Any
    ) -> tuple[Worker, Message]:
        if lease:
            database.queue(queue, lock_duration=lease)
        message = database.enqueue_waiting(queue, **(steps or {}))
        worker = database.start("--threads=1", *arguments, **options)
        database.wait_started()
        return worker, message

    return start


@pytest.fixture
def busy_processes(database) -> Callable[..., tuple[Worker, dict[int, Message]]]:
    """Start a worker of so many processes, each in a handler that waits for `go_on()`.

    Returns it with the messages by the pid of the process that handles them.
    """

    def start(
        processes: int, *arguments: str, queue: str = "jobs", **options: Any
    ) -> tuple[Worker, dict[int, Message]]:
        names = [f"started-{number}" for number in range(processes)]
        messages = [database.enqueue_waiting(queue, started=database.file(name)) for name in names]
        worker = database.start(f"--processes={processes}", "--threads=1", *arguments, **options)
        files = [database.beside / f"{name}.1" for name in names]
        wait_until(
            lambda: all(file.exists() and file.read_text() for file in files),
            "the handlers to start",
        )
        pids = [int(file.read_text()) for file in files]
        assert len(set(pids)) == processes
        return worker, dict(zip(pids, messages, strict=True))

    return start


def wait_all_gone(processes: list[psutil.Process]) -> None:
    wait_until(lambda: not any(process.is_running() for process in processes), "them to be gone")
