"""While a healthy slot is free, due work starts."""

import signal

import psutil
import pytest

from django_mqlite.models import Message
from tests.celery.workers.project import file, note, notes
from tests.support.waiting import HOUR, wait_until
from tests.support.workers import wait_all_gone

from . import project
from .conftest import pools

rule = pytest.mark.rule("10.13")

SUPERVISOR = "worker.processes.supervisor"
once = project.call.using(max_attempts=1)


def process_of(name):
    """Wait until the function of this name has started, and return its process."""
    lines = wait_until(lambda: [line for line in notes() if line.startswith(f"{name} in")], name)
    return psutil.Process(int(lines[0].split()[-1]))


def run_quick_tasks(pool):
    for count in (1, 2, 3):
        pool.call(note, "quick")
        wait_until(lambda count=count: notes().count("quick") == count, "a quick task")


@rule
@pools("threads", "processes", "celery threads", rarely=["async", "children", "celery prefork"])
def test_slow_receiver_occupies_only_one_slot(pool, database):
    worker = pool.start()
    project.call.enqueue("note", "slow receiver")
    process_of("receiver")

    run_quick_tasks(pool)

    database.go_on()
    wait_until(lambda: "from the receiver" in notes(), "the receiver's task")
    worker.stop()
    assert notes().count("quick") == 3


@pools("threads", rarely=["processes"])
def test_burst_runs_what_the_slow_receiver_of_a_failure_enqueues(pool, database):
    project.call.enqueue("reject", "slow receiver")
    worker = pool.start("--burst")
    process_of("receiver")

    run_quick_tasks(pool)
    database.go_on()

    assert worker.exit_code() == 0
    assert notes()[-1] == "from the receiver"


@pools("threads", rarely=["processes"])
def test_hanging_receiver_does_not_outlast_the_shutdown_timeout(pool):
    worker = pool.start("--shutdown-timeout=0")
    project.call.enqueue("note", "slow receiver")
    process_of("receiver")

    worker.terminate()

    assert worker.exit_code() == 0


@pools("threads", "processes")
def test_task_behind_a_slow_receiver_is_not_claimed(pool, database):
    database.queue("default", rate="3/9h")
    project.call.enqueue("note", "slow receiver")
    once.enqueue("note", "next")
    worker = database.start(f"--pool={pool.name}", "--processes=1", "--threads=1", "--burst")
    process_of("receiver")

    assert Message.objects.filter(state="active", delivery_count=0).exists()
    database.go_on()

    assert worker.exit_code() == 0
    assert notes()[2:] == ["next", "from the receiver"]
    assert "stopped after 3 attempts" in worker.output


@pools(rarely=["threads", "children"])
@pytest.mark.new_interpreter
def test_signals_do_not_wait_for_a_long_prefetched_task(pool):
    for _ in range(10):
        project.call.enqueue("note", "observed")
    for name in "ab":
        pool.call(project.wait, name)

    pool.start("--prefetch=16")

    wait_until(lambda: notes().count("finished") == 10, "the signals")


@pools(rarely=["children"])
def test_child_beyond_max_memory_is_replaced_while_its_task_runs(pool):
    worker = pool.start("--threads=2", "--max-memory=300")
    pool.call(project.grow_and_wait, "large")
    large = process_of("large")
    pool.call(project.wait, "other")
    process_of("other")

    run_quick_tasks(pool)

    assert large in worker.wait_ready(3).children


@rule
@pools("children")
@pytest.mark.parametrize(
    "limit", ["--max-messages=1", pytest.param("--max-messages=2", marks=pytest.mark.exhaustive)]
)
def test_retiring_child_passes_its_free_slots_on(pool, database, limit):
    worker = pool.start("--threads=2", limit)
    for name in "ab":
        pool.call(project.wait, name)
        process_of(name)

    run_quick_tasks(pool)

    for name in "cde":
        pool.call(project.wait, name)
    process_of("d")
    worker.wait_looks(3)
    assert Message.objects.filter(state="locked").count() == 4
    database.go_on()
    database.wait_empty()
    assert sorted(line[0] for line in notes()) == list("abcdeqqq")


@rule
@pools("celery prefork", rarely=["children", "processes"])
def test_task_for_a_stopped_child_runs_once_in_another(pool, database, set_constants):
    set_constants(
        {f"{SUPERVISOR}.SILENT_AFTER": HOUR, "worker.processes.child.LATE_HEARTBEAT": HOUR}
    )
    worker = pool.start()
    first = min(worker.children, key=lambda child: child.pid)
    first.suspend()

    run_quick_tasks(pool)
    first.resume()
    for name in "ab":
        pool.call(project.wait, name)

    assert first in {process_of("a"), process_of("b")}
    assert (notes().count("quick"), database.dead_letters()) == (3, [])


