"""Work that does not start is reported with its true cause, and with advice that helps."""

from io import StringIO

import pytest

from django_mqlite import enqueue, task
from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.monitoring.alerts.stored import update_alerts
from django_mqlite.monitoring.health import health
from django_mqlite.queue.workers import register, unregister
from django_mqlite.testing import drain
from tests.integration.admin.pages import DEAD_LETTERS, action_of, confirm, text_of
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support.operations import claim_one, dead_letter, record
from tests.support.task_runs import enqueue_call

pytestmark = [pytest.mark.rule("29.1"), pytest.mark.usefixtures("clock", "queue")]


@task
def export(): ...


def details():
    return [finding.details for finding in health("default").findings]


def test_slots_of_hanging_receivers_are_not_free(clock):
    message = enqueue("jobs", None)
    clock.advance(61)
    register("default", record(receivers=4))

    (problem,) = health("default").found

    assert "receivers or log handlers block 4 of 4 slots" in problem.text
    assert message.explain().code == "no_free_slot"
    assert answer("workers")["workers"][0]["in_flight"] == 4


def test_backlog_is_not_blamed_on_a_worker_that_has_exited(clock):
    enqueue("jobs", None)
    clock.advance(120)
    register("default", record())
    unregister("default", "w1")
    clock.advance(30)

    (warning,) = details()

    assert "no live worker serves it" in warning.text
    assert "slots" not in warning.advice


def test_announced_problem_does_not_end_with_the_last_worker(clock):
    enqueue("jobs", None)
    clock.advance(120)
    register("default", record(receivers=4))
    update_alerts("default", health("default").found, max_age_ms=60_000)

    unregister("default", "w1")

    assert [problem.code for problem in health("default").found] == ["unserved"]


def test_work_without_a_worker_is_a_problem_only_after_a_minute(clock, make_queue):
    make_queue("default")
    export.enqueue()
    Schedule.objects.create_schedule("feed", every=1, queue="jobs", data=1)
    clock.advance(60)
    assert [warning.code for warning in details()] == ["no_worker"]
    assert health("default").found == ()

    clock.advance(2)

    assert [problem.code for problem in health("default").found] == ["unserved", "overdue"]


def test_advice_for_a_renamed_queue_gets_its_calls_run(settings, clock, make_queue):
    make_queue("default")
    make_queue("renamed")
    settings.TASKS = {"default": settings.TASKS["default"] | {"QUEUES": ["default"]}}
    enqueue_call(export.module_path, queue="renamed")
    clock.advance(61)
    assert "keep the old name in MQLITE['QUEUES']" in details()[0].advice

    settings.MQLITE = {"QUEUES": {"renamed": {}}}
    drain()

    assert Message.objects.get().state == "completed"


def notes(*arguments):
    mqlite("retry", *arguments, stderr=(stderr := StringIO()))
    return stderr.getvalue()


@pytest.mark.parametrize("served", ["jobs", "new"])
@pytest.mark.parametrize("way", ["id", "queue", "into", "page", "list", "list into"])
def test_retry_warns_of_a_queue_without_a_worker(admin_client, make_queue, served, way):
    make_queue("new")
    register("default", record(queues=(served,)))
    letter = DeadLetter.objects.get(pk=dead_letter("jobs").pk)

    def after(response):
        return text_of(admin_client.get(DEAD_LETTERS))

    text = {
        "id": lambda: notes("--id", letter.pk),
        "queue": lambda: notes("jobs", "--yes"),
        "into": lambda: notes("jobs", "--yes", "--into=new"),
        "page": lambda: after(admin_client.post(action_of(letter, "redrive"))),
        "list": lambda: after(confirm(admin_client, "redrive", letter)),
        "list into": lambda: after(confirm(admin_client, "redrive", letter, into="new")),
    }[way]()

    target = Message.objects.get(state="active").queue
    assert (f"Queue {target} has no live worker." in text) == (target != served)


def test_retry_into_a_dormant_queue_has_no_warning(settings, make_queue):
    settings.MQLITE = {"QUEUES": {"dormant": {}}}
    settings.TASKS = {"default": settings.TASKS["default"] | {"QUEUES": ["default"]}}
    make_queue("dormant")
    register("default", record())
    enqueue_call(export.module_path, queue="dormant")
    claim_one("dormant").reject("Broken")

    assert notes("dormant", "--yes") == ""
