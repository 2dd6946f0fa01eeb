"""The cost of an operation does not depend on the number of kept results."""

import pytest
from django.db import connection
from django.db.models import Exists, OuterRef

from django_mqlite.exceptions import QueueNotDeletable
from django_mqlite.models import Message, Queue
from tests.settings import ENGINE, OWN_ENGINE
from tests.support.engines import execute
from tests.support.old_site import OldSite
from tests.support.reads import cost_of, forget_statistics

pytestmark = pytest.mark.not_on_libsql("counts SQLite's steps")

N = 4_000

LIMITS = (
    "admin.messages.bulk_actions.MAX_FINISHED",
    "monitoring.inspection.find.MAX_SEARCHED",
    "monitoring.statistics.queues.MAX_FINISHED",
    "monitoring.store.find.common.NEARBY",
    "monitoring.store.find.lists.FREQUENT",
    "monitoring.store.find.lists.MAX_CANDIDATES",
    "monitoring.store.find.postgresql.MANY",
    "monitoring.store.find.postgresql.RECENT",
    "store.lookup.SAMPLE",
)
"""The numbers of rows at which reads stop. They shrink with the table."""

EXCEPTIONS = {OWN_ENGINE: set(), "postgresql": {"delete an empty queue", "unsubscribe"}}.get(
    ENGINE, {"migration of the project", "delete an empty queue", "unsubscribe"}
)


@pytest.fixture
def site(transactional_db, new_tables, clock, monkeypatch):
    for name in LIMITS:
        monkeypatch.setattr(f"django_mqlite.{name}", 200)
    yield OldSite()
    forget_statistics()


def costs_with(site, results, *, is_analyzed):
    site.grow_to(results)
    if is_analyzed:
        execute(connection, "ANALYZE")
    site.add_work()
    operations = site.operations() | {"exact counts": Queue.objects.stats}
    return {name: cost_of(operation) for name, operation in operations.items()}


@pytest.mark.rule("11.8")
@pytest.mark.parametrize(
    "analyzed",
    [
        pytest.param((), id="no statistics", marks=pytest.mark.sqlite_only("it never analyzes")),
        pytest.param((N,), id="old statistics", marks=pytest.mark.postgresql_only("autovacuum")),
        pytest.param((N, 4 * N), id="current statistics", marks=pytest.mark.exhaustive),
    ],
)
def test_only_the_named_exceptions_read_more_with_more_results(site, analyzed):
    few = costs_with(site, N, is_analyzed=N in analyzed)

    many = costs_with(site, 4 * N, is_analyzed=4 * N in analyzed)

    growing = {name: (few[name], cost) for name, cost in many.items() if cost > few[name] + N / 8}
    assert growing.keys() == {"exact counts", *EXCEPTIONS}, str(growing)


@pytest.mark.sqlite_only("only SQLite deletes a queue without its foreign keys")
@pytest.mark.usefixtures("transactional_db")
class TestDeletionWithoutScan:
    def test_deletion_leaves_no_orphans_and_enforces_keys_again(self):
        Queue.objects.create_queue("jobs", dedup_window=60)
        Message.objects.enqueue("jobs", 1, message_id="once")
        Message.objects.claim("jobs", attempt_id="first")[0].complete()

        assert Queue.objects.delete_queue("jobs")

        assert execute(connection, "PRAGMA foreign_key_check") == []
        assert execute(connection, "PRAGMA foreign_keys") == [(1,)]

    def test_message_that_arrives_meanwhile_keeps_its_queue(self, monkeypatch):
        Queue.objects.create_queue("jobs")
        monkeypatch.setattr(
            "django_mqlite.queue.queues.delete_messages",
            lambda *_, **__: Message.objects.enqueue("jobs", 1),
        )

        with pytest.raises(QueueNotDeletable):
            Queue.objects.delete_queue("jobs")

    def test_foreign_key_of_the_project_still_applies(self, request):
        Queue.objects.create_queue("jobs")
        execute(connection, "CREATE TABLE teams (queue REFERENCES mqlite_queues ON DELETE CASCADE)")
        request.addfinalizer(lambda: execute(connection, "DROP TABLE teams"))
        execute(connection, "INSERT INTO teams VALUES ('jobs')")

        Queue.objects.delete_queue("jobs")

        assert execute(connection, "SELECT * FROM teams") == []

    def test_deletion_does_not_abort_an_open_iterator(self):
        names = [Queue.objects.create_queue(f"old-{number}").name for number in range(6)]
        has_messages = Exists(Message.objects.filter(queue=OuterRef("name")))
        queues = Queue.objects.filter(name__in=names).annotate(has_messages=has_messages)

        deleted = [Queue.objects.delete_queue(queue.name) for queue in queues.iterator(1)]

        assert deleted == [True] * 6
