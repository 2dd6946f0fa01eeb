"""The workflows of a later version of the project. Each step prints its name."""

import sys
from datetime import UTC, datetime

from django.tasks import task

from django_mqlite.workflows import Call, Cancelled, workflow
from tests.releases.project.tasks import add


def note(text):
    sys.stdout.write(f"step {text}\n")
    return text


@workflow
def order(flow, name, ending):
    charged = flow.step("charge “é”", note, f"charge {name}")
    try:
        match ending:
            case "sleep":
                value = flow.sleep("pause", 3_600)
            case "wait":
                value = flow.wait("packed")
            case "gather":
                value = flow.gather("add", [Call(add, 1, 2), Call(order, f"{name} child", "wait")])
    except Cancelled:
        flow.step("refund", note, f"refund {name}")
        raise
    return [charged, value]


@workflow
def add_all(flow, count):
    return [value["sum"] for value in flow.gather("add", [Call(add, n, 1) for n in range(count)])]


@workflow(compensates=False)
def read(flow):
    """Wait for two children, of which only the first is due at once."""
    first = add.using(queue_name="pages")
    later = first.using(run_after=datetime(2026, 1, 1, 1, tzinfo=UTC))
    flow.step("open", note, "open")
    return flow.gather("pages", [Call(first, 1, 2), Call(later, 3, 4)])


@workflow
def bill(flow, month, payments):
    """Return the payments of three months, and whether each charge's key survived the replays."""
    key = flow.idempotency_key("charge")
    charged = flow.step("charge", note, f"bill {month} {key}")
    payments = [*payments, [flow.receive("payment", "paid").value, charged.endswith(key)]]
    return payments if month == 3 else flow.restart(month + 1, payments)


@task(takes_context=True)
def report(context):
    note("report")
    return [outcome.value for outcome in context.batch.outcomes()]
