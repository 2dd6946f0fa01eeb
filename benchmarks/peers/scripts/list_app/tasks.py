"""The real task for lists, and the way in which each contender passes a list to it."""

from django.conf import settings
from peer_app.models import Customer, Order
from starts import record_list


def create_orders(items):
    """Read one row and write one for each pair of a customer's id and a number, in two queries."""
    with record_list(items):
        customers = Customer.objects.in_bulk([customer_id for customer_id, _ in items])
        Order.objects.bulk_create(
            Order(customer=customers[customer_id], number=number) for customer_id, number in items
        )


if settings.APP == "django_mqlite":
    from django_mqlite import bulk_task

    @bulk_task(size=settings.LIST_SIZE)
    def real(items: list[list[int]]):
        create_orders(items)

elif settings.APP == "celery":
    from celery_batches import Batches
    from peer_app.celery import app

    # A flush by the timer would leave a partial list at the end, which would wait for the next one.
    @app.task(base=Batches, flush_every=settings.LIST_SIZE, flush_interval=3_600)
    def real(requests):
        create_orders([request.args[0] for request in requests])
        if app.conf.result_backend:
            for request in requests:
                app.backend.mark_as_done(request.id, None, request=request)

elif settings.APP == "django_vtasks":
    from django_vtasks import task

    @task
    def real(calls):
        create_orders([call["args"][0] for call in calls])
