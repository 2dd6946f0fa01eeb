"""A task that exceeds its timeout is reported on time, and harms no other task."""

import socket
import time
from contextlib import closing

import pytest
from django.db import connections

from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.monitoring.health import health
from django_mqlite.store import for_connection
from django_mqlite.worker.running.watcher import CANCEL_GRACE_MS
from tests.celery.workers.project import errback, file, note, notes
from tests.integration.mqlite_command.calls import answer
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.workers import ALIAS

from . import project
from .conftest import pools

pytestmark = pytest.mark.usefixtures("shared_clock")

TIMEOUT, GRACE = 20, CANCEL_GRACE_MS / 1_000
MORE_SLOTS = {"processes": "--processes=4", "celery prefork": "-c4", "celery threads": "-c4"}
IN_MAIN_THREAD = ("processes", "celery prefork")


class Scene:
    """A worker with a long healthy task in each process that has threads."""

    def __init__(self, pool, clock, server, arguments):
        self.pool, self.clock, self.server = pool, clock, server
        self.database = pool.database
        self.port = server.getsockname()[1]
        for queue in ("default", "celery"):
            self.database.queue(queue, backoff_base=0, lock_duration=HOUR)
        self.worker = pool.start(MORE_SLOTS.get(pool.name, "--threads=4"), *arguments)
        for count in (1, 2):
            pool.call(project.wait, "healthy")
            wait_until(lambda count=count: self.healthy_runs == count, "a healthy task")

    @property
    def healthy_runs(self):
        return sum(line.startswith("healthy") for line in notes())

    @property
    def runs(self):
        return [line for line in notes() if line in ("hanging", "stopped", "again")]

    def hang(self, how, **options):
        """Start a task that hangs, and return its message."""
        arguments = ("hang", how, self.port)
        options = {"timeout": TIMEOUT, "max_attempts": 1, **options}
        if self.pool.name.startswith("celery"):
            project.call_in_celery.apply_async(
                arguments, time_limit=TIMEOUT, link_error=errback.s()
            )
        elif self.pool.name != "async":
            project.call.using(**options).enqueue(*arguments)
        elif how == "loop":
            project.loop_in_a_coroutine.using(**options).enqueue()
        else:
            project.call_async.using(**options).enqueue(*arguments)
        message = Message.objects.latest("pk")
        self.wait_for_hang(how)
        return message

    def wait_for_hang(self, how):
        wait_until(
            lambda: ("querying" if how == "slow_query" else "hanging") in notes(), "the task"
        )
        if how == "blocked_socket":
            self.peer, _ = self.server.accept()
        self.run_quick_task()

    def run_quick_task(self):
        count = notes().count("quick")
        self.pool.call(note, "quick")
        wait_until(lambda: notes().count("quick") > count, "a quick task")

    def wait_for_failure(self, message):
        """Move the clock to the end of the grace period, but not to the process's exit."""
        self.clock.advance(TIMEOUT + 0.1)
        steps = iter([0] * 20 + [GRACE] + [0.01] * 400)

        def has_failed():
            self.clock.advance(next(steps, 0))
            return self.database.row(message)["errors"]

        (error,) = wait_until(has_failed, "the failure")
        return error

    def finish(self):
        """Let all tasks end, and return the exit code of the worker's shutdown."""
        self.database.go_on()
        self.database.wait_empty()
        self.worker.terminate()
        return self.worker.exit_code()


def cancellation_leases():
    return for_connection(connections[ALIAS]).cancellations.stored()


@pytest.fixture
def scene(request, pool, shared_clock):
    with closing(socket.create_server(("127.0.0.1", 0))) as server:
        server.settimeout(PATIENCE)
        yield (scene := Scene(pool, shared_clock, server, getattr(request, "param", ())))
    if hasattr(scene, "peer"):
        scene.peer.close()


