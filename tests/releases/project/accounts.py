"""Tasks whose keys, errors and steps have a new form since 0.9.0."""

from django_mqlite import Retry, task
from django_mqlite.workflows import workflow


@task(queue_name="accounts", unique="account-{account_id}")
def synchronize(account_id):
    return account_id


@task(queue_name="accounts", max_attempts=1)
def ask_again():
    raise Retry("busy", delay=60)


@task(queue_name="accounts", max_attempts=1)
def read_missing_result():
    synchronize.get_result("missing")


@task(queue_name="accounts", max_attempts=1)
def use_invalid_priority():
    synchronize.using(priority=1_000)


def read_statement():
    return {7: (b"\xff", "EUR")}


@workflow(queue_name="accounts")
def close(flow):
    statement = flow.step("read", read_statement)
    flow.sleep("pause", 3_600)
    return repr(statement)
