"""A loop over iterator() sees the newest commits of other connections, and can write after them."""

import asyncio
import gc
import json
import os
import tempfile
import tracemalloc
from datetime import UTC, date, datetime, time
from io import StringIO
from threading import Event

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, Permission
from django.contrib.contenttypes.models import ContentType
from django.core.management import call_command
from django.db import OperationalError, ProgrammingError, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite.sqlite3 import spool
from django_mqlite.worker.surroundings.sqlite_cursors import close_unread_cursors
from tests.support.engines import execute
from tests.support.waiting import PATIENCE

NAMES = [f"group {number}" for number in range(10)]


@pytest.fixture
def groups(engine):
    execute(engine, "CREATE TABLE auth_group (id INTEGER PRIMARY KEY, name TEXT)")
    engine.connection.timeout = 0.05
    groups = Group.objects.using("engine").order_by("pk")
    groups.bulk_create(Group(name=name) for name in NAMES)
    return groups


@pytest.fixture
def commit_elsewhere(engine, open_database):
    other = open_database("other", engine.settings_dict["NAME"], timeout=0.05)
    return lambda: execute(other, "INSERT INTO t VALUES (NULL)")


@pytest.fixture
def read(engine):
    """The ids of the rows that SQLite has produced for `noted()`."""
    engine.connection.create_function("note", 1, (ids := []).append)
    return ids


@pytest.fixture
def files(monkeypatch):
    """The temporary files that are opened, with a limit of memory that any row exceeds."""
    opened, original = [], tempfile.TemporaryFile

    def record(**options):
        opened.append(original(**options))
        return opened[-1]

    monkeypatch.setattr(spool, "MAX_MEMORY", 1)
    monkeypatch.setattr(tempfile, "TemporaryFile", record)
    return opened


def noted(groups):
    return groups.extra(select={"note": "note(id)"})


def count(engine):
    return execute(engine, "SELECT count(*) FROM t")[0][0]


def count_directly(engine):
    return engine.execute_directly("SELECT count(*) FROM t", {})[0][0][0]


def count_in_atomic(engine):
    with transaction.atomic("engine"):
        return count(engine)


def count_in_deferred_atomic(engine):
    engine.transaction_mode = "DEFERRED"
    return count_in_atomic(engine)


def insert(engine, name):
    execute(engine, "INSERT INTO t VALUES (%s)", [name])


def insert_in_atomic(engine, name):
    with transaction.atomic("engine"):
        insert(engine, name)


def insert_after_a_comment(engine, name):
    execute(engine, "/* not recognized as a write */ INSERT INTO t VALUES (%s)", [name])


def insert_directly(engine, name):
    engine.execute_directly("INSERT INTO t VALUES (%(name)s)", {"name": name})


def insert_many(engine, name):
    with engine.cursor() as cursor:
        cursor.executemany("INSERT INTO t VALUES (%s)", [[name]])


def insert_by_script(engine, name):
    engine.connection.executescript(f"INSERT INTO t VALUES ('{name}')")


def written(engine):
    return [name for (name,) in execute(engine, "SELECT a FROM t WHERE a NOTNULL ORDER BY rowid")]


@pytest.mark.parametrize("chunk_size", [1, 7, 100])
def test_campaign_that_is_stopped_at_10_mails_10(engine, groups, commit_elsewhere, chunk_size):
    groups.bulk_create(Group(name="reader") for _ in range(890))
    mailed = []

    for reader in groups.iterator(chunk_size):
        if count(engine):
            break
        mailed.append(reader.pk)
        if len(mailed) == 10:
            commit_elsewhere()

    assert mailed == list(range(1, 11))


@pytest.mark.parametrize(
    "query", [count, count_directly, count_in_atomic, count_in_deferred_atomic]
)
def test_query_in_the_loop_sees_each_commit(engine, groups, commit_elsewhere, query):
    seen = []

    for group in groups.iterator(chunk_size=3):
        commit_elsewhere()
        seen.append((group.name, query(engine)))

    assert seen == [(name, commits) for commits, name in enumerate(NAMES, 1)]


def test_query_in_an_async_loop_sees_each_commit(groups, open_database, engine):
    open_database("other", engine.settings_dict["NAME"])

    async def loop():
        async for group in groups.aiterator(chunk_size=3):
            await groups.using("other").acreate(name="new")
            yield group.name, await groups.filter(name="new").acount()

    async def collect():
        return [pair async for pair in loop()]

    assert async_to_sync(collect)() == [(name, new) for new, name in enumerate(NAMES, 1)]


