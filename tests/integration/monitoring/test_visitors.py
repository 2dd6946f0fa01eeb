"""False and misleading alarms, judged with real workers and a real mail server."""

import pytest

from django_mqlite.models import DeadLetter
from django_mqlite.queue.workers import registered_workers
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

from .test_production import open_shop  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture above

pytestmark = pytest.mark.rule("29.1")

GET_STATUS = """
from django.test import RequestFactory
from django_mqlite.http.health import health
print("status", health(RequestFactory().get("/health/")).status_code)
"""


def test_wrong_files_alarm_nobody_but_a_broken_storage_does(open_shop):
    shop = open_shop(max_age=4)
    shop.mail_server.start()
    shop.start("--pool=processes", "--processes=2")
    letters = DeadLetter.objects.using(ALIAS).filter(dead_letter_reason="InvalidFile")

    shop.call("read_upload", count=3)
    wait_until(lambda: letters.count() == 3, "the rejections")
    checked_at = letters.latest("finished_at").finished_at.timestamp() * 1000 + 6_000
    wait_until(lambda: registered_workers(ALIAS)[0].seen_at > checked_at, "a later health check")

    assert "status 200" in shop.manage("shell", "-c", GET_STATUS)
    assert shop.inbox == []

    shop.plant("storage")
    shop.call("read_upload", count=3)

    wait_until(lambda: "task_fails has begun" in str(shop.inbox.to("ops@example.com")), "an alert")
    assert "status 503" in shop.manage("shell", "-c", GET_STATUS)


@pytest.mark.parametrize("pool", ["--threads=2", "--pool=processes --processes=2"])
def test_worker_registers_the_slots_of_hanging_receivers(open_shop, pool):
    shop = open_shop(max_age=60)
    shop.plant("receiver")
    shop.call("confirm", queue="slots", count=3)
    shop.start("--queues=slots", *pool.split())

    wait_until(lambda: [w.receivers for w in registered_workers(ALIAS)] == [2], "blocked slots")
    shop.mend("receiver")

    wait_until(lambda: [w.receivers for w in registered_workers(ALIAS)] == [0], "free slots")
