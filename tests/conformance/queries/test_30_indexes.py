"""30.2 Names of states and unset times cost no index."""

import pytest
from django.db import connection
from django.db.models import F, Max, Min, OuterRef, Subquery
from django.db.models.functions import Now

from django_mqlite.models import DeadLetter, Dedup, Message, Queue
from django_mqlite.timing import moment
from tests.support.engines import execute
from tests.support.reads import work_of

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.2")]

ROWS = 3_000


@pytest.fixture(autouse=True)
def _without_dead_rows(db):
    """PostgreSQL would also count the index entries that earlier tests have rolled back."""
    if connection.vendor == "postgresql":
        execute(connection, "REINDEX TABLE mqlite_messages")


def insert(state, count, finished_at="0"):
    execute(
        connection,
        f"""WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers
                                            WHERE n < {count})
            INSERT INTO mqlite_messages (queue, state, enqueued_at, finished_at, body)
            SELECT 'jobs', '{state}', 1, {finished_at}, %s FROM numbers""",
        [b""],
    )


def costly(queries):
    """Return the work of the queries that read more than a few rows."""
    if connection.vendor == "postgresql":
        execute(connection, "ANALYZE mqlite_messages, mqlite_dedup")
    works = {name: work_of(query) for name, query in queries.items()}
    return {name: work for name, work in works.items() if work > ROWS / 30}


@pytest.mark.not_on_libsql("counts SQLite's steps")
def test_each_name_reads_only_the_index_of_its_state(queue):
    insert("completed", ROWS, "n")
    for state in ("active", "deferred", "scheduled"):
        insert(state, 3)
    states = ("ready", "running", "retrying", "not_due", "waiting", "blocked", "failed")

    queries = {state: Message.objects.filter(state=state).count for state in states}
    queries |= {f"[{state}]": Message.objects.filter(state__in=[state]).count for state in states}

    assert costly(queries) == {}


@pytest.mark.not_on_libsql("counts SQLite's steps")
def test_filters_and_orders_by_a_time_read_only_their_rows(queue):
    insert("dead_lettered", ROWS, "n")
    insert("completed", ROWS, "n")
    execute(
        connection,
        "INSERT INTO mqlite_dedup SELECT queue, id, '', id, id FROM mqlite_messages",
    )
    early, late = moment(5), moment(ROWS - 5)
    letters, kept = (
        DeadLetter.objects.all(),
        Message.objects.filter(queue="jobs", state="completed"),
    )
    newest = kept.filter(queue=OuterRef("name")).order_by("-finished_at").values("finished_at")
    ends = letters.order_by("finished_at").values("finished_at")

    queries = {
        "lt": letters.filter(finished_at__lt=early).count,
        "gte": kept.filter(finished_at__gte=late).count,
        "both": kept.filter(finished_at__lt=moment(ROWS), finished_at__gt=late).count,
        "range": letters.filter(finished_at__range=(late, moment(ROWS))).count,
        "in": letters.filter(finished_at__in=[early, late]).count,
        "text": letters.filter(finished_at__gte="1970-01-02").count,
        "now": letters.filter(finished_at__gt=Now()).count,
        "in a subquery": letters.filter(finished_at__in=ends[:2]).count,
        "at a subquery": letters.filter(finished_at=ends[:1]).count,
        "the admin's order": letters.order_by("-finished_at", "-id").first,
        "reversed": kept.order_by("finished_at", "pk").last,
        "F": letters.order_by(F("finished_at")).first,
        "desc": letters.order_by(F("finished_at").desc()).first,
        "values": letters.order_by("finished_at").values("finished_at").first,
        "latest": lambda: letters.latest("finished_at"),
        "max": lambda: letters.aggregate(Max("finished_at")),
        "min": lambda: kept.aggregate(Min("finished_at")),
        "subquery": Queue.objects.annotate(at=Subquery(newest[:1])).first,
        "keys": Dedup.objects.order_by("expires_at").first,
    }

    assert costly(queries) == {}