@pytest.mark.parametrize(
    "write",
    [
        insert,
        insert_in_atomic,
        insert_after_a_comment,
        insert_directly,
        insert_many,
        insert_by_script,
    ],
)
def test_loop_writes_once_for_each_row(engine, groups, commit_elsewhere, write):
    for group in groups.iterator(chunk_size=3):
        commit_elsewhere()
        write(engine, group.name)

    assert written(engine) == NAMES


def test_nested_loops_keep_their_rows(engine, groups, commit_elsewhere):
    for outer in groups.iterator(chunk_size=3):
        for inner in groups.iterator(chunk_size=4):
            commit_elsewhere()
            insert(engine, outer.name + inner.name)

    assert written(engine) == [outer + inner for outer in NAMES for inner in NAMES]


def test_loop_without_other_queries_streams(engine, groups, read):
    with CaptureQueriesContext(engine):  # as with DEBUG, a query of Django's quotes the parameters
        ahead = [len(read) - group.pk for group in noted(groups).filter(pk__gt=0).iterator(2)]

    assert len(ahead) == len(NAMES)
    assert max(ahead) <= 2  # some drivers read one row more


def test_loop_inside_atomic_streams(engine, groups, read):
    with transaction.atomic("engine"):
        rows = noted(groups).iterator(chunk_size=3)
        insert_in_atomic(engine, next(rows).name)

        assert count(engine) == 1
        assert len(read) <= 4


def test_loop_that_outlasts_its_transaction_sees_a_commit(engine, groups, commit_elsewhere):
    rows = groups.iterator(chunk_size=3)
    with transaction.atomic("engine"):
        next(rows)
        count(engine)
    commit_elsewhere()

    assert count(engine) == 1
    assert [group.name for group in rows] == NAMES[1:]


def test_query_after_a_break_reads_nothing_ahead(engine, groups, read, commit_elsewhere):
    for _ in noted(groups).iterator(chunk_size=3):
        break
    commit_elsewhere()

    assert count(engine) == 1
    assert len(read) <= 4


def test_break_of_an_async_loop_ends_the_reading_ahead(engine, groups):
    """The event loop closes the cursor in its own thread, while the next query is reading ahead."""
    is_reading, is_closed, read = Event(), Event(), []

    def note(id):
        read.append(id)
        if id == 5:
            is_reading.set()
            is_closed.wait(PATIENCE)

    async def leave_and_query():
        rows = noted(groups).aiterator(chunk_size=2)
        await anext(rows)
        query = asyncio.create_task(groups.acount())
        await asyncio.to_thread(is_reading.wait, PATIENCE)
        await rows.aclose()
        for _ in range(3):  # a task of the event loop closes Django's inner generator
            await asyncio.sleep(0)
        is_closed.set()
        return await query

    engine.connection.create_function("note", 1, note)

    assert async_to_sync(leave_and_query)() == len(NAMES)
    assert max(read) <= 7


def test_abandoned_loop_can_be_collected_while_it_is_read_ahead(engine, groups, commit_elsewhere):
    def decode(text):
        if text == b"group 4":
            cycle.clear()
        return text.decode()

    engine.connection.text_factory = decode
    cycle = [groups.iterator(chunk_size=3)]
    next(cycle[0])
    commit_elsewhere()

    assert count(engine) == 1
    assert not cycle


def test_sql_function_of_the_loop_can_query(engine, groups):
    engine.connection.create_function("note", 1, lambda id: id + count(engine))
    rows = noted(groups).iterator(chunk_size=3)

    streamed = [next(rows).note for _ in range(5)]
    count(engine)

    assert streamed + [group.note for group in rows] == list(range(1, 11))


def test_loop_does_not_meet_the_rows_that_it_inserts(groups):
    for group in groups.iterator(chunk_size=3):
        assert group.name != "copy"
        groups.create(name="copy")

    assert groups.count() == 2 * len(NAMES)


@pytest.fixture
def permitted_groups(engine, files):
    """Ten groups, each with the permission of its name."""
    with engine.schema_editor() as editor:
        for model in (ContentType, Permission, Group):
            editor.create_model(model)
    kind = ContentType.objects.using("engine").create(app_label="auth", model="group")
    for name in NAMES:
        group = Group.objects.using("engine").create(name=name)
        group.permissions.create(codename=name, content_type=kind)
    return Group.objects.using("engine").order_by("pk")


def test_loop_prefetches_for_each_chunk(permitted_groups):
    rows = permitted_groups.prefetch_related("permissions").iterator(chunk_size=3)

    assert [group.permissions.all()[0].codename for group in rows] == NAMES


