"""Shortcuts for the calls of bulk tasks."""

from django_mqlite.task_backend import Draft


def enqueue(task, items):
    return task.enqueue_many([Draft(item) for item in items])


def statuses(results):
    for result in results:
        result.refresh()
    return [result.status for result in results]


def failing_for(*bad, error=OSError):
    """Return a task's body that raises for every list with one of these items."""

    def body(items):
        if set(bad) & set(items):
            raise error("bad item")

    return body


def run_until_idle(worker):
    """Step a SteppedWorker until it has claimed nothing."""
    while True:
        worker.step()
        worker.poll()  # the slots are free only after the receivers
        if not worker.pool.running:
            return
