"""The flags and settings of `celery worker`."""

import re
import socket

import pytest


@pytest.mark.parametrize(
    ("options", "slots", "children", "is_main_thread"),
    [("-c 2", 2, 2, True), ("-P threads -c 3", 3, 0, False), ("-P solo", 1, 0, True)],
)
def test_pool_runs_as_many_tasks_as_it_has_slots(site, options, slots, children, is_main_thread):
    for _ in range(slots + 1):
        site.send("hold", "held")
    worker = site.start_worker(options)

    site.wait_for("held", slots)
    site.release("held")

    *first, last = site.wait_for("held", slots + 1)
    assert last["time"] > site.events("held finished")[0]["time"]
    assert len({event["pid"] for event in first} - {worker.pid}) == children
    assert {event["is_main_thread"] for event in first} == {is_main_thread}


def test_queues_take_turns_and_excluded_queue_waits(site):
    for queue in ["excluded", "celery", *["first"] * 10, *["second"] * 10]:
        site.send("note", "ran", queue=queue)

    site.start_worker("-c 1 -Q first,second,excluded -X excluded -n mail@%h")

    events = site.wait_for("ran", 20)
    assert {event["queue"] for event in events[:8]} == {"first", "second"}
    assert {event["node"] for event in events} == {f"mail@{socket.gethostname()}"}
    assert site.evaluate("list(map(redis_client().llen, ['excluded', 'celery']))") == [1, 1]


def test_tuning_flags_are_accepted(site):
    worker = site.start_worker(
        "-c 1 -E -O fair --prefetch-multiplier 1 "
        "--without-gossip --without-mingle --without-heartbeat"
    )

    site.send("note", "ran")

    assert site.wait_for("ran")[0]["node"] == f"celery@{socket.gethostname()}"
    assert "worker_disable_prefetch" not in worker.output  # the command sets it, not the project


@pytest.mark.parametrize(
    ("options", "settings", "error"),
    [
        ("--soft-time-limit 2", {}, "SoftTimeLimitExceeded"),
        ("--time-limit 2", {}, "TimeLimitExceeded"),
        ("", {"CELERY_TASK_SOFT_TIME_LIMIT": 2}, "SoftTimeLimitExceeded"),
    ],
)
def test_time_limit_interrupts_a_sleeping_task(site, options, settings, error):
    site.settings.update(settings)
    site.start_worker(f"-c 1 {options}")

    assert site.outcome(site.send("sleep")) == ["FAILURE", error]
    site.drain()


@pytest.mark.parametrize(
    ("options", "settings", "tasks_per_process"),
    [
        ("-c 1 --max-tasks-per-child 2", {}, [2, 1]),
        ("-c 1 --max-memory-per-child 10000", {}, [1, 1, 1]),
        ("", {"CELERY_WORKER_CONCURRENCY": 1, "CELERY_WORKER_MAX_TASKS_PER_CHILD": 2}, [2, 1]),
    ],
)
def test_process_is_recycled(site, options, settings, tasks_per_process):
    site.settings.update(settings)
    for _ in range(3):
        site.send("note", "ran")

    site.start_worker(options)

    pids = [event["pid"] for event in site.wait_for("ran", 3)]
    assert [pids.count(pid) for pid in dict.fromkeys(pids)] == tasks_per_process
    assert len(site.events("worker_ready")) == 1


def test_pid_file_excludes_a_second_worker_until_the_exit(site):
    options = "-c 1 -n mail@host --pidfile %n.pid"
    worker = site.start_worker(options)
    assert "already exists" in site.run(f"celery -A proj worker {options}", exit_code=73)
    assert int((site.directory / "mail.pid").read_text()) == worker.pid

    worker.stop()

    assert not (site.directory / "mail.pid").exists()


def test_log_file_has_the_records_of_its_level_and_print(site):
    worker = site.start_worker("-c 1 -n mail@host -l info --logfile %n.log")

    task = re.escape(f"proj.tasks.log[{site.send('log')}]")
    site.drain()

    log = (site.directory / "mail.log").read_text()
    for line in (
        rf"INFO/\S+ Task {task} received",
        r"WARNING/\S+ printed by the task",
        rf"INFO/\S+ {task}: info of the task",
        rf"INFO/\S+ Task {task} succeeded in",
        r"INFO/\S+ mail@host ready\.",
    ):
        assert len(re.findall(line, log)) == 1, f"{line}\n{log}"
    assert "debug of the task" not in log
    assert "the task" not in worker.output


def test_child_has_its_own_log_file(site):
    site.start_worker("-c 1 -n mail@host --logfile %n%I.log")

    site.outcome(site.send("log"))

    logs = [path.name for path in site.directory.glob("*.log") if "printed" in path.read_text()]
    assert logs == ["mail-1.log"]


def test_default_log_level_is_warning(site):
    worker = site.start_worker("-c 1")

    site.send("log")
    site.drain()

    assert re.search(r"WARNING/\S+ printed by the task", worker.output)
    assert "INFO" not in worker.output


def test_setup_logging_receiver_replaces_the_logging_of_celery(site):
    site.settings["RECORDED_SIGNALS"] = ["setup_logging", "after_setup_logger"]
    worker = site.start_worker("-c 1 -l info")

    site.send("log")
    site.drain()

    assert site.events("setup_logging")[0]["pid"] == worker.pid
    assert site.events("after_setup_logger") == []
    assert "info of the task" not in worker.output