def test_dumpdata_writes_every_row_with_its_relations(permitted_groups, files):
    permitted_groups.bulk_create(Group(name=str(number)) for number in range(2_000))
    options = {"database": "engine", "natural_foreign": True, "stdout": StringIO()}

    call_command("dumpdata", "auth.Group", **options)

    rows = [row["fields"] for row in json.loads(options["stdout"].getvalue())]
    assert [row["name"] for row in rows] == NAMES + [str(number) for number in range(2_000)]
    assert [row["permissions"][0][0] for row in rows[:10]] == NAMES
    assert [file.closed for file in files] == [True]


@pytest.mark.parametrize("query", [count, lambda engine: insert(engine, "")], ids=["read", "write"])
@pytest.mark.parametrize(("rows", "size"), [(3_000, 10_000), (30, 1_000_000)])
def test_memory_does_not_grow_with_the_rows(engine, groups, commit_elsewhere, query, rows, size):
    groups.bulk_create(Group() for _ in range(rows - len(NAMES)))
    bodies = groups.extra(select={"body": f"zeroblob({size})"}).values_list("body", flat=True)
    loop = bodies.iterator(chunk_size=1)

    tracemalloc.start()
    try:
        total = len(next(loop))
        commit_elsewhere()
        query(engine)
        total += sum(map(len, loop))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert total == 30_000_000
    assert peak < 12_000_000


def test_few_rows_need_no_temporary_directory(engine, groups, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))

    assert [group.name for group in groups.iterator(3) if not count(engine)] == NAMES


def rest_of(engine, sql):
    """Return the rows after the first, which another query has made the cursor read ahead."""
    with engine.chunked_cursor() as cursor:
        cursor.execute(sql)
        cursor.fetchmany(1)
        count(engine)
        return cursor.fetchmany(2) + cursor.fetchmany(100)


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ("NULL", None),
        ("-9223372036854775807", -(2**63) + 1),
        ("9e999", float("inf")),
        ("'ü' || char(10)", "ü\n"),
        ("x'00ff'", b"\x00\xff"),
        ('1 AS "a [bool]"', True),
        ("'2027-01-02' AS \"a [date]\"", date(2027, 1, 2)),
        ("'03:04:05.000006' AS \"a [time]\"", time(3, 4, 5, 6)),
        ("'2027-01-02 03:04Z' AS \"a [datetime]\"", datetime(2027, 1, 2, 3, 4, tzinfo=UTC)),
    ],
)
def test_value_returns_from_the_file_unchanged(engine, groups, files, column, value):
    rows = rest_of(engine, f"SELECT {column} FROM auth_group")

    assert [(type(cell), cell) for (cell,) in rows] == [(type(value), value)] * 9
    assert len(files) == 1


@pytest.mark.parametrize("value", [object(), lambda: None], ids=["identity", "unpicklable"])
def test_value_of_the_projects_converter_is_kept(engine, groups, files, monkeypatch, value):
    monkeypatch.setitem(engine.Database.converters, "OWN", lambda raw: value)

    rows = rest_of(engine, 'SELECT id, nullif(id % 2, 0) AS "a [own]" FROM auth_group')

    assert rows == [(id, value if id % 2 else None) for id in range(2, 11)]


def test_rows_of_the_projects_row_factory_are_kept(engine, groups, files):
    engine.connection.row_factory = engine.Database.Row

    assert [row["name"] for row in rest_of(engine, "SELECT name FROM auth_group")] == NAMES[1:]


def test_file_has_no_name_and_ends_with_its_loop(engine, groups, files, monkeypatch, tmp_path):
    (directory := tmp_path / "temporary").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))

    for _ in groups.iterator(chunk_size=3):
        count(engine)
        assert [file.closed for file in files] == [False]
        assert os.name == "nt" or not list(directory.iterdir())
        break

    assert [file.closed for file in files] == [True]


def test_file_of_an_abandoned_loop_is_closed(engine, groups, files):
    cycle = [groups.iterator(chunk_size=3)]
    cycle.append(cycle)
    next(cycle[0])
    count(engine)

    del cycle
    gc.collect()

    assert [file.closed for file in files] == [True]


