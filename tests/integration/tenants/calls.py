"""Tasks whose keys are made from primary keys, which repeat in every tenant."""

from django_mqlite import Reject, task
from django_mqlite.workflows import workflow


@task(correlation_id="order-{order_id}")
def remind(order_id, text=""):
    return text


@task(group_id="endpoint-{endpoint_id}")
def send(endpoint_id, text=""):
    return text


@task(limit_key="customer-{customer_id}", queue_name="limited")
def charge(customer_id): ...


@task
def refuse(text):
    raise Reject(text)


@workflow
def approve(flow):
    return flow.wait("approval")
