"""Eight processes enqueue with the same unique keys, settle and redrive, and none gets an error."""

import json
from contextlib import ExitStack

import pytest

from tests.support.files import running

PROCESSES = 8
UNFINISHED = """
    SELECT unique_key, count(*) FROM mqlite_messages
     WHERE state IN ('active', 'locked', 'deferred', 'scheduled') GROUP BY unique_key
"""


@pytest.mark.rule("13.3")
def test_eight_writers_with_the_same_unique_keys_get_no_error(database):
    database.queue("jobs", max_attempts=1_000_000)

    with ExitStack() as stack:
        writers = [
            stack.enter_context(
                running("tests.concurrency.key_writer", database.name, f"writer-{number}")
            )
            for number in range(PROCESSES)
        ]
        for writer in writers:
            assert writer.stdout.readline() == "ready\n", writer.stderr.read()
        for writer in writers:
            writer.stdin.write("go\n")
            writer.stdin.flush()
        outputs = [writer.communicate(timeout=150) for writer in writers]

    facts = [json.loads(output) for output, _ in outputs]
    stored = [id for each in facts for id in each["stored"]]
    found = [id for each in facts for id in each["found"]]
    assert [error for each in facts for error in each["errors"]] == []
    assert len(set(stored)) == len(stored)
    assert set(found) <= set(stored)
    assert len(stored) > PROCESSES
    assert len(found) > PROCESSES
    assert all(count == 1 for _, count in database.rows(UNFINISHED))
    assert database.is_sound()
