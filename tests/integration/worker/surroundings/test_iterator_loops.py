"""A task's loop over iterator() sees other connections' commits, and ends at its timeout."""

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, connection

from django_mqlite.models import DeadLetter, Message
from tests.settings import ENGINE, OWN_ENGINE
from tests.support.engines import Running
from tests.support.steps import Work, run_handler

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.skipif(
    ENGINE == "django.db.backends.sqlite3", reason="NOT TESTED: Django's engine keeps its snapshot"
)
@pytest.mark.parametrize("flavour", ["plain", "async"])
def test_campaign_that_is_stopped_at_10_mails_10(queue, flavour):
    Group.objects.bulk_create(Group(name=f"reader {number}") for number in range(900))
    mailed = []

    def send(message):
        for reader in Group.objects.iterator(chunk_size=100):
            if Group.objects.filter(name="stopped").exists():
                break
            mailed.append(reader.name)
            if len(mailed) == 10:
                Running(lambda: Group.objects.create(name="stopped")).end()

    work = Work(flavour, send)
    work.enqueue()
    work.run()

    assert len(mailed) == 10
    assert not DeadLetter.objects.exists()


@pytest.mark.sqlite_only("reading ahead")
@pytest.mark.skipif(ENGINE != OWN_ENGINE, reason="NOT TESTED: only the engine reads ahead")
def test_timeout_ends_the_reading_ahead(make_queue):
    make_queue("jobs", max_attempts=1)
    errors = []

    def read_forever(message):
        try:
            with connection.chunked_cursor() as cursor:
                cursor.execute(
                    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) "
                    "SELECT i FROM n WHERE i % 1000 = 0"
                )
                cursor.fetchmany(1)
                Group.objects.count()
        except DatabaseError as error:
            errors.append(str(error))

    Message.objects.enqueue("jobs", None)
    run_handler(read_forever, timeout_ms=300)

    assert errors == ["interrupted"]
    assert "timeout" in DeadLetter.objects.get().error_class.lower()
