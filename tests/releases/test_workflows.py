"""A project adds the workflows app while workers without it are still running."""

import pytest

from django_mqlite.models import Message, Queue
from django_mqlite.workflows import Call, batch
from tests.releases.project.flows import add_all, report
from tests.releases.project.tasks import add
from tests.releases.releases import FORMAT_2, environment_for, manage, restored
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("subprocesses", "routed")


def manage_with_app(database, *command):
    return database.run(*command, **environment_for(), MQLITE_TEST_WORKFLOWS="1")


@pytest.mark.exhaustive
def test_worker_without_the_app_postpones_every_part_of_a_run(tmp_path):
    with restored(FORMAT_2, tmp_path) as database:
        assert manage_with_app(database, "migrate").ended_well()
        database.rows("DELETE FROM mqlite_messages")
        Queue.objects.configure("default", max_attempts=1_000)
        old = manage(database, "runworker", "--queues=default").wait_ready()

        members = batch([Call(add, 1, 2), Call(add, 3, 4)], then=Call(report))
        empty, run, plain = batch([], then=Call(add, 5, 6)), add_all.enqueue(30), add.enqueue(7, 8)
        assert Message.objects.activate(members.id)  # too early
        refused = Message.objects.filter(state="scheduled", uncounted_retries__gt=0)
        wait_until(lambda: refused.count() == 5, "the members, the callbacks and the run to wait")
        assert plain.wait(60).return_value == {"sum": 15}
        assert Message.objects.filter(state="completed").count() == 1

        new = manage_with_app(database, "runworker", "--queues=default").wait_ready()
        unfinished = Message.objects.exclude(state__in=["completed", "dead_lettered"])

        def retry_at_once():
            for pk in refused.values_list("pk", flat=True):
                Message.objects.run_now(pk)
            return not unfinished.exists()

        wait_until(retry_at_once, "all runs to end")
        new.stop()
        old.terminate()
        assert old.exit_code() == 0

        for result in (members, empty, run):
            result.refresh()
        assert members.return_value == [{"sum": 3}, {"sum": 7}]
        assert (empty.return_value, run.return_value) == ({"sum": 11}, list(range(1, 31)))
        assert (old.output + new.output).count("step report") == 1


@pytest.mark.exhaustive
@pytest.mark.parametrize("command", ["runworker", "runreaper"])
def test_process_with_the_app_does_not_start_before_migrate(command, tmp_path):
    with restored(FORMAT_2, tmp_path) as database:
        assert manage(database, "migrate").ended_well()

        process = manage_with_app(database, command)

        assert process.exit_code() == 1
    assert "do not include mqlite_steps yet. Run `manage.py migrate`." in process.output
    assert "Traceback" not in process.output


WITHOUT_THE_APP = """
import sys
from django.core.management import call_command
from django_mqlite.testing import drain
from tests.releases.project.tasks import add

call_command("migrate", verbosity=0)
call_command("check", databases=["default"])
result = add.enqueue(1, 2)
drain("default")
call_command("runworker", "--burst", "--queues=default")
call_command("mqlite", "show", result.id)
print("imported:", [name for name in sys.modules if "workflows" in name])

from django_mqlite.workflows import Call, batch
batch([Call(add, 1, 2)])
"""


@pytest.mark.sqlite_only("imports do not depend on the database")
def test_project_without_the_app_imports_none_of_it_and_cannot_start_a_batch(tmp_path):
    with restored(FORMAT_2, tmp_path) as database:
        process = manage(database, "shell", "-c", WITHOUT_THE_APP)

        assert process.exit_code() == 1
    assert "imported: []" in process.output
    assert "django_mqlite.workflows" in process.output.splitlines()[-1]
    assert "INSTALLED_APPS" in process.output.splitlines()[-1]
