"""Code and commands that query workers and queues."""

import json
from types import SimpleNamespace

import pytest

from tests.support.waiting import wait_until

from .deployment import get

UNAVAILABLE = 69
"""The exit code of `celery` if no node replies."""


@pytest.fixture(scope="module")
def busy(deploy, migrated):
    """Two nodes: a@host has a running, a waiting and a scheduled task, and b@host is idle."""
    with deploy(migrated) as site:
        worker = site.start_worker("-c 1 -n a@host")
        site.start_worker("-c 2 -n b@host -Q mail:high,reports")
        active = site.send("hold", "held")
        (event,) = site.wait_for("held")
        scheduled = site.send("add", 3, 4, eta="2100-01-01T00:00:00+00:00")
        reserved = site.send("add", 1, 2)
        wait_until(lambda: replies(site, "reserved()")[0], "the worker to prefetch")
        ids = {"active": active, "scheduled": scheduled, "reserved": reserved}
        yield SimpleNamespace(site=site, main_pid=worker.pid, task_pid=event["pid"], **ids)


def replies(site, call):
    nodes = site.evaluate(f"inspect('a@host', 'b@host').{call}")
    assert sorted(nodes) == ["a@host", "b@host"]
    return nodes["a@host"], nodes["b@host"]


def test_ping_reaches_only_its_destination(busy):
    assert replies(busy.site, "ping()") == ({"ok": "pong"}, {"ok": "pong"})
    assert busy.site.evaluate("inspect('b@host').ping()") == {"b@host": {"ok": "pong"}}
    assert busy.site.evaluate("app.control.inspect(['c@host']).ping()") is None


def test_active_describes_the_running_task(busy):
    wait_until(lambda: replies(busy.site, "active()")[0][0]["worker_pid"], "the pid of the child")
    (task,), idle = replies(busy.site, "active()")

    assert idle == []
    assert task.pop("time_start") == pytest.approx(busy.site.events("held")[0]["time"], abs=30)
    assert task.pop("delivery_info")["routing_key"] == "celery"
    assert task == {
        "id": busy.active,
        "name": "proj.tasks.hold",
        "type": "proj.tasks.hold",
        "args": ["held"],
        "kwargs": {},
        "hostname": "a@host",
        "acknowledged": True,
        "worker_pid": busy.task_pid,
    }


def test_reserved_lists_the_waiting_task(busy):
    (task,), idle = replies(busy.site, "reserved()")

    assert (task["id"], task["args"], task["time_start"], idle) == (busy.reserved, [1, 2], None, [])


def test_scheduled_lists_the_task_with_its_eta(busy):
    (entry,), idle = replies(busy.site, "scheduled()")

    assert (entry["request"]["id"], idle) == (busy.scheduled, [])
    assert entry["eta"] == "2100-01-01T00:00:00+00:00"


def test_query_task_returns_the_state_of_known_tasks(busy):
    tasks, idle = replies(busy.site, f"query_task({busy.active!r}, {busy.reserved!r}, 'unknown')")

    states = {task_id: state for task_id, (state, _) in tasks.items()}
    assert (states, idle) == ({busy.active: "active", busy.reserved: "reserved"}, {})


def test_registered_lists_only_the_tasks_of_the_project(busy):
    names = busy.site.evaluate("sorted(name for name in app.tasks if name.startswith('proj.'))")

    assert "proj.tasks.add" in names
    assert replies(busy.site, "registered()") == (names, names)


def test_active_queues_lists_the_queues_of_each_node(busy):
    nodes = replies(busy.site, "active_queues()")

    names = [sorted(queue["name"] for queue in queues) for queues in nodes]
    assert names == [["celery"], ["mail:high", "reports"]]


def test_stats_describe_the_pool(busy):
    first, second = replies(busy.site, "stats()")

    assert (first["pid"], first["pool"]["processes"]) == (busy.main_pid, [busy.task_pid])
    assert (first["pool"]["max-concurrency"], second["pool"]["max-concurrency"]) == (1, 2)
    assert second["prefetch_count"] == 2 * 4


def test_stats_lack_clock_and_rusage(busy):
    missing = {"clock", "rusage", "total", "uptime", "broker"} - set(
        replies(busy.site, "stats()")[0]
    )

    assert missing == busy.site.differs("`inspect`", redis=set(), mqlite={"clock", "rusage"})


def test_reserved_task_counts_toward_the_queue_length(busy):
    length = busy.site.evaluate("redis_client().llen('celery')")

    assert length == busy.site.differs("`inspect`", redis=0, mqlite=1)


def test_status_command_lists_every_node(busy):
    output = busy.site.run("celery -A proj status -t 3")

    assert all(text in output for text in ("a@host: OK", "b@host: OK", "2 nodes online.")), output


def test_inspect_command_prints_json(busy):
    output = busy.site.run("celery -A proj inspect active -d a@host -t 60 --json")

    assert [task["id"] for task in json.loads(output.splitlines()[-1])["a@host"]] == [busy.active]


def test_remote_control_is_refused_by_name(busy):
    command = busy.site.start(
        "celery -A proj control rate_limit proj.tasks.log 1/s -d b@host -t 60"
    )

    is_refused = command.exit_code() != 0 and "rate_limit" in command.output
    assert is_refused == busy.site.differs("Remote control", redis=False, mqlite=True)


def test_probes_succeed_only_while_the_worker_runs(site):
    health = f"{site.start_web()}/health?format=json"
    worker = site.start_worker("-c 1 -n probed@host")
    assert "pong" in site.run("celery -A proj inspect ping -d probed@host -t 60")
    assert get(health).status_code == 200

    worker.stop()

    site.run("celery -A proj inspect ping -d probed@host", UNAVAILABLE)
    site.run("celery -A proj status", UNAVAILABLE)
    assert "Celery workers unavailable" in get(health).text


def test_call_command_sends_a_task(shared):
    task_id = shared.run("celery -A proj call proj.tasks.add --args '[20, 22]'").split()[-1]

    assert shared.outcome(task_id) == ["SUCCESS", 42]


def test_purge_command_empties_only_the_given_queue(shared):
    for queue in ("kept", "purge:me", "purge:me"):
        task_id = shared.send("log", queue=queue)

    output = shared.run("celery -A proj purge -f -Q purge:me")

    assert "Purged 2 messages from 1 known task queue." in output
    assert shared.evaluate("list(map(redis_client().llen, ['purge:me', 'kept']))") == [0, 1]
    state = shared.differs("Failed, revoked and expired tasks", redis="PENDING", mqlite="REVOKED")
    assert shared.evaluate(f"app.AsyncResult({task_id!r}).state") == state


@pytest.mark.parametrize("queue", ["counted", "counted:too"])
def test_queue_length_is_the_same_by_every_method(shared, queue):
    for _ in range(3):
        shared.send("log", queue=queue)

    lengths = shared.evaluate(f"queue_lengths({queue!r})")

    assert lengths == {"passive": 3, "declare": 3, "bound": 3, "qsize": 3, "llen": 3}


def test_lindex_counts_from_the_newest_message(shared):
    oldest, newest = (shared.send("log", queue="indexed") for _ in range(2))

    messages = shared.evaluate("[json.loads(redis_client().lindex('indexed', n)) for n in (0, -1)]")

    assert [message["headers"]["id"] for message in messages] == [newest, oldest]
    assert shared.evaluate("redis_client().lindex('indexed', 2)") is None
