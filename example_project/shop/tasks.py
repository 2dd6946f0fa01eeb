"""The shop's workflow and task; `manage.py runworker` imports this module by its name."""

import logging
from datetime import timedelta

from django_mqlite import task
from django_mqlite.workflows import Cancelled, Flow, StepFailed, WaitTimeout, workflow

from . import payment
from .models import Article, Order

logger = logging.getLogger(__name__)


@workflow(queue_name="fulfillment")
def fulfill(flow: Flow, order_id: int) -> str:
    """Charge the card, ship the parcel once it is packed, and ask for a review a week later.

    Each delivery runs this function from its first line, and skips the steps that are recorded.
    While the run waits, it is only a row: it holds no thread, and it survives any restart.
    """
    try:
        # A step runs at least once, so the provider gets a key that is the same each time.
        key = flow.idempotency_key("charge")
        flow.step("charge", payment.charge, order_id, idempotency_key=key)
        flow.wait("packed", timeout=timedelta(days=2))
        flow.atomic_step("ship", set_status, order_id, Order.Status.SHIPPED)
    except (StepFailed, WaitTimeout, Cancelled):
        flow.step("refund", refund, order_id)
        return "refunded"
    flow.sleep("pause", timedelta(days=7))
    flow.step("review", ask_for_review, order_id)
    return "shipped"


def refund(order_id: int) -> None:
    payment.refund(order_id)
    set_status(order_id, Order.Status.CANCELLED)


def set_status(order_id: int, status: Order.Status) -> None:
    Order.objects.filter(pk=order_id).update(status=status)


def ask_for_review(order_id: int) -> None:
    logger.info("Please review order %d.", order_id)


@task(queue_name="fulfillment", takes_context=True)
def import_stock(context, stock: dict[str, int]) -> str:
    """Set the stock of each article, and report the progress."""
    for number, (name, count) in enumerate(stock.items(), 1):
        Article.objects.update_or_create(name=name, defaults={"stock": count})
        context.set_progress(number / len(stock), f"{number} of {len(stock)}: {name}")
    return f"Articles imported: {len(stock)}."
