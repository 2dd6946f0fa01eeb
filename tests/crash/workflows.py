"""A workflow with every kind of step, for the workers that test_workflows.py kills."""

from django.tasks import task

from django_mqlite.task_backend import task_options
from django_mqlite.workflows import Call, batch, send, workflow
from tests.support.worker_app.models import Effect

EFFECTS = ("charge", "part 0", "part 1", "start", "report", "archive")
"""What each run must do exactly once."""


def effect(number, name):
    Effect.objects.create(message=number, queue=name, delivery_count=0, worker="")
    return number


@task
def double(number):
    return number * 2


@task
def notify(run_id, number):
    send(run_id, "packed", -number)


@task(takes_context=True)
def split(context, number):
    context.batch.add([Call(double, number + 1), Call(part, number, 1)])


@task(takes_context=True)
@task_options(atomic=True)
def report(context, run_id, number):
    effect(number, "report")
    send(run_id, "reported", [outcome.value for outcome in context.batch.outcomes()])


def start_batch(run_id, number):
    effect(number, "start")
    batch([Call(split, number), Call(double, number)], then=Call(report, run_id, number))


@workflow
def part(flow, number, index):
    flow.atomic_step("part", effect, number, f"part {index}")
    return flow.call("double", Call(double, number + index)) + 1


@workflow
def order(flow, number):
    charged = flow.atomic_step("charge", effect, number, "charge")
    flow.sleep("pause", number % 5 / 100)
    parts = flow.gather("parts", [Call(part, number, 0), Call(notify, flow.id, number)])
    packed = flow.wait("packed")
    flow.atomic_step("start", start_batch, flow.id, flow.step("copy", int, number))
    reported = flow.wait("reported")
    flow.atomic_step("archive", effect, number, "archive")
    return [charged, parts, packed, reported]


def value_of(number):
    """Return what order() must return."""
    twice = number * 2
    return [number, [twice + 1, None], -number, [None, twice, twice + 2, twice + 3]]
