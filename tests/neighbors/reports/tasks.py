from celery import shared_task
from django.db import connection, transaction

from tests.neighbors.shop.models import Order
from tests.support.waiting import wait_until


@shared_task
def name_of(pk):
    return Order.objects.get(pk=pk).name


@shared_task
def refuse(pk):
    raise KeyError(Order.objects.get(pk=pk).name)


@shared_task
def collect(names):
    return [connection.schema_name, *names]


@shared_task(bind=True)
def await_shipping(self, pk):
    """Report inside a transaction, which takes a second connection."""
    with transaction.atomic():
        self.update_state(state="PROGRESS", meta={"text": Order.objects.get(pk=pk).name})
        wait_until(Order.objects.filter(pk=pk, shipped_by="hand").exists, "the order to be shipped")