@pytest.mark.rule("14.3")
@pytest.mark.rule("14.9")
@pytest.mark.parametrize(
    "how",
    [
        pytest.param("loop", marks=pytest.mark.any_database),
        pytest.param("blocked_socket", marks=pytest.mark.any_database),
        "slow_query",
    ],
)
@pools("threads", "async", "children", "processes", "celery threads", rarely=["celery prefork"])
def test_timeout_is_on_time_shows_the_hang_and_spares_the_others(scene, pool, database, how):
    message = scene.hang(how)

    error = scene.wait_for_failure(message)

    assert database.state(message) == "dead_lettered"
    assert f", in {how}" in error["traceback"].rpartition("project.py")[2]
    if pool.name.startswith("celery"):
        result = project.call_in_celery.AsyncResult(message.correlation_id)
        wait_until(result.failed, "the result")
        assert f", in {how}" in result.traceback
        wait_until(lambda: "errback TimeLimitExceeded" in notes(), "the errback")
    assert DeadLetter.objects.redrive([message.pk])
    scene.run_quick_task()
    if how == "blocked_socket" and pool.name not in IN_MAIN_THREAD:
        wait_until(lambda: not Message.objects.filter(state="active"), "the claim of the retry")
        assert scene.runs == ["hanging"]
        scene.peer.close()
    wait_until(lambda: len(scene.runs) == 4, "the retry")
    assert scene.finish() == 0
    assert (scene.runs, scene.healthy_runs) == (["hanging", "stopped", "again", "stopped"], 2)
    assert "Interruption" not in error["traceback"] + scene.worker.output
    assert error["traceback"].count("Traceback") == 1
    errbacks = [line for line in notes() if line.startswith("errback")]
    assert errbacks == (["errback TimeLimitExceeded"] if pool.name.startswith("celery") else [])


@pytest.mark.rule("14.3")
@pools("children")
def test_later_tasks_get_a_lock_that_an_interruption_has_left_held(pool, database, shared_clock):
    def pids(label):
        return [line.split()[-1] for line in notes() if line.startswith(label)]

    database.queue("default", lock_duration=HOUR)
    worker = pool.start("--threads=2")
    for count in (1, 2):
        pool.call(project.hold_the_lock)
        wait_until(lambda count=count: len(set(pids("holding"))) == count, "a holder in a child")
    for _ in range(2):
        project.call_once.enqueue("use_the_lock")
    wait_until(lambda: len(pids("acquiring")) == 2, "the tasks to wait for their locks")
    shared_clock.advance(TIMEOUT + GRACE + 0.1)

    def have_failed():
        shared_clock.advance(0.01)
        return DeadLetter.objects.count() == 2

    wait_until(have_failed, "the failures")
    database.go_on()
    wait_until(lambda: not cancellation_leases(), "the end of the code")

    pool.call(project.use_the_lock)

    wait_until(lambda: len(pids("acquiring")) == 3, "the later task")
    assert len(set(pids("acquiring"))) == 3
    wait_until(lambda: "acquired" in notes(), "the lock")
    assert "is stuck" not in worker.output


@pools("processes", "celery threads")
def test_timeout_keeps_an_error_that_the_task_raises_afterwards(scene, database):
    message = scene.hang("failing_cleanup")

    scene.clock.advance(TIMEOUT + 0.1)

    traceback = wait_until(lambda: database.row(message)["errors"], "the failure")[0]["traceback"]
    assert "ValueError: the cleanup has failed" in traceback
    assert ", in loop" in traceback.rpartition("project.py")[2]
    assert "Interruption" not in traceback


@pytest.mark.rule("14.7")
@pytest.mark.parametrize("end", ["timeout", "discard"])
@pytest.mark.parametrize(
    "how",
    [
        "slow_query",
        "slow_receiver",
        pytest.param("slow_fetch", marks=pytest.mark.sqlite_only("PostgreSQL sends rows at once")),
    ],
)
@pools("processes")
def test_cancelled_query_raises_one_exception_and_the_cleanup_finishes(
    pool, database, shared_clock, how, end
):
    database.queue("default", lock_duration=HOUR)
    pool.start("--processes=1", starts=1)
    project.call_once.enqueue("clean_up_after", how)
    wait_until(lambda: "querying" in notes(), "the query")

    if end == "timeout":
        shared_clock.advance(TIMEOUT + 0.1)
    else:
        assert Message.objects.discard(Message.objects.earliest("pk").pk)

    pool.call(note, "next")
    wait_until(lambda: "next" in notes(), "the next call")
    assert notes() == ["querying", "cleaned", "next"]


