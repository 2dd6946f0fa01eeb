"""A loop over iterator() can write, although another connection has committed since it began."""

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, transaction

from tests.support.engines import execute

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


def insert(engine, name):
    execute(engine, "INSERT INTO t VALUES (%s)", [name])


def insert_in_atomic(engine, name):
    with transaction.atomic("engine"):
        insert(engine, name)


def insert_after_a_comment(engine, name):
    execute(engine, "/* not recognized as a write */ INSERT INTO t VALUES (%s)", [name])


def insert_directly(engine, name):
    engine.execute_directly("INSERT INTO t VALUES (%(name)s)", {"name": name})


def written(engine):
    return [name for (name,) in execute(engine, "SELECT a FROM t WHERE a NOTNULL ORDER BY rowid")]


@pytest.mark.parametrize(
    "write", [insert, insert_in_atomic, insert_after_a_comment, insert_directly]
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


def test_rows_are_not_read_ahead_without_a_conflict(engine, groups):
    engine.connection.create_function("note", 1, (read := []).append)
    rows = groups.extra(select={"note": "note(id)"}).iterator(chunk_size=3)

    insert(engine, next(rows).name)

    assert 3 <= len(read) <= 4  # some drivers read one row more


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
