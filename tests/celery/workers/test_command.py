"""`celery worker`, and the other commands of that program."""

import signal
from collections import Counter

import psutil
import pytest
from celery.exceptions import WorkerLostError

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.statistics.deaths import recent_deaths
from django_mqlite.monitoring.statistics.task_stats import task_stats
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import ALIAS

from .project import add, file, notes, wait

PROBES = "tests.celery.workers.probes"

exhaustive = pytest.mark.exhaustive


@pytest.fixture
def call(app, configure):
    configure(imports=[PROBES])
    return lambda name, **options: app.send_task(name, **options).get(PATIENCE)


@pytest.mark.new_interpreter
def test_worker_sets_up_once_and_its_children_inherit_the_setup(app, celery, call):
    worker = celery(
        *("worker", "-c1", "-n", "one@host", "--max-tasks-per-child=1", "--soft-time-limit=1"),
        *(f"--pidfile={file('%n.pid')}", f"--logfile={file('%n%I.log')}"),
    )

    first, second = call("where"), call("where")
    assert call("sleep") == "interrupted"
    assert int(file("one.pid").read_text()) == worker.pid
    app.control.broadcast("refresh", head="abc")
    wait_until(lambda: "refresh abc" in notes(), "the custom command")
    worker.stop()

    counts, before_fork = Counter(notes()), "worker_before_create_process"
    setup = ["celeryd_init", "worker_init", "after_setup_logger", "celeryd_after_setup"]
    once = [*setup, "worker_ready", "worker_shutting_down", "worker_shutdown", "alive", "stopped"]
    once.remove("after_setup_logger")  # each child sets up its own log file
    assert {name: counts[name] for name in once} == dict.fromkeys(once, 1)
    assert (counts["before where"], counts["refresh abc"]) == (2, 1)
    assert counts["heartbeat_sent"]
    assert len({worker.pid, first.pop("pid"), second["pid"]}) == 3
    assert first == {
        "node": "one@host",
        "is_main": True,
        "signals": [*setup, before_fork, "after_setup_logger", "worker_process_init"],
    }
    assert second["signals"].count(before_fork) == 2
    assert file("one-1.log").read_text().count("printed by a task") == 2
    assert not file("one.pid").exists()


@pytest.mark.parametrize(("pool", "is_main"), [("solo", True), ("threads", False)])
def test_other_pools_run_tasks_of_the_selected_queues_in_the_worker(start, call, pool, is_main):
    unserved = add.delay(1, 2)
    worker = start("-P", pool, "-Q", "celery,mail:high,a b", "-X", "celery")

    places = [call("where", queue=queue) for queue in ("mail:high", "a b")]
    worker.stop()

    assert {(place["pid"], place["is_main"]) for place in places} == {(worker.pid, is_main)}
    assert unserved.state == "PENDING"


@pytest.mark.new_interpreter
def test_warm_shutdown_waits_after_repeated_signals_to_every_process(database, start):
    worker, result, later = start(), wait.delay(), add.delay(1, 2)
    wait_until(notes, "the task")

    for count in (1, 2):
        for process in [*psutil.Process(worker.pid).children(recursive=True), worker]:
            process.terminate()
        wait_until(lambda n=count: worker.output.count("Warm shutdown") == n, "the signal")
    wait_until(lambda: "starting no new work" in worker.output, "the worker to stop claiming")
    database.go_on()

    assert worker.ended_well()
    assert (result.state, later.state) == ("SUCCESS", "PENDING")


@pytest.mark.parametrize(
    "pool", ["prefork", *(pytest.param(name, marks=exhaustive) for name in ("solo", "threads"))]
)
@pytest.mark.new_interpreter
def test_cold_shutdown_fails_the_running_task(start, pool):
    worker, result = start("-P", pool, f"--pidfile={file('pid')}"), wait.delay()
    wait_until(notes, "the task")

    worker.signal(signal.SIGQUIT)
    worker.exit_code()
    start()

    assert isinstance(result.get(PATIENCE, propagate=False), WorkerLostError)
    assert "it runs again only with acks_late" in worker.output
    assert notes() == ["wait"]
    assert not file("pid").exists()


def test_killed_child_is_recorded_with_one_failed_run(start):
    worker, result = start(), wait.delay()
    wait_until(notes, "the task")
    (child,) = worker.children

    child.kill()
    wait_until(result.ready, "the result")
    worker.stop()

    (death,) = recent_deaths(ALIAS)
    failed = {task.name: sum(task.counts.outcomes) for task in task_stats(ALIAS)}
    (queue,) = Queue.objects.overview(queue="celery")
    assert (death.child_pid, death.exit_code) == (child.pid, -signal.SIGKILL)
    assert [run.task for run in death.runs] == [wait.name]
    assert (failed[wait.name], queue.failed) == (1, 1)


def test_children_outlive_the_fork_server_and_the_worker_restarts_for_a_new_one(database, start):
    worker, result = start(), wait.delay()
    wait_until(notes, "the task")
    (child,) = worker.children

    child.parent().kill()
    database.go_on()

    assert add.delay(1, 2).get(PATIENCE) == 3
    assert (result.state, worker.children) == ("SUCCESS", [child])
    child.kill()
    worker.wait_said("the worker is restarting")
    assert add.delay(3, 4).get(PATIENCE) == 7