@rule
@pools("children")
@pytest.mark.parametrize(
    ("ms", "start_timeout"), [(50, 0), pytest.param(1_200, 1, marks=pytest.mark.exhaustive)]
)
def test_tasks_run_although_every_child_is_late(pool, database, set_constants, ms, start_timeout):
    set_constants({"worker.processes.process_pool.START_TIMEOUT": start_timeout})
    pool.start("--threads=8")
    for name in "ab":
        pool.call(project.hold_the_gil_repeatedly, name, ms)
        process_of(name)

    for number in range(4):
        once.enqueue("note", f"quick {number}")

    wait_until(lambda: len(notes()) == 6, "the quick tasks")
    assert process_of("a") != process_of("b")
    assert sorted(notes()[2:]) == [f"quick {number}" for number in range(4)]
    assert [message.state for message in Message.objects.order_by("pk")[:2]] == ["locked"] * 2


@pools("processes", rarely=["children"])
def test_stopped_children_are_replaced(pool, database, set_constants):
    set_constants({f"{SUPERVISOR}.SILENT_AFTER": 1.5})
    database.queue("default", lock_duration=2)
    children = pool.start().children
    once.using(max_attempts=2).enqueue("wait", "long")
    process_of("long")

    for child in children:
        child.suspend()

    wait_all_gone(children)
    database.go_on()
    database.wait_empty()
    assert (len(notes()), database.dead_letters()) == (2, [])


@pools(rarely=["processes", "children"])
def test_stopped_child_is_not_idle_while_its_receiver_runs(pool, database, set_constants):
    set_constants({f"{SUPERVISOR}.SILENT_AFTER": 1.5})
    database.queue("default", lock_duration=HOUR)
    worker = pool.start()
    project.call.enqueue("note", "slow receiver")
    busy = process_of("receiver")

    busy.suspend()
    for count in (2, 3):  # the second idle child falls silent well after the busy one
        (idle,) = set(worker.wait_ready(count).children) - {busy}
        idle.suspend()
        wait_all_gone([idle])

    busy.resume()
    database.go_on()
    wait_until(lambda: "from the receiver" in notes(), "the receiver's task")


@pools("children", rarely=["processes", "celery prefork"])
def test_discarded_task_that_holds_the_gil_is_ended(pool, set_constants):
    set_constants({f"{SUPERVISOR}.SILENT_AFTER": 1.5, f"{SUPERVISOR}.CANCEL_GRACE_MS": 100})
    worker = pool.start()
    pool.call(project.hold_the_gil)
    child = process_of("holding")

    assert Message.objects.discard(Message.objects.get().pk)

    wait_all_gone([child])
    worker.wait_said("its work was discarded")


@pools("processes", rarely=["children", "celery prefork"])
@pytest.mark.parametrize("damage", [project.leak_files, project.write_to_sockets])
@pytest.mark.new_interpreter
def test_child_with_broken_descriptors_is_replaced(pool, database, set_constants, damage):
    attempts = "queue.delivery.under_lease.MAX_ATTEMPTS_WITHOUT_FILES"
    set_constants({f"{SUPERVISOR}.KILL_AFTER": 0.1, attempts: 3})
    database.queue("default", max_attempts=1)
    worker = pool.start()
    pool.call(damage)
    worker.wait_ready(3)

    run_quick_tasks(pool)

    database.wait_empty()
    assert (notes().count("damage"), len(database.dead_letters())) == (1, 1)


@pools("threads")
@pytest.mark.new_interpreter
def test_only_process_without_descriptors_exits_before_other_tasks_fail(pool, database):
    worker = pool.start("--threads=1")

    with database.transaction():
        once.enqueue("leak_files")
        once.enqueue("note", "healthy")

    assert worker.exit_code() == 1
    assert "too many open files; this process will exit" in worker.output
    assert list(Message.objects.order_by("pk").values_list("state", flat=True)) == [
        "dead_lettered",
        "active",
    ]


@pools("processes")
@pytest.mark.skipif(not psutil.LINUX, reason="NOT TESTED: only Linux has prlimit()")
@pytest.mark.new_interpreter
def test_supervisor_survives_a_lack_of_descriptors(pool):
    worker = pool.start()
    run_quick_tasks(pool)
    main = psutil.Process(worker.pid)
    limits = main.rlimit(psutil.RLIMIT_NOFILE)
    main.rlimit(psutil.RLIMIT_NOFILE, (4, limits[1]))

    worker.children[0].kill()
    worker.wait_said("could not be started")
    main.rlimit(psutil.RLIMIT_NOFILE, limits)

    worker.wait_ready(3)


@pools("processes", rarely=["children", "celery prefork"])
def test_slow_log_line_about_a_crash_delays_no_task(pool, database):
    file("slow log").touch()
    pool.start()
    project.call.using(timeout=HOUR).enqueue("wait", "healthy")
    healthy = process_of("healthy")
    once.enqueue("crash")
    process_of("log")

    run_quick_tasks(pool)

    database.go_on()
    database.wait_empty()
    assert [line for line in notes() if "healthy" in line] == [f"healthy in {healthy.pid}"]


@pools("threads", "processes")
def test_second_signal_ends_a_worker_whose_pipe_is_full(pool, database):
    pool.call(project.flood_stderr)
    worker = database.start(
        f"--pool={pool.name}", f"--shutdown-timeout={HOUR}", launcher="full_pipe"
    )
    wait_until(notes, "the task to start")

    wait_until(lambda: worker.signal(signal.SIGINT) or worker.popen.poll(), "the worker to exit")

    assert worker.exit_code() == 128 + signal.SIGINT
