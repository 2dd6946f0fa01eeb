"""Workers, `rundev` and the broker start and stop in the same way on every system."""

import base64
import json
import re
import socket
import urllib.request
from contextlib import suppress

import psutil
import pytest

from django_mqlite.utils.platforms import system
from tests.support.shop import answers, free_port
from tests.support.waiting import PATIENCE, wait_until

# On Linux, the tests of each command cover the same cases in CI.
pytestmark = pytest.mark.exhaustive

KEYS = ["Ctrl-C", "Ctrl-Break"] if psutil.WINDOWS else ["Ctrl-C"]
WORKERS = {
    "threads": ["runworker"],
    "children": ["runworker", "--processes=2"],
    "pool": ["runworker", "--pool=processes", "--processes=1"],
    "reload": ["runworker", "--reload"],
}
ONCE = {"started": 1, "finished": 1}
COMPLETED = ["completed", 1]
CELERY_EXIT_CODE = 0 if psutil.WINDOWS else 1
"""After Ctrl-C. Celery's own handler of SIGINT sets 1."""


def busy(project, *arguments):
    """Start the command, and wait until it runs a task that waits for go_on()."""
    project.shell("waiting.enqueue()")
    console = project.manage(*arguments)
    project.wait_for("started")
    return console


def finishes_its_task(project, console):
    console.wait_for("starting no new work")
    project.go_on()
    code = console.exit_code()
    assert (project.effects, project.deliveries()) == (ONCE, [COMPLETED]), console.output
    return code


def page(port):
    with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/") as response:
        return response.read().decode()


def edit(project, old, new):
    tasks = project.directory / "shop" / "tasks.py"
    tasks.write_bytes(tasks.read_bytes().replace(f'"{old}"'.encode(), f'"{new}"'.encode()))


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("worker", WORKERS)
def test_key_lets_the_running_task_finish(project, worker, key):
    console = busy(project, *WORKERS[worker])
    console.wait_for(" serves ", 2 if worker == "children" else 1)

    console.press(key)

    assert finishes_its_task(project, console) == 0
    assert "Traceback" not in console.output


@pytest.mark.parametrize("worker", ["children", "reload"])
def test_terminate_lets_the_running_task_finish(project, worker):
    console = busy(project, *WORKERS[worker])

    system.terminate(console.popen.pid)

    assert finishes_its_task(project, console) == 0


@pytest.mark.parametrize("worker", ["children", "reload"])
def test_second_ctrl_c_ends_all_processes(project, worker):
    console = busy(project, *WORKERS[worker])
    console.press("Ctrl-C")
    console.wait_for("starting no new work")

    wait_until(lambda: "second signal" in console.output or console.press("Ctrl-C"), "the exit")

    assert (console.exit_code(), project.effects) == (130, {"started": 1})


def test_ctrl_c_works_after_a_coroutine(project):
    project.shell("coroutine.enqueue()")
    console = project.manage("runworker")
    project.wait_for("awaited")

    console.press("Ctrl-C")

    assert console.ends_well()


@pytest.mark.skipif(not psutil.WINDOWS, reason="elsewhere, a reloading worker is one process")
def test_reloading_worker_of_a_killed_launcher_finishes_and_exits(project):
    console = busy(project, *WORKERS["reload"])

    console.popen.kill()

    assert finishes_its_task(project, console) != 0


