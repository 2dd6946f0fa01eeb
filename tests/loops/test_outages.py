"""The connection ends during the commit of an atomic item, before or after it takes effect."""

import pytest
from django.db import connections

from django_mqlite.models import Message
from django_mqlite.queue.delivery.positions import finished_items
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.testing import drain
from tests.support.attempts import run_attempt
from tests.support.operations import claim_as_worker, outage

from .test_atomic import balances, credit, each, follow_ups
from .test_resuming import ALL, status

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.rule("32.3"),
    pytest.mark.postgresql_only("only a server's reply can be lost"),
]


@pytest.mark.sample
@pytest.mark.parametrize("item", [1, 3, 6])
@pytest.mark.parametrize("is_committed", [False, True], ids=["before", "after"])
def test_item_whose_commit_gets_no_reply_is_written_once(enqueue, monkeypatch, item, is_committed):
    connection, pending = connections["default"], {item}

    def lose_reply():
        del connection.commit
        if is_committed:
            connection.commit()
        connection.connection.close()
        raise outage()

    def function(reader):
        credit(reader)
        if reader.pk in pending:
            pending.clear()
            monkeypatch.setitem(vars(connection), "commit", lose_reply)

    result = enqueue(each(function))

    attempt = run_attempt(*claim_as_worker("default"))
    assert settle_message("default", attempt.message, attempt.outcome)
    first_attempt = balances(), finished_items(Message.objects.get(message_id=result.id))
    drain()

    finished = 6 if is_committed else item - 1
    assert first_attempt == ([1] * finished + [0] * (6 - finished), finished)
    assert (status(result), balances(), follow_ups()) == ("SUCCESSFUL", [1] * 6, ALL)
