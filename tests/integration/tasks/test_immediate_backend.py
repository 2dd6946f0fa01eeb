"""Atomic tasks under the framework's immediate backend, which is the default without TASKS."""

import pytest
from django.contrib.auth.models import Group
from django.tasks import signals
from django.tasks.backends.immediate import ImmediateBackend

from django_mqlite import task

from . import calls

pytestmark = pytest.mark.django_db(transaction=True)


def reserve(name):
    return calls.act(name)


@pytest.fixture
def immediate(set_tasks):
    set_tasks(BACKEND=f"{ImmediateBackend.__module__}.ImmediateBackend")


def names():
    return list(Group.objects.values_list("name", flat=True))


@pytest.mark.parametrize("is_defined_before", [False, True])
def test_failed_atomic_task_keeps_no_write(immediate, is_defined_before):
    atomic = calls.step if is_defined_before else task(reserve, atomic=True)
    calls.failures.append(ValueError())

    assert [atomic.enqueue(name).status for name in "ab"] == ["FAILED", "SUCCESSFUL"]
    assert names() == ["b 2"]


def test_other_tasks_and_receivers_are_not_rolled_back(immediate):
    def record(task_result, **kwargs):
        Group.objects.create(name=task_result.task.name)

    calls.failures.extend([ValueError(), ValueError()])
    signals.task_started.connect(record)
    try:
        calls.step.enqueue("a")
        calls.picky.enqueue("b")
    finally:
        signals.task_started.disconnect(record)

    assert sorted(names()) == ["b 2", "picky", "step"]


def test_direct_call_is_not_atomic_with_our_backend():
    calls.failures.append(ValueError("sold out"))

    with pytest.raises(ValueError, match="sold out"):
        calls.step.call("a")

    assert names() == ["a 1"]
