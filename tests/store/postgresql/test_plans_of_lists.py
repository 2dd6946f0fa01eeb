"""A claim of lists does not read the backlog, whatever the planner knows."""

import pytest
from django.db import connection

from django_mqlite import enqueue_many
from django_mqlite.handlers.lists import ListRule
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import claim
from django_mqlite.queue.delivery.claim_rows import ClaimOptions
from django_mqlite.queue.lists.members import leased
from django_mqlite.queue.lists.waiting import next_list_at
from django_mqlite.store.lists import lists_store
from tests.support.engines import execute
from tests.support.reads import reads

from .test_plans import FORGET_STATISTICS
from .test_plans_of_turns import HISTORIES, RARER_HISTORIES, use_functions

pytestmark = [
    pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
]

RULES = {None: ListRule(size=10, wait_ms=1_000)}


def use_lists():
    enqueue_many("jobs", range(20), limit_key="busy")
    assert next_list_at("default", "jobs", RULES) == 0
    lists_store(connection).with_turn("jobs", now=0, limit=16)
    claimed = claim("default", Message, "jobs", ClaimOptions(limit=2, lists={"jobs": RULES}))
    assert Message.objects.complete_many(leased(claimed)) == [True] * 20


@pytest.mark.parametrize("options", [{}, {"max_in_flight_per_key": 3}], ids=str)
@pytest.mark.parametrize(
    "history",
    [*HISTORIES, *(pytest.param(name, marks=pytest.mark.exhaustive) for name in RARER_HISTORIES)],
)
def test_statements_read_few_rows(clock, make_queue, history, options):
    make_queue("jobs", max_in_flight=5, **options)
    execute(connection, FORGET_STATISTICS)
    connection.close()  # with its plans
    for step in (HISTORIES | RARER_HISTORIES)[history]:
        for function in [use_lists] * 3 if step is use_functions else [step]:
            function()

    with reads() as statements:
        use_lists()

    own = [read for read in statements if "AS finished" not in read.sql]  # see test_plans.py
    assert {read.sql: read.rows for read in own if read.rows > 500} == {}
