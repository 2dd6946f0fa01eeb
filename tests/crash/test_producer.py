"""A producer killed with SIGKILL anywhere between its writes leaves both or neither."""

import json
import sqlite3
from contextlib import closing

import pytest

from tests.crash.producer import ORDERS_A_ROUND
from tests.support.files import create_database, running
from tests.support.subsets import short_and_long

pytestmark = [
    pytest.mark.new_interpreter,
    pytest.mark.usefixtures("subprocesses"),
    pytest.mark.parametrize("rounds", short_and_long(60, 200, "MQLITE_TEST_CRASH_ROUNDS")),
]


def kill_producers(directory, mode, rounds):
    """Kill a producer in each round; return what the file contains after each."""
    path = create_database(directory / "db.sqlite3", orders="standard")
    with closing(sqlite3.connect(path, isolation_level=None)) as shop:
        shop.execute("CREATE TABLE shop_order (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE)")
    seed = rounds
    with running("tests.crash.producer", path, path, rounds, mode, seed) as producer:
        output, errors = producer.communicate(timeout=120)
    assert (producer.returncode, errors) == (0, "")
    reports = [json.loads(line) for line in output.splitlines()]
    assert len(reports) == rounds
    return reports


@pytest.mark.rule("1.1")
@pytest.mark.rule("10.5")
def test_killed_producer_leaves_a_sound_file_with_every_commit_whole(tmp_path, rounds):
    reports = kill_producers(tmp_path, "together", rounds)

    for report in reports:
        assert report["messages without order"] == []
        assert report["orders without message"] == []
        assert report["acknowledged and lost"] == []
        assert report["integrity"] == [["ok"]]
    # Otherwise the producers were not killed at work, and nothing was proven.
    orders = [report["orders"][0][0] for report in reports]
    assert all(report["killed"] for report in reports)
    assert len({after - before for before, after in zip([0, *orders], orders, strict=False)}) > 10
    assert 0 < orders[-1] < rounds * ORDERS_A_ROUND
    assert reports[-1]["acknowledged"] > 0


def test_same_kills_tear_apart_two_transactions(tmp_path, rounds):
    """Proves that these kills do fall between the two writes."""
    reports = kill_producers(tmp_path, "apart", rounds)

    assert reports[-1]["messages without order"]
    assert reports[-1]["orders without message"]