def is_running(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def test_children_of_a_killed_main_process_end_at_once(project):
    console = busy(project, *WORKERS["children"])
    main = int(re.search(r" worker \S+:(\d+):\w+ serves ", console.output)[1])
    children = psutil.Process(main).children(recursive=True)

    psutil.Process(main).kill()

    # Not psutil.wait_procs(): an orphan that has ended is a zombie until init reaps it.
    wait_until(lambda: not any(map(is_running, children)), "the children to end")
    assert (project.effects, project.deliveries()) == ({"started": 1}, [["locked", 1]])


def test_task_of_a_killed_worker_runs_again_before_its_lease_expires(project):
    victim = busy(project, "runworker")
    other = project.manage("runworker")
    other.wait_for(" serves ")
    assert project.deliveries() == [["locked", 1]]

    victim.close()

    other.wait_until(lambda: project.effects["started"] == 2, "second delivery")
    assert "another machine" not in other.output


def test_supervisor_replaces_its_children(project):
    project.shell("[version.enqueue() for _ in range(8)]")
    with (project.directory / "shop" / "settings.py").open("a") as settings:
        settings.write('LOGGING = {"version": 1, "loggers": {"django_mqlite": {"level": "DEBUG"}}}')
    console = project.manage("runworker", "--pool=processes", "--processes=2", "--max-messages=1")
    for started in range(1, 11):  # on Windows, Ctrl-C would interrupt a child that is starting
        console.wait_for(" serves ", started)

    console.press("Ctrl-C")

    assert console.ends_well()
    assert project.effects == {"first": 8}


def test_task_can_print_what_the_code_page_lacks(project):
    project.shell("greet.enqueue()")

    console = project.manage("runworker", "--burst", PYTHONIOENCODING="cp1252")

    assert console.ends_well()
    assert (project.effects, r"\u0141ukasz" in console.output) == ({"greeted": 1}, True)


def test_reload_finishes_the_task_and_runs_the_new_code(project):
    console = busy(project, *WORKERS["reload"])

    edit(project, "first", "second")
    console.wait_for("starting no new work")
    project.go_on()
    console.wait_for(" serves ", 2)
    processes = len(console.processes())
    edit(project, "second", "the-third")
    console.wait_for(" serves ", 3)
    project.shell("version.enqueue()")
    console.wait_until(lambda: project.effects["the-third"], "task with the new code")

    assert len(console.processes()) == processes
    console.press("Ctrl-C")
    assert console.ends_well()
    assert project.effects == {**ONCE, "the-third": 1}


@pytest.mark.parametrize("key", KEYS)
def test_rundev_serves_and_lets_the_running_task_finish(project, key):
    port = free_port()
    console = busy(project, "rundev", str(port))
    console.wait_until(lambda: page(port) == "first", "page")

    console.press(key)

    assert finishes_its_task(project, console) == 0
    assert not answers(port)


def test_rundev_reloads_both_and_leaves_no_process_when_killed(project):
    port = free_port()
    console = project.manage("rundev", str(port))
    console.wait_for(" serves ")
    console.wait_until(lambda: page(port) == "first", "page")

    edit(project, "first", "second")
    tasks = project.directory / "shop" / "tasks.py"  # Django misses edits while its reloader starts
    console.wait_until(lambda: "changed, reloading" in console.output or tasks.touch(), "reload")
    console.wait_for(" serves ", 2)
    console.wait_until(lambda: page(port) == "second", "new page")
    console.popen.kill()

    assert console.exit_code() != 0
    assert console.output.count("stopped after") == console.output.count(" serves ")


def test_rundev_ends_the_worker_if_the_server_cannot_start(project):
    with socket.socket() as taken:
        if psutil.WINDOWS:  # where the server could otherwise share the port
            taken.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
        taken.bind(("127.0.0.1", 0))
        taken.listen()

        assert project.manage("rundev", str(taken.getsockname()[1])).exit_code() == 1


@pytest.mark.parametrize("kind", ["sqlite"], indirect=True)
def test_worker_opens_a_database_by_its_uri(project):
    path = (project.directory / "db.sqlite3").rename(project.directory / "a b.sqlite3")
    project.use({**project.database, "NAME": f"{path.as_uri()}?mode=rw"})
    project.shell("version.enqueue()")

    project.run("runworker", "--burst")

    assert project.effects == {"first": 1}


@pytest.mark.parametrize("how", ["loop", "sleep", "subprocess"])
@pytest.mark.parametrize("worker", ["children", "pool"])
def test_stuck_task_fails_and_the_next_one_runs(project, worker, how):
    project.shell(f"stuck.enqueue({how!r}); version.enqueue()")

    console = project.manage(*WORKERS[worker], "--burst")

    assert console.exit_code() == 0, console.output
    assert project.effects == {"first": 1}
    is_interrupted = how != "sleep" or (worker == "pool" and psutil.POSIX)
    assert ("is stuck" not in console.output) == is_interrupted, console.output
    assert "TimeoutError" in project.evaluate("DeadLetter.objects.get().errors[0]['class']")


@pytest.mark.parametrize("worker", ["threads", "pool"])
def test_workflow_runs_each_step_once(project, worker):
    project.shell("order.enqueue()")
    console = project.manage(*WORKERS[worker])
    project.wait_for("mailed")

    console.press("Ctrl-C")

    assert console.ends_well()
    assert project.effects == {"charged": 1, "first": 1, "mailed": 1}


@pytest.mark.parametrize(
    ("pool", "key"), [("prefork", KEYS[0]), ("threads", KEYS[-1]), ("solo", KEYS[-1])]
)
def test_celery_worker_applies_limits_and_finishes_its_task(project, pool, key):
    project.shell("(celery_slow.si() | celery_waiting.si()).delay()")
    console = project.start("-m", "celery", "-A", "shop", "worker", "-c2", "-lINFO", "-P", pool)
    project.wait_for("started")

    console.press(key)
    console.wait_for("starting no new work")
    project.go_on()

    assert console.exit_code() == CELERY_EXIT_CODE, console.output
    assert project.effects == {"interrupted": 1, **ONCE}
    assert project.deliveries() == [COMPLETED] * 2


def test_idle_celery_worker_stops_on_ctrl_c(project):
    console = project.start("-m", "celery", "-A", "shop", "worker", "-c1", "-lINFO")
    console.wait_for(" serves ")

    console.press("Ctrl-C")

    assert console.exit_code() == CELERY_EXIT_CODE, console.output
    assert "stopped after 0 attempts" in console.output


@pytest.mark.parametrize("key", KEYS)
def test_broker_stores_a_message_and_stops(project, key):
    port = free_port()
    console = project.manage("runbroker", f"--port={port}", MQLITE_TOKENS="a-long-test-token")
    console.wait_for("the broker serves")
    messages = [{"body": base64.b64encode(b"sent").decode()}]
    request = urllib.request.Request(
        f"http://127.0.0.1:{port}/mqlite.v1.QueueService/Send",
        json.dumps({"queue": "inbox", "messages": messages}).encode(),
        {"Authorization": "Bearer a-long-test-token", "Content-Type": "application/json"},
    )
    urllib.request.urlopen(request, timeout=PATIENCE).close()

    console.press(key)

    assert console.ends_well()
    project.run("runworker", "--burst")
    assert project.effects == {"sent": 1}