@pytest.mark.rule("14.6")
@pytest.mark.sqlite_only("PostgreSQL keeps a failed transaction open")
@pytest.mark.parametrize("is_raw", [False, True])
@pools("processes", "threads")
def test_cleanup_commits_nothing_after_a_cancelled_write(pool, database, shared_clock, is_raw):
    database.queue("default", lock_duration=HOUR)
    pool.start()
    project.call_once.enqueue("write_after_slow_write", is_raw)
    wait_until(lambda: "querying" in notes(), "the write")

    shared_clock.advance(TIMEOUT + 0.1)

    wait_until(DeadLetter.objects.exists, "the timeout")
    assert Message.objects.count() == 1


@pytest.mark.rule("14.3")
@pools("threads", "children")
def test_retry_and_group_wait_for_blocked_code_and_the_tools_say_so(scene, database):
    message = scene.hang("blocked_socket", max_attempts=2, group_id="a")
    following = project.call.using(group_id="a").enqueue("note", "next of the group")

    scene.wait_for_failure(message)

    def why():
        return Message.objects.explain(message.pk).text

    wait_until(lambda: why().startswith("is retried when its previous"), "the explanation")
    assert "has timed out, but its code is blocked on worker" in why()
    assert [(f.rule.code, f.details.message) for f in health(ALIAS).findings] == [
        ("timed_out", message.pk)
    ]
    assert [worker["in_flight"] for worker in answer("workers")["workers"]] == [3]
    assert "waits behind" in Message.objects.explain(following.id).text
    assert scene.runs == ["hanging"]
    assert "next of the group" not in notes()
    scene.peer.close()
    wait_until(lambda: "next of the group" in notes(), "the group")
    wait_until(lambda: not health(ALIAS).findings, "the end of the warning")
    assert [error["class"] for error in database.row(message)["errors"]] == [
        "builtins.TimeoutError"
    ]
    assert scene.finish() == 0
    assert scene.runs == ["hanging", "stopped", "again", "stopped"]
    assert "taken from this worker" not in scene.worker.output


@pools("threads", "children")
def test_blocked_task_is_reported_once_while_its_neighbours_run(scene):
    project.call.using(timeout=TIMEOUT, max_attempts=1).enqueue("block", scene.port, "observed")
    message = Message.objects.latest("pk")
    scene.wait_for_hang("blocked_socket")

    scene.wait_for_failure(message)

    wait_until(lambda: "finished" in notes(), "task_finished")
    scene.worker.wait_stuck(scene.clock)
    scene.peer.close()
    scene.run_quick_task()  # the worker would retire if the neighbours ended before the code
    assert scene.finish() == 0
    assert notes().count("finished") == 1
    assert scene.worker.output.count("Traceback") == 1
    assert "in blocked_socket" in scene.worker.output


@pytest.mark.rule("12.6")
@pools("threads")
def test_schedule_skips_its_ticks_until_the_blocked_code_has_stopped(scene, settings):
    settings.MQLITE = {"TASK_MODULES": [project.__name__]}
    arguments = ["hang", "blocked_socket", scene.port]
    Schedule.objects.create_schedule(
        "s", every=HOUR, task=project.call_once, args=arguments, overlap="skip"
    )
    message = Schedule.objects.run_now("s")
    scene.wait_for_hang("blocked_socket")
    scene.wait_for_failure(message)

    assert Schedule.objects.run_now("s") is None

    scene.peer.close()
    wait_until(lambda: Schedule.objects.run_now("s"), "the next run")
    assert scene.finish() == 0
    assert scene.runs == ["hanging", "stopped", "again", "stopped"]


@pytest.mark.rule("14.4")
@pools("threads")
def test_worker_that_waits_to_exit_carries_on_when_the_stuck_code_stops(scene, database):
    scene.wait_for_failure(scene.hang("blocked_socket"))
    scene.worker.wait_stuck(scene.clock)
    scene.run_quick_task()  # the worker logs first, and then notes which tasks are running
    project.call.enqueue("wait_for_file", "later")
    wait_until(lambda: "waiting for later" in notes(), "a later task")
    database.go_on()
    scene.worker.wait_said("starting no new work")

    scene.peer.close()

    scene.run_quick_task()
    project.file("later").touch()
    assert scene.finish() == 0


