"""The old spellings of 9288367 work, and warn at the caller's line with their replacement."""

import inspect
import pickle
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pkgutil import resolve_name

import pytest
from asgiref.sync import async_to_sync

from django_mqlite import LockLost, handler, handlers
from django_mqlite.models import Message
from django_mqlite.signals import connect_logging, message_dead_lettered
from django_mqlite.task_backend import (
    Call,
    Draft,
    MqliteTask,
    ReturnValueRefused,
    UnknownTask,
    enqueue_tasks,
)
from django_mqlite.task_backend.compat import task
from django_mqlite.utils.deprecation import MOVED
from tests.support.operations import enqueue_and_claim
from tests.support.source import ROOT


@task
def greet(name="world", task=None):
    return name


@contextmanager
def one_warning(text: str) -> Iterator[None]:
    """Expect one DeprecationWarning with the text, which points at this file."""
    with pytest.warns(DeprecationWarning, match="is deprecated") as caught:
        yield
    assert [(str(warning.message), warning.filename) for warning in caught] == [(text, __file__)]


@pytest.fixture
def tasks_queue(make_queue):
    return make_queue("default")


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_moved_name_is_the_new_object(old, new):
    module, _, name = old.rpartition(".")

    with one_warning(f"{old} is deprecated: use {new}."):
        value = getattr(import_module(module), name)

    assert value is resolve_name(new)


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_moved_name_is_in_the_changelog(old, new):
    assert f"| `{old}` | `{new}` |" in (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")


def test_import_of_a_moved_name_warns_at_the_import():
    old, new = "django_mqlite.clock.use_clock", "django_mqlite.timing.use_clock"

    with one_warning(f"{old} is deprecated: use {new}."):
        from django_mqlite.clock import use_clock  # noqa: F401, PLC0415 - the import is the test


@pytest.mark.parametrize("module", ["clock", "drafts", "types"])
def test_unknown_name_of_a_module_raises_attribute_error(module):
    with pytest.raises(AttributeError, match=f"'django_mqlite.{module}' has no attribute 'Clok'"):
        import_module(f"django_mqlite.{module}").Clok  # noqa: B018 - it raises


@pytest.mark.parametrize("is_connected", [True, False])
def test_connect_logging_logs_each_dead_letter_once(
    queue, caplog, django_capture_on_commit_callbacks, is_connected
):
    if not is_connected:
        assert message_dead_lettered.disconnect(dispatch_uid="django_mqlite.log")

    with one_warning(
        "django_mqlite.signals.connect_logging() is deprecated: remove the call. "
        "django-mqlite connects its log receivers at startup."
    ):
        connect_logging()
    with django_capture_on_commit_callbacks(execute=True):
        enqueue_and_claim(queue).reject("Broken")

    assert caplog.text.count("is a dead letter: Broken") == 1


def test_max_runtime_is_the_timeout_of_a_handler(monkeypatch):
    monkeypatch.setattr(handlers, "_handlers", {})

    with one_warning("handler(max_runtime=…) is deprecated: use handler(timeout=…)."):
        handler("jobs", max_runtime=60)(lambda message: None)

    registered = handlers.get_handlers()["jobs"]
    assert (registered.timeout_ms, registered.location.file) == (60_000, __file__)


def test_old_and_new_argument_together_raise_type_error():
    with pytest.raises(TypeError, match="both max_runtime and timeout: pass only timeout"):
        handler("jobs", max_runtime=60, timeout=30)


def test_message_id_of_a_lease_is_the_sequence_number(queue):
    message = enqueue_and_claim(queue, message_id="order-17")

    with one_warning("Lease.message_id is deprecated: use Lease.id."):
        assert message.lease.message_id == message.pk


def test_message_id_of_lock_lost_is_the_sequence_number():
    with one_warning("LockLost(message_id=…) is deprecated: use LockLost(id=…)."):
        error = pickle.loads(pickle.dumps(LockLost("jobs", message_id=17, verb="renew")))

    with one_warning("LockLost.message_id is deprecated: use LockLost.id."):
        assert error.message_id == error.id == 17


@pytest.mark.parametrize(
    ("error", "arguments"), [(UnknownTask, ["shop.tasks.greet"]), (ReturnValueRefused, [])]
)
def test_why_is_the_cause_of_a_task_error(error, arguments):
    name = error.__name__

    with one_warning(f"{name}(why=…) is deprecated: use {name}(cause=…)."):
        assert str(error(*arguments, why="gone")) == str(error(*arguments, cause="gone"))


def test_calls_are_the_drafts_of_enqueue_many(tasks_queue):
    name = "MqliteTask.enqueue_many"

    with one_warning(f"{name}(calls=…) is deprecated: use {name}(drafts=…)."):
        results = greet.enqueue_many(calls=[Draft("Ada")])

    assert [result.args for result in results] == [["Ada"]]


def test_calls_are_the_drafts_of_aenqueue_many(tasks_queue):
    name = "MqliteTask.aenqueue_many"

    async def enqueue():
        return await greet.aenqueue_many(calls=[Draft("Ada")])

    with one_warning(f"{name}(calls=…) is deprecated: use {name}(drafts=…)."):
        results = async_to_sync(enqueue)()

    assert [result.args for result in results] == [["Ada"]]
    assert inspect.iscoroutinefunction(MqliteTask.aenqueue_many)


WITHOUT_TASK = "Call() without a task is deprecated: use django_mqlite.task_backend.Draft()."


@pytest.mark.parametrize(
    ("args", "kwargs"), [([], {}), ([None], {}), (["Ada", 7], {}), ([], {"task": "wave"})]
)
def test_call_without_a_task_is_a_draft(tasks_queue, args, kwargs):
    with one_warning(WITHOUT_TASK):
        (result,) = greet.enqueue_many([Call(*args, **kwargs)])

    assert (result.args, result.kwargs) == (args, kwargs)


def test_enqueue_tasks_refuses_a_call_without_a_task(tasks_queue):
    with one_warning(WITHOUT_TASK), pytest.raises(TypeError, match="needs the task of each call"):
        enqueue_tasks([Call(greet), Call("Ada")])

    assert not Message.objects.exists()


def test_enqueue_many_refuses_a_call_with_a_task(tasks_queue):
    with pytest.raises(TypeError, match=r"takes objects of django_mqlite\.task_backend\.Draft"):
        greet.enqueue_many([Call(greet, "Ada")])
