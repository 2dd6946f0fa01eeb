"""A project's tests can patch the methods of a task."""

from copy import copy
from dataclasses import FrozenInstanceError
from unittest import mock

import pytest
from asgiref.sync import async_to_sync

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.task_backend import MqliteTask

from .calls import echo

pytestmark = [pytest.mark.any_database, pytest.mark.usefixtures("tasks_queue")]


@task(unique=True)
def welcome(user_id): ...


@pytest.mark.parametrize("autospec", [None, True])
def test_patched_enqueue_affects_one_task_until_it_ends(autospec):
    with mock.patch(f"{__name__}.welcome.enqueue", autospec=autospec) as enqueue:
        welcome.enqueue(7)
        echo.enqueue(8)
    welcome.enqueue(9)

    enqueue.assert_called_once_with(7)
    assert [message.data["args"] for message in Message.objects.order_by("pk")] == [[8], [9]]


@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize("target", [welcome, echo], ids=["our decorator", "Django's"])
def test_aenqueue_and_using_can_be_patched(target, autospec):
    async def view():
        await target.aenqueue(7)

    with mock.patch.object(target, "aenqueue", autospec=autospec) as aenqueue:
        async_to_sync(view)()
    with mock.patch.object(target, "using", autospec=autospec) as using:
        target.using(priority=1).enqueue(8)

    aenqueue.assert_awaited_once_with(7)
    using.return_value.enqueue.assert_called_once_with(8)
    assert not Message.objects.exists()


def test_whole_task_can_be_patched_with_autospec():
    with mock.patch(f"{__name__}.welcome", autospec=True) as patched:
        welcome.enqueue(7)

    patched.enqueue.assert_called_once_with(7)


def test_monkeypatch_leaves_nothing_that_hides_a_later_patch():
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(f"{__name__}.welcome.enqueue", lambda user_id: "outer")
        with mock.patch.object(welcome, "enqueue", return_value="inner"):
            assert welcome.enqueue(7) == "inner"
        assert welcome.enqueue(7) == "outer"

    with mock.patch.object(MqliteTask, "enqueue", return_value="class"):
        assert welcome.enqueue(7) == "class"


def test_spy_enqueues_the_call(finish):
    with mock.patch.object(echo, "enqueue", wraps=echo.enqueue) as enqueue:
        assert finish(echo, 7).return_value == 7
        assert copy(echo) == echo

    enqueue.assert_called_once_with(7)


@pytest.mark.parametrize("name", ["priority", "func", "name", "retries"])
def test_other_attributes_stay_frozen(name):
    with pytest.raises(FrozenInstanceError, match=r"using\(\)"):
        setattr(welcome, name, 1)
