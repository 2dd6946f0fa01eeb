"""Intended differences in pools, priorities, results and events."""


def test_autoscale_starts_its_maximum(site):
    site.start_worker("--autoscale 3,1 -n mail@host")

    stats = site.evaluate("inspect('mail@host').stats()")["mail@host"]

    assert len(stats["pool"]["processes"]) == site.differs("Pools", redis=1, mqlite=3)


def test_higher_priority_runs_first(site):
    for priority in "609":
        site.send("note", priority, priority=int(priority))

    site.start_worker("-c 1")

    order = sorted("609", key=lambda priority: site.wait_for(priority)[0]["time"])
    assert "".join(order) == site.differs("`priority`", redis="069", mqlite="960")


def test_time_limit_applies_in_threads(site):
    site.start_worker("-P threads -c 2 --soft-time-limit 1")
    task_id = site.send("hold", "held")
    site.wait_for("held")

    site.outcome(site.send("add", 0, 0, countdown=4, soft_time_limit=60))
    site.release("held")

    state, _ = site.outcome(task_id)
    assert state == site.differs("Time limits", redis="SUCCESS", mqlite="FAILURE")


def test_task_can_wait_for_a_result(shared):
    _, value = shared.outcome(shared.send("wait_for_result", shared.send("add", 1, 2)))

    assert value == shared.differs("`result.get()`", redis="RuntimeError", mqlite=3)


def test_waiting_for_a_result_inside_atomic_is_refused(shared):
    refused = shared.evaluate("is_refused(transaction.atomic(lambda: tasks.add.delay(1, 2).get()))")

    assert refused == shared.differs("`result.get()`", redis=False, mqlite=True)


def test_receiving_events_is_refused(shared):
    refused = shared.evaluate("is_refused(receive_events)")

    assert refused == shared.differs("Events", redis=False, mqlite=True)
