"""A task whose module fails to import once must not run without its options."""

import sys

import pytest

from django_mqlite.models import Message
from tests.support.operations import activate
from tests.support.stepped_worker import make_worker  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

MODULE = """
from pathlib import Path

from django.db import connection

from django_mqlite import task

if (mark := Path(__file__).with_name("fail")).exists():
    mark.unlink()
    raise OSError("the disk was busy")

@task(atomic=True)
def pay():
    return connection.in_atomic_block
"""


def test_task_is_postponed_after_a_failed_import_and_then_runs_atomically(
    make_worker,  # noqa: F811
    make_queue,
    clock,
    tmp_path,
    monkeypatch,
):
    make_queue("default")
    (tmp_path / "flaky_tasks.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "flaky_tasks", raising=False)
    __import__("flaky_tasks").pay.enqueue()
    del sys.modules["flaky_tasks"]
    (tmp_path / "fail").touch()
    worker = make_worker("default")

    worker.step()
    assert Message.objects.values_list("state", "delivery_count").get() == ("scheduled", 0)
    clock.advance(3_600)
    activate()
    worker.poll()
    worker.step()

    assert Message.objects.values_list("state", "result").get() == ("completed", True)
