"""Tasks that put an argument into every key, reason and name that they can choose."""

import functools

from django.views.decorators.debug import sensitive_variables

from django_mqlite import Reject, task
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, StepFailed, workflow

SETTINGS = {"TASK_MODULES": [__name__]}


@task(group_id="inbox-{email}", correlation_id="user-{email}")
@sensitive_variables("email")
def grouped(email, number=0):
    raise Reject(f"No account for {email}", f"{email} is unknown")


@task(unique="once-{email}", limit_key="of-{email}", queue_name="limited")
@sensitive_variables("email")
def limited(email): ...


@task(group_id="inbox-{email}", max_attempts=3)
@sensitive_variables("email")
def retried(email):
    raise OSError(f"cannot reach {email}")


@task(schedulable=True)
@sensitive_variables("email")
def echo(email):
    return f"sent to {email}"


@task
def unmarked(kind):
    if kind.startswith("diagnosis"):
        raise Reject(kind, "diagnosis")
    raise Reject(reason="NoAddress")


@workflow
def deciding(flow):
    flow.receive("decision", "approved", "rejected")


@workflow
@sensitive_variables("email")
def waiting(flow, email):
    flow.step("charge", str, email)
    flow.gather(f"load-{email}", [Call(echo, email) for _ in range(7)])
    flow.wait(f"paid-{email}")


@workflow
@sensitive_variables("email")
def sleeping(flow, email):
    flow.sleep(f"pause-{email}", 3_600)


@workflow
@sensitive_variables("email")
def gathering(flow, email):
    flow.call(f"limit-{email}", Call(limited.using(unique=False), email))


@workflow
@sensitive_variables("email")
def failing(flow, email):
    flow.call(f"mail-{email}", Call(grouped.using(group_id=f"other-{email}"), email))


@workflow
@sensitive_variables("email")
def undone(flow, email):
    try:
        flow.step(f"pay-{email}", grouped.func, email)
    except StepFailed:
        flow.step("refund", str, 1)
        raise


@workflow(max_attempts=1)
@sensitive_variables("email")
def reopenable(flow, email):
    try:
        flow.step(f"pay-{email}", int, email)
    except StepFailed:
        flow.step("refund", str, 1)
        raise


@workflow(correlation_id="of-{email}")
@sensitive_variables("email")
def delegating(flow, email):
    flow.call("one", Call(unmarked.using(group_id=f"with-{email}"), "other"))


@workflow
def looking_up(flow, parts):
    flow.call("one", Call(grouped, "".join(parts)))


@task(group_id="inbox-{user}")
def follower(user): ...


def handle(message):
    raise Reject("NoAddress")


def passing_on(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@task
@passing_on
@sensitive_variables("pin")
def wrapped(pin): ...


@task
@sensitive_variables("pin")
def unlock(user, pin, pinned=False): ...


@task
@sensitive_variables("pin")
async def unlock_async(user, pin, pinned=False): ...


@task
@sensitive_variables()
def all_marked(user, *rest, **others): ...


@task
@sensitive_variables()
async def all_marked_async(user, pin): ...


def run():
    drain("default", retries=False)