@pytest.mark.rule("14.4")
@pools("threads")
def test_exit_of_a_stuck_worker_releases_the_retry(scene, pool, database):
    message = scene.hang("blocked_socket", max_attempts=2)
    scene.wait_for_failure(message)
    scene.worker.wait_stuck(scene.clock)
    pool.start()
    scene.run_quick_task()
    assert scene.runs == ["hanging"]

    database.go_on()

    assert scene.worker.exit_code() == 1
    assert "exits with 1, to end code that it could not stop" in scene.worker.output
    database.wait_state(message, "completed")
    assert scene.runs == ["hanging", "again", "stopped"]


@pytest.mark.rule("14.4")
@pools("threads")
def test_shutdown_succeeds_if_the_stuck_code_stops_during_it(scene, database):
    scene.wait_for_failure(scene.hang("blocked_socket"))
    scene.worker.wait_stuck(scene.clock)
    scene.worker.terminate()
    scene.worker.wait_said("starting no new work")

    scene.peer.close()

    wait_until(lambda: not cancellation_leases(), "the end of the code")
    database.go_on()
    assert scene.worker.exit_code() == 0


@pytest.mark.rule("14.4")
@pytest.mark.parametrize("scene", [["--max-messages=5"]], indirect=True)
@pools("threads")
def test_last_message_ends_the_worker_normally_if_the_stuck_code_stops(scene, database):
    scene.wait_for_failure(scene.hang("blocked_socket"))
    scene.worker.wait_stuck(scene.clock)
    scene.run_quick_task()
    scene.worker.wait_said("starting no new work")

    scene.peer.close()

    wait_until(lambda: not cancellation_leases(), "the end of the code")
    database.go_on()
    assert scene.worker.exit_code() == 0


@pytest.mark.rule("14.3")
@pools("threads", "children")
def test_retry_waits_for_blocked_code_longer_than_one_lease(scene):
    scene.wait_for_failure(scene.hang("blocked_socket", max_attempts=2))

    for _ in range(3):
        before = cancellation_leases()
        scene.clock.advance(HOUR / 2)
        wait_until(lambda before=before: cancellation_leases() != before, "a renewal")
    scene.run_quick_task()

    assert (scene.runs, len(cancellation_leases())) == (["hanging"], 1)


@pytest.mark.rule("14.3")
@pytest.mark.any_database
@pytest.mark.parametrize(
    ("pool", "grace"),
    [
        ("processes", 0),
        ("threads", GRACE),
        pytest.param("celery threads", 0, marks=pytest.mark.exhaustive),
    ],
    indirect=["pool"],
)
def test_timeout_during_an_import_spares_the_next_call(pool, database, shared_clock, grace):
    for queue in ("default", "celery"):
        database.queue(queue, lock_duration=HOUR, max_attempts=1)
    worker = pool.start(*["--processes=1"] * (pool.name == "processes"), starts=1)
    if pool.name.startswith("celery"):
        project.call_in_celery.apply_async(("use_slow_library", True), time_limit=TIMEOUT)
    else:
        project.call_once.enqueue("use_slow_library", True)
    wait_until(lambda: "importing" in notes(), "the import")
    shared_clock.advance(TIMEOUT + grace + 0.1)
    worker.wait_said("longer than")
    time.sleep(0.3)  # for the interruption, which must have no effect that could be observed

    file("imported").touch()
    wait_until(DeadLetter.objects.exists, "the timeout")
    pool.call(project.use_slow_library)
    wait_until(lambda: "used" in notes() or DeadLetter.objects.count() > 1, "the next call")

    assert notes() == ["importing", "used"]


@pytest.mark.rule("14.3")
@pytest.mark.any_database
@pools("processes")
def test_child_whose_import_hangs_is_replaced(pool, database, shared_clock):
    def has_second_import():
        shared_clock.advance(0.5)
        return notes().count("importing") == 2

    database.queue("default", lock_duration=HOUR, max_attempts=1)
    pool.start("--processes=1", starts=1)
    project.call_once.enqueue("use_slow_library")
    pool.call(project.use_slow_library)

    wait_until(has_second_import, "the import in a new child")
    file("imported").touch()

    wait_until(lambda: "used" in notes(), "the next call")
    assert DeadLetter.objects.get().error_class == "TimeoutError"
