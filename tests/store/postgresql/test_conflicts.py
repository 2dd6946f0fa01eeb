"""A request and an atomic handler use the same group and the same row of the project."""

import re
from threading import Event

import pytest
from django.contrib.auth.models import Group, User
from django.db import OperationalError, connection

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.transactions import TransactionConflict
from tests.support.engines import execute
from tests.support.sessions import Caller
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE

pytestmark = [
    pytest.mark.postgresql_only("interleaves two transactions"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.rule("6.8"),
]


@pytest.fixture
def in_transaction():
    """The retry that the documentation recommends."""
    page = (ROOT / "docs/reference/databases.md").read_text(encoding="utf-8")
    blocks = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    (code,) = [block for block in blocks if "def in_transaction" in block]
    names = {}
    exec(code, names)
    return names["in_transaction"]


@pytest.mark.parametrize(("no_key", "attempts"), [(False, 2), (True, 1)])
def test_documented_retry_repeats_a_request_that_deadlocks_at_its_commit(
    queue, in_transaction, no_key, attempts
):
    order = Group.objects.create(name="7")
    handler, has_order, has_group, users = Caller(), Event(), Event(), []

    def handle():
        execute(connection, "SET deadlock_timeout = '600s'")  # the request gives way
        Group.objects.select_for_update(no_key=no_key).get()
        has_order.set()
        assert has_group.wait(PATIENCE)
        enqueue("jobs", 1, group_id="7")

    def request():
        users.append(User.objects.create(username="ada"))
        users[-1].groups.add(order)
        enqueue("jobs", 2, group_id="7")
        if not has_group.is_set():
            has_group.set()
            handler.wait_for_lock()

    handler.start(lambda: in_transaction(handle, attempts=1))
    assert has_order.wait(PATIENCE)

    in_transaction(request)

    handler.end()
    assert len(users) == attempts
    assert Message.objects.count() == 2


@pytest.mark.parametrize(
    ("error", "attempts"), [(TransactionConflict("deadlock"), 3), (OperationalError("closed"), 1)]
)
def test_documented_retry_repeats_only_conflicts(in_transaction, error, attempts):
    calls = []

    def work():
        calls.append(error)
        raise error

    with pytest.raises(OperationalError):
        in_transaction(work)

    assert len(calls) == attempts
