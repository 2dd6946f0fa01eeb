"""21 Counters stay right across processes, and a failing database fails the scrape."""

from contextlib import closing
from http.client import HTTPConnection

import pytest
from django.db import OperationalError, connection, connections, transaction

from django_mqlite import enqueue
from django_mqlite.http import metrics as module
from django_mqlite.models import AccessKey, Message
from django_mqlite.queue.workers import unregister
from django_mqlite.signals import message_completed
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.integration.monitoring.test_metrics import get, samples, worker
from tests.support.waiting import PATIENCE

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def start_broker(monkeypatch, queue):
    """Replace the counts of this process with those of a broker that has just started."""

    def start_broker():
        message_completed.disconnect(dispatch_uid="django_mqlite.metrics")
        monkeypatch.setattr(module, "process_counts", module.ProcessCounts())
        module.process_counts.count_completions()

    start_broker()
    return start_broker


def complete_one():
    enqueue("jobs", 1)
    (message,) = Message.objects.claim("jobs")
    message.complete()
    return message


def completed():
    return samples()["mqlite_messages_completed_total", "jobs"]


@pytest.mark.rule("21.2")
def test_completed_total_does_not_decrease_when_a_broker_restarts(start_broker, clock):
    worker("a", clock, ("completed", 1, 1))
    complete_one()
    assert completed() == 2

    start_broker()
    unregister("default", "a")

    assert completed() == 2
    assert samples()["django_mqlite_deliveries_total", "jobs", "completed"] == 1


@pytest.mark.rule("21.2")
def test_broker_that_is_not_scraped_writes_its_completions_every_15_s(start_broker, clock):
    for seconds in (0, 14, 1, 1):
        clock.advance(seconds)
        complete_one()

    start_broker()

    assert completed() == 3


@pytest.mark.rule("21.2")
def test_completions_are_kept_if_they_cannot_be_written(start_broker):
    def refuse_writes(execute, sql, *arguments):
        if "INSERT INTO mqlite_meta" in sql:
            raise OperationalError("database is locked")
        return execute(sql, *arguments)

    complete_one()
    with connection.execute_wrapper(refuse_writes):
        assert completed() == 0
    with transaction.atomic():
        completed()
        transaction.set_rollback(True)

    assert completed() == 1


@pytest.mark.rule("21.2")
def test_worker_that_was_taken_for_dead_is_not_counted_twice(start_broker):
    options = WorkerOptions(using="default", queues=("jobs",))
    entry = WorkerEntry(options)
    enqueue("jobs", 1)
    (message,) = Message.objects.claim("jobs")
    message.state = "completed"
    entry.observer.delivery_ended(message)
    entry.refresh(in_flight=0)

    unregister("default", options.name)
    entry.observer.delivery_ended(message)
    entry.remove()

    assert completed() == 2
    assert samples()["django_mqlite_run_seconds_count", "jobs"] == 2


@pytest.mark.rule("21.3")
def test_view_accepts_a_key_that_may_monitor_all_queues(queue):
    _, everything = AccessKey.objects.create_key("everything", monitor=["*"])
    _, some = AccessKey.objects.create_key("some", monitor=["jobs"])

    refused = module.metrics(get(authorization=f"Bearer {some}"))

    assert module.metrics(get(authorization=f"bearer {everything}")).status_code == 200
    assert (refused.status_code, refused["WWW-Authenticate"]) == (401, 'Bearer realm="mqlite"')


@pytest.fixture
def fetch(queue):
    """Return the status and the body of a path on --metrics-port."""
    server = module.serve("default", host="127.0.0.1", port=0)

    def fetch(path):
        with closing(HTTPConnection("127.0.0.1", server.server_port, timeout=PATIENCE)) as http:
            http.request("GET", path)
            response = http.getresponse()
            return response.status, response.read()

    yield fetch
    server.shutdown()
    server.server_close()


@pytest.mark.rule("21.3")
def test_port_answers_503_while_the_database_is_down(fetch, monkeypatch, tmp_path):
    nowhere = {"HOST" if connection.vendor == "postgresql" else "NAME": str(tmp_path / "no" / "db")}
    assert fetch("/readyz") == (200, b"ok")

    with monkeypatch.context() as down:
        down.setitem(connections.settings, "default", {**connection.settings_dict, **nowhere})
        answers = {path: fetch(path) for path in ("/metrics", "/readyz", "/healthz")}

    assert [status for status, _ in answers.values()] == [503, 503, 200]
    assert str(tmp_path).encode() not in answers["/metrics"][1]
    assert fetch("/readyz") == (200, b"ok")
    assert b"mqlite_queue_total" in fetch("/metrics")[1]
