"""The real task for lists, with several options. An item is [customer id, number, key, text]."""

from typing import Any

from django.conf import settings

from benchmarks.workers.list_app.models import Customer, Order
from django_mqlite import bulk_task, task

type Item = list[Any]

LISTS = settings.DIRECTORY / "lists"
"""The file that grows by one byte for each list."""


def create_orders(items: list[Item]) -> None:
    customers = Customer.objects.in_bulk([item[0] for item in items])
    Order.objects.bulk_create(Order(customer=customers[item[0]], number=item[1]) for item in items)
    with LISTS.open("ab", buffering=0) as lists:
        lists.write(b".")


@bulk_task(size=10)
def ten(items: list[Item]) -> None:
    create_orders(items)


@bulk_task(size=100)
def hundred(items: list[Item]) -> None:
    create_orders(items)


@bulk_task(size=1_000)
def thousand(items: list[Item]) -> None:
    create_orders(items)


@bulk_task(size=100)
def backlogged(items: list[Item]) -> None:
    create_orders(items)


@bulk_task(size=100, atomic=True)
def atomic(items: list[Item]) -> None:
    create_orders(items)


@bulk_task(size=100, limit_key="k-{item[2]}")
def keyed(items: list[Item]) -> None:
    create_orders(items)


@task()
def single(item: Item) -> None:
    create_orders([item])
