"""Four workers in network namespaces, one of which is cut off from the server.

The network drops packets and closes no connection. The evidence is independent of the package: a
trigger records each change of a lease with the server's clock and the client's address, and the
handlers record their runs in files.
"""

import json
import random
import re
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from benchmarks.network import hosts
from benchmarks.network.relay import Partition
from django_mqlite.models import Message
from tests.support import postgresql
from tests.support.machines import MACHINE
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS, Worker, WorkerDatabase, at_alias

pytestmark = [
    pytest.mark.new_interpreter,
    pytest.mark.postgresql_only("SQLite serves one machine"),
    pytest.mark.exhaustive,
    pytest.mark.rule("25.1"),
    pytest.mark.rule("25.2"),
]

LEASE = 2
ANSWER_TIMEOUT = 5
"""Seconds. A partition can outlast a lease and still heal before the worker gives up waiting."""

LARGE = 8 * 2**20
"""Bytes of a body that does not fit into the server's send buffer, which has at most 4 MiB."""

DIRECTIONS = {
    "requests": {"drops_sent": True},
    "responses": {"drops_received": True},
    "both": {"drops_sent": True, "drops_received": True},
}

AUDIT = """
    CREATE TABLE audit (place serial, id bigint, host text, began_at bigint, at bigint,
                        token text, until bigint, is_deleted bool);
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        INSERT INTO audit (id, host, began_at, at, token, until, is_deleted)
        VALUES (OLD.id, host(inet_client_addr()), floor(extract(epoch FROM now()) * 1000),
                floor(extract(epoch FROM clock_timestamp()) * 1000),
                NEW.lock_token, NEW.locked_until, TG_OP = 'DELETE');
        RETURN NULL;
    END $$;
    CREATE TRIGGER audit AFTER UPDATE OR DELETE ON mqlite_messages
    FOR EACH ROW EXECUTE FUNCTION audit()
"""


@dataclass(frozen=True, slots=True)
class Change:
    """A committed change of a message, and the lease that the message had afterwards."""

    id: int
    host: str
    began_at: int
    at: int
    token: str | None
    until: int | None
    is_deleted: bool


@dataclass(kw_only=True)
class Cluster:
    """The network, the database as the test sees it through the Unix socket, and the workers."""

    network: hosts.Network
    database: WorkerDatabase
    workers: dict[str, Worker]
    accepted: list[int] = field(default_factory=list)

    def enqueue(self, count: int, body: bytes = b"x") -> None:
        messages = Message.objects.db_manager(ALIAS)
        self.accepted += [messages.enqueue("recorded", body).pk for _ in range(count)]

    def keep_busy_until(self, condition: Callable[[], Any], what: str) -> None:
        def enqueue_and_check() -> Any:
            if self.database.left() < 40:
                self.enqueue(10)
            return condition()

        wait_until(enqueue_and_check, what)

    def holders(self) -> dict[int, str | None]:
        """Return the host that holds each unfinished message, or None if the message waits."""
        holder = "CASE WHEN state = 'locked' THEN split_part(locked_by, ':', 1) END"
        return dict(self.database.rows(f"SELECT id, {holder} FROM mqlite_messages"))

    def completions(self, host: str) -> int:
        return self.database.scalar(
            f"SELECT count(*) FROM audit WHERE is_deleted AND host = '{host}'"
        )

    def records(self, kind: str) -> list[dict[str, Any]]:
        lines = (self.database.beside / kind).read_text().splitlines()
        return [json.loads(line) for line in lines]


@pytest.fixture
def network(subprocesses) -> Iterator[hosts.Network]:
    if reason := hosts.missing_requirement():
        pytest.skip(f"PARTITIONS NOT TESTED: {reason}")
    with hosts.running_network() as network:
        yield network


@pytest.fixture
def cluster(network, tmp_path, monkeypatch, set_constants, django_db_blocker) -> Iterator[Cluster]:
    set_constants({"transactions.postgresql.ANSWER_TIMEOUT": ANSWER_TIMEOUT})
    options = {"HANDLERS": ["tests.support.worker_app.recorded"]}
    monkeypatch.setenv("MQLITE_TEST_OPTIONS", json.dumps(options))
    monkeypatch.setenv("MQLITE_TEST_RECORDS", str(tmp_path))
    monkeypatch.setenv(postgresql.VARIABLE, hosts.SERVER)
    with (
        network.running_server(*postgresql.UNSAFE) as server,
        django_db_blocker.unblock(),
        at_alias("postgres", tmp_path, HOST=str(server.directory)) as database,
    ):
        with network.on(hosts.CLIENT):
            migrate = database.run("migrate", "--run-syncdb", "--verbosity=0")
        assert migrate.exit_code() == 0, migrate.output
        database.queue("recorded", lock_duration=LEASE, backoff_base=0, max_attempts=1_000)
        database.rows(AUDIT)
        workers = {}
        for host in hosts.WORKERS:
            with network.on(host):
                workers[host] = database.start(
                    "--queues=recorded", "--threads=4", launcher="machine", **{MACHINE: host}
                )
        for worker in workers.values():
            worker.wait_ready()
        yield Cluster(network=network, database=database, workers=workers)