def test_loop_fails_if_its_cursor_is_closed_after_reading_ahead(engine, groups, files):
    """A worker closes the cursors that a task leaves behind."""
    rows = groups.iterator(chunk_size=3)
    next(rows)
    count(engine)

    close_unread_cursors(engine)

    assert [file.closed for file in files] == [True]
    with pytest.raises(ProgrammingError, match="closed cursor"):
        list(rows)


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork()")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_that_leaves_the_loop_does_not_disturb_the_parent(engine, groups, files):
    groups.bulk_create(Group(name="more") for _ in range(1_990))
    rows = groups.values_list("pk", flat=True).iterator(chunk_size=1)
    seen = [next(rows)]
    count(engine)
    seen.append(next(rows))

    if (child := os.fork()) == 0:
        try:
            rows.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)

    assert seen + list(rows) == list(range(1, 2_001))


def test_unwritable_directory_fails_the_query_and_the_loop(
    engine, groups, files, monkeypatch, tmp_path
):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    rows = groups.iterator(chunk_size=3)
    next(rows)

    with pytest.raises(OperationalError, match=r"missing.*Set TMPDIR"):
        insert(engine, "refused")
    with pytest.raises(OperationalError, match="Set TMPDIR"):
        list(rows)

    assert written(engine) == []


@pytest.mark.parametrize("size", [10, 100_000], ids=["at the last flush", "at a write"])
def test_full_disk_fails_the_query_and_the_loop(engine, groups, files, size):
    resource = pytest.importorskip("resource")
    rows = groups.extra(select={"body": f"zeroblob({size})"}).iterator(chunk_size=3)
    next(rows)
    usual = resource.getrlimit(resource.RLIMIT_FSIZE)

    resource.setrlimit(resource.RLIMIT_FSIZE, (size * 5 + 100, usual[1]))
    try:
        with pytest.raises(OperationalError, match="Set TMPDIR"):
            count(engine)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, usual)

    assert [file.closed for file in files] == [True]
    with pytest.raises(OperationalError, match="Set TMPDIR"):
        list(rows)


def test_cancelled_reading_fails_the_query_and_the_loop(engine, groups):
    engine.connection.create_function(
        "note", 1, lambda id: id == 6 and engine.connection.interrupt()
    )
    rows = noted(groups).iterator(chunk_size=3)
    next(rows)

    with pytest.raises(OperationalError, match="interrupted"):
        count(engine)
    with pytest.raises(OperationalError, match="interrupted"):
        list(rows)

    assert count(engine) == 0


def test_error_of_a_later_row_fails_the_write_and_then_the_loop(engine, groups, commit_elsewhere):
    engine.connection.create_function("ratio", 1, lambda id: 1 / (id - 9))
    rows = groups.extra(select={"ratio": "ratio(id)"}).iterator(chunk_size=3)
    next(rows)
    commit_elsewhere()

    with pytest.raises(OperationalError, match="user-defined function"):
        insert(engine, "refused")
    with pytest.raises(OperationalError, match="user-defined function"):
        list(rows)

    assert written(engine) == []


def test_interrupted_reading_does_not_end_the_loop_silently(engine, groups, commit_elsewhere):
    def decode(text):
        if text == b"group 8":
            raise KeyboardInterrupt
        return text.decode()

    engine.connection.text_factory = decode
    rows = groups.iterator(chunk_size=3)
    next(rows)
    commit_elsewhere()

    with pytest.raises(KeyboardInterrupt):
        insert(engine, "refused")
    with pytest.raises(KeyboardInterrupt):
        list(rows)


def test_others_can_write_while_the_rows_are_read_ahead(engine, groups, commit_elsewhere):
    engine.connection.create_function("commits", 0, lambda: len(commit_elsewhere()))
    rows = groups.extra(select={"commits": "commits()"}).iterator(chunk_size=3)

    insert(engine, next(rows).name)

    assert execute(engine, "SELECT count(*) FROM t WHERE a ISNULL") == [(len(NAMES),)]


def test_atomic_block_in_the_loop_reads_the_newest_rows(engine, groups, commit_elsewhere):
    rows = groups.iterator(chunk_size=3)
    next(rows)
    commit_elsewhere()

    with transaction.atomic("engine"):
        assert execute(engine, "SELECT count(*) FROM t") == [(1,)]


def test_unread_rows_of_another_cursor_still_refuse_the_write(engine, groups, commit_elsewhere):
    rows = groups.iterator(chunk_size=3)
    next(rows)
    with engine.cursor() as cursor:
        cursor.execute("SELECT name FROM auth_group ORDER BY id")
        commit_elsewhere()

        with pytest.raises(OperationalError, match="database is locked"):
            insert(engine, "refused")

        assert [name for (name,) in cursor] == NAMES
    assert [group.name for group in rows] == NAMES[1:]
