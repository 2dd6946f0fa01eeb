"""A deployment renames a task, and what was stored under its old name goes on."""

import sys
from importlib import import_module
from types import ModuleType

import pytest
from django.tasks import task_backends
from django.tasks.exceptions import InvalidTask

from django_mqlite.message import former_names
from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.monitoring.health import health
from django_mqlite.testing import drain
from django_mqlite.workflows import send

from .calls import seen

pytestmark = pytest.mark.django_db

SOURCE = """
from django_mqlite import periodic, task
from django_mqlite.workflows import workflow
from tests.integration.tasks.calls import seen

{decorator}
def {name}(user=0, text=""):
    seen.append(("{name}", user, text))
    return user

@workflow(former_names={flows})
def {name}_flow(flow):
    flow.step("once", seen.append, "step")
    return flow.wait("go")
"""


@pytest.fixture
def deploy(tasks_queue, monkeypatch, settings):
    """Replace the code by a module with one task, and return the module."""

    def deploy(name, decorator="@task", module="mailing", flows=()):
        for registry in ("_former", "_current"):
            monkeypatch.setattr(former_names, registry, {})
        monkeypatch.setattr(import_module("django_mqlite.handlers.periodic"), "_declared", {})
        monkeypatch.delitem(sys.modules, "mailing", raising=False)
        monkeypatch.setitem(sys.modules, module, code := ModuleType(module))
        settings.MQLITE = {"TASK_MODULES": [module]}
        exec(SOURCE.format(name=name, decorator=decorator, flows=flows), vars(code))
        return code

    return deploy


@pytest.mark.parametrize(("module", "former"), [("mailing", "greet"), ("crm", "mailing.greet")])
def test_waiting_call_and_dead_letter_run_the_renamed_task(deploy, module, former):
    greet = deploy("greet").greet
    waiting, dead = greet.enqueue(7), greet.enqueue(8)
    dead.discard()
    welcome = deploy("welcome", f"@task(former_names=[{former!r}])", module).welcome

    DeadLetter.objects.redrive([dead.id])
    drain("default")

    assert seen == [("welcome", 7, ""), ("welcome", 8, "")]
    assert welcome.get_result(waiting.id).return_value == 7


def test_unique_call_is_not_doubled(deploy):
    first = deploy("greet", "@task(unique=True)").greet.enqueue(7)
    welcome = deploy("welcome", "@task(unique=True, former_names=['greet'])").welcome

    assert welcome.enqueue(7).id == first.id
    assert Message.objects.count() == 1


def test_debounced_call_waits_for_the_running_one_of_the_old_name(deploy, clock):
    options = "unique='user-{user}', debounce=5"
    deploy("greet", f"@task({options})").greet.enqueue(7, "old")
    Message.objects.run_now(Message.objects.get().pk)
    (running,) = Message.objects.claim("default")
    deploy("welcome", f"@task({options}, former_names=['greet'])").welcome.enqueue(7, "new")
    clock.advance(6)

    assert drain("default") == []
    running.complete()
    drain("default")
    assert seen == [("welcome", 7, "new")]


def test_debounced_call_replaces_the_waiting_one_of_the_old_name(deploy, clock):
    options = "unique='user-{user}', debounce=5"
    deploy("greet", f"@task({options})").greet.enqueue(7, "old")
    deploy("welcome", f"@task({options}, former_names=['greet'])").welcome.enqueue(7, "new")

    clock.advance(6)
    drain("default")

    assert seen == [("welcome", 7, "new")]


def test_stored_schedule_runs_the_renamed_task(deploy):
    Schedule.objects.create_schedule("daily", task=deploy("greet").greet, args=[7], every="1d")
    deploy("welcome", "@task(former_names=['greet'])")

    Schedule.objects.run_now("daily")
    drain("default")

    assert seen == [("welcome", 7, "")]


@pytest.mark.parametrize("order", [1, -1])
def test_paused_periodic_task_stays_paused(deploy, order):
    deploy("greet", "@periodic(every=60)\n@task")
    Schedule.objects.pause("mailing.greet")

    deploy("welcome", "\n".join(["@periodic(every=60)", "@task(former_names=['greet'])"][::order]))

    status = Schedule.objects.status("mailing.greet")
    assert (status.target, status.paused) == ("mailing.welcome", True)


def test_waiting_run_continues_without_repeating_a_step(deploy):
    run = deploy("greet").greet_flow.enqueue()
    drain("default")
    deploy("welcome", flows=["greet_flow"])

    send(run.id, "go", 7)

    assert run.wait(5).return_value == 7
    assert seen == ["step"]


def test_forgotten_former_name_is_reported_before_the_call_is_due(deploy):
    deploy("greet").greet.using(run_after="2d").enqueue(7)

    deploy("welcome")
    assert [warning.code for warning in health("default").task_warnings] == ["unknown_task"]
    deploy("welcome", "@task(former_names=['greet'])")
    assert health("default").task_warnings == ()


def test_two_tasks_cannot_share_a_former_name(deploy):
    with pytest.raises(InvalidTask, match="former name of both"):
        deploy("welcome", "@task(former_names=['greet'])", flows=["greet"])


def test_former_name_of_an_existing_task_is_reported(deploy):
    deploy("welcome", "@task(former_names=['welcome_flow'])")

    (warning,) = task_backends["default"].check()

    assert "run another task" in warning.msg