@pytest.mark.parametrize("direction", DIRECTIONS)
def test_partition_loses_nothing_and_doubles_no_lease(cluster, direction):
    chance = random.Random(direction)
    taken_over = 0

    for outlasts_connections, host in zip([False, True] * 2, hosts.WORKERS, strict=True):
        after_bytes = chance.randrange(20_000, 100_000)
        cluster.network.partition(
            Partition(host=host, after_bytes=after_bytes, **DIRECTIONS[direction])
        )
        cluster.keep_busy_until(cluster.network.is_partitioned, "the partition to begin")
        taken_over += take_over_and_heal(cluster, host, outlasts_connections=outlasts_connections)

    assert taken_over
    assert_contract(cluster)


def take_over_and_heal(cluster: Cluster, host: str, *, outlasts_connections: bool) -> int:
    """Let the host's settles arrive while others hold its messages; return how many it had."""
    worker = cluster.workers[host]
    logged = len(worker.output)
    held = {id for id, holder in cluster.holders().items() if holder == host}
    holds = [cluster.database.beside / f"hold-{id}" for id in held]
    for hold in holds:
        hold.touch()
    cluster.enqueue(50)

    def have_others_taken_over() -> bool:
        holders = cluster.holders()
        return holders.keys() <= held and not {host, None} & set(holders.values())

    wait_until(have_others_taken_over, "the others to finish or take every message")
    if outlasts_connections:
        # The first error in the log may already be that of the attempt to reconnect.
        gave_up = re.compile("was silent|connection timeout expired")
        wait_until(lambda: gave_up.search(worker.output[logged:]), "the worker to disconnect")
    taken_over = len(cluster.holders())
    heal(cluster, host)
    for hold in holds:
        hold.unlink()
    return taken_over


def heal(cluster: Cluster, host: str) -> None:
    """End the partition, and wait until the host has completed more messages than it can hold."""
    goal = cluster.completions(host) + 10
    cluster.network.heal()
    cluster.keep_busy_until(lambda: cluster.completions(host) >= goal, "the worker to recover")


def test_partition_during_a_large_response_blocks_no_message(cluster, settings):
    settings.MQLITE = {"MAX_BODY_BYTES": LARGE}
    host = hosts.WORKERS[0]
    after_bytes = random.Random(0).randrange(2**19, 2**20)
    cluster.network.partition(Partition(host=host, after_bytes=after_bytes, **DIRECTIONS["both"]))

    def enqueue_until_partitioned() -> bool:
        if cluster.database.left() == 0:
            cluster.enqueue(1, bytes(LARGE))
        return cluster.network.is_partitioned()

    wait_until(enqueue_until_partitioned, "the host to claim a large message")
    blocked = f"client_addr = '{host}' AND wait_event = 'ClientWrite'"
    wait_until(
        lambda: cluster.database.rows(f"SELECT pid FROM pg_stat_activity WHERE {blocked}"),
        "the server to block",
    )
    cluster.enqueue(50)
    cluster.database.wait_empty(seconds=6 * ANSWER_TIMEOUT)
    heal(cluster, host)

    assert_contract(cluster)


def assert_contract(cluster: Cluster) -> None:
    """Stop the workers, and compare the audit with their records and the accepted messages."""
    cluster.database.wait_empty()
    for worker in cluster.workers.values():
        worker.stop()
    columns = "id, host, began_at, at, token, until, is_deleted"
    rows = cluster.database.rows(f"SELECT {columns} FROM audit ORDER BY place")
    claims, completions = replay([Change(*row) for row in rows])

    assert sorted(change.id for change in completions.values()) == cluster.accepted
    runs = Counter((run["token"], run["host"]) for run in cluster.records("started"))
    assert runs <= Counter(claims.items()), "a handler ran without a lease of its own"
    succeeded_at = {run["token"]: run["at"] for run in cluster.records("succeeded")}
    for token, change in completions.items():
        assert token in succeeded_at, f"completed without a successful run: {change}"
        assert succeeded_at[token] <= change.at, f"completed while its handler ran: {change}"
    reports = Counter((report["id"], report["host"]) for report in cluster.records("reported"))
    assert reports <= Counter((change.id, change.host) for change in completions.values())


def replay(changes: list[Change]) -> tuple[dict[str, str], dict[str, Change]]:
    """Check each change against the lease before it; return hosts and completions by token."""
    leases: dict[int, Change] = {}
    claims, completions = {}, {}
    for change in changes:
        lease = leases.pop(change.id, None)
        if lease is None:
            assert not change.is_deleted, f"completed without a lease: {change}"
        elif change.is_deleted or change.token == lease.token:
            assert is_by_holder(change, lease), f"a stale settle or renewal: {change} on {lease}"
        else:
            is_abandoned = change.token is None and is_by_holder(change, lease)
            assert is_abandoned or change.at >= lease.until, f"{change} ends the live {lease}"
        if change.is_deleted:
            completions[lease.token] = change
        elif change.token is not None:
            leases[change.id] = change
            claims.setdefault(change.token, change.host)
    return claims, completions


def is_by_holder(change: Change, lease: Change) -> bool:
    return change.host == lease.host and change.began_at < lease.until