@exhaustive
def test_child_above_the_memory_limit_still_runs_one_task(start, call):
    worker = start("--max-memory-per-child=1")

    assert "the memory limit of 1 MB is too low" in worker.output
    assert call("where")["pid"] != call("where")["pid"]


@exhaustive
def test_beat_beside_an_embedded_beat_doubles_no_tick(celery, start, configure):
    configure(beat_schedule={"sum": {"task": "add", "schedule": 1, "args": [1, 2]}})
    worker = start("-B", "-s", str(file("embedded")))
    wait_until(notes, "the first tick")
    beat = celery("beat", "-linfo", "-s", str(file("beat")))
    wait_until(lambda: "beat: Starting" in beat.output, "beat")

    count = len(notes())
    wait_until(lambda: len(notes()) > count + 3, "more ticks")
    beat.stop()
    worker.stop()

    ticks = [
        message.properties["scheduled_for"] for message in Message.objects.order_by("pk")[count:]
    ]
    assert len(ticks) == len(set(ticks)) > 3


def test_worker_refuses_an_invalid_limit_even_without_checks(celery, configure):
    configure(task_soft_time_limit="5m")

    worker = celery("--skip-checks", "worker", "-c1")

    assert worker.exit_code() == 1
    assert "The soft_time_limit '5m' is not supported" in worker.output


@pytest.mark.new_interpreter
def test_commands_call_purge_and_status(celery):
    assert celery("call", "add", "--args=[1,2]").ended_well()

    status, purge, events = celery("status"), celery("purge", "-f"), celery("events", "--dump")

    assert [process.exit_code() for process in (status, purge, events)] == [69, 0, 1]
    assert "Purged 1 message" in purge.output
    assert "`celery events` is not supported" in events.output


def test_runworker_creates_plain_bootsteps_and_serves_new_queues(app, database, call):
    worker = database.start().wait_ready()

    assert add.apply_async((1, 2), queue="mail:high").get(PATIENCE) == 3
    assert list(app.control.inspect().ping().values()) == [{"ok": "pong"}]
    worker.stop()
    add.apply_async((3, 4), queue="mail:high")
    assert database.start("--burst", "--queues=mail:high:2").ended_well()

    assert notes().count("before add") == 2
    assert "only `celery worker` calls this code: the bootstep Probe," in worker.output


def test_inspection_lists_each_task_under_one_node(app, database, start):
    first, running = start("-n", "b@host", "--prefetch-multiplier=3"), wait.delay("b")
    wait_until(notes, "the first task")
    second, other = start("-n", "a@host", "-Psolo"), wait.delay("a")
    wait_until(lambda: len(notes()) == 2, "the second task")
    waiting, delayed = add.delay(1, 2), add.apply_async((3, 4), countdown=600)
    inspect = app.control.inspect()

    def ids(replies):
        return [[task.get("request", task)["id"] for task in tasks] for tasks in replies.values()]

    assert ids(inspect.active()) == [[other.id], [running.id]]
    assert ids(inspect.reserved()) == [[waiting.id], []]
    assert ids(inspect.scheduled()) == [[delayed.id], []]
    wait_until(lambda: inspect.active()["b@host"][0]["worker_pid"], "the pid of the child")
    state, task = inspect.query_task(running.id)["b@host"][running.id]
    assert task["worker_pid"] == first.children[0].pid
    assert (state, task["name"], task["args"]) == ("active", "wait", ["b"])
    assert inspect.stats()["b@host"]["pool"]["processes"] == [task["worker_pid"]]
    wait_until(lambda: inspect.stats()["b@host"]["total"] == {"wait": 1}, "the counts")
    assert [stats["prefetch_count"] for stats in inspect.stats().values()] == [4, 3]
    assert "add" in inspect.registered()["a@host"]
    assert [queue["name"] for queue in inspect.active_queues()["a@host"]] == ["celery"]
    assert app.control.ping(["b@host", "c@host"]) == [{"b@host": {"ok": "pong"}}]
    assert app.control.purge() == 1

    second.kill()
    assert list(inspect.ping()) == ["b@host"]
    database.go_on()
    first.stop()
    assert inspect.ping() is None


@exhaustive
def test_thread_pool_restarts_after_a_stuck_task_and_purges_only_once(app, start, call):
    worker = start("-Pthreads", "--purge", f"--pidfile={file('pid')}")

    stuck = app.send_task("sleep", time_limit=1)

    assert call("where")["pid"] == worker.pid
    assert type(stuck.get(PATIENCE, propagate=False)).__name__ == "TimeLimitExceeded"
    worker.terminate()
    assert worker.exit_code() == 0


@pytest.mark.rule("11.6")
@pytest.mark.any_database
def test_worker_refuses_a_copy_of_the_database(celery, database):
    database.enqueue("celery")  # the database is a copy of the one that was migrated

    worker = celery("worker", "-c1", MQLITE_TEST_SECRET_KEY="staging")

    assert worker.exit_code() == 1
    assert "mqlite clear-copy" in worker.output
    assert database.scalar("SELECT delivery_count FROM mqlite_messages") == 0


@pytest.mark.new_interpreter
def test_probe_works_with_another_serializer(configure, start, celery):
    configure(task_serializer="yaml", accept_content=["yaml"])
    start()

    probe = celery("inspect", "ping")

    assert (probe.exit_code(), "pong" in probe.output) == (0, True), probe.output
