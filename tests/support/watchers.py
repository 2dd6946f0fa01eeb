"""A pytest plugin that keeps the thread that reads results from outliving a test.

That thread outlives its last waiter, and shares the database's settings. If the next test turned on
Django's pool, the thread would fail to close its connection, which is not from that pool.
"""

import threading

import pytest

from django_mqlite.queue import waiting
from tests.support.waiting import wait_until


def watcher_threads():
    return [thread for thread in threading.enumerate() if thread.name == "mqlite-results"]


def end_watchers():
    """End the watchers now, and wait until they have closed their connections."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(waiting, "LINGER", 0)
        for watcher in waiting._watchers.copy().values():
            if watcher._wakeup is not None:  # otherwise, its first poll is still to come
                watcher._wakeup.notify()
        wait_until(lambda: not watcher_threads(), "the watcher to end")


@pytest.fixture(autouse=True)
def no_lingering_watchers():
    yield
    end_watchers()
