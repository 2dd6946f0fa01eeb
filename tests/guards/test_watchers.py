"""No test inherits the thread that reads awaited results."""

import pytest

from django_mqlite.queue import waiting
from tests.support.waiting import HOUR, PATIENCE
from tests.support.watchers import watcher_threads


@pytest.mark.xdist_group("watchers")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("turn", ["first", "second"])
def test_watcher_ends_with_its_test(monkeypatch, turn):
    monkeypatch.setattr(waiting, "LINGER", HOUR)
    assert watcher_threads() == []

    assert waiting.wait_for_task("default", "missing", PATIENCE) is None

    assert len(watcher_threads()) == 1
