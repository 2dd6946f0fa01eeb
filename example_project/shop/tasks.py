"""The shop's tasks and workflow; `manage.py runworker` imports this module by its name."""

import logging
from datetime import timedelta

from django.db import transaction

from django_mqlite import Reject, periodic, task
from django_mqlite.workflows import Cancelled, Flow, StepFailed, WaitTimeout, workflow

from . import payment
from .models import Article, Handling, Order

logger = logging.getLogger(__name__)


@task(queue_name="order-events", takes_context=True)
def accept(context, order_id: int) -> None:
    """Authorize the customer's card, and start the workflow that fulfills the order.

    The payment provider is called outside any transaction: a request to another server must not
    hold the database's write lock. A task runs at least once, so the status changes in the
    transaction that enqueues the run: an order gets one run even if this task runs twice.

    `CardDeclined` is not caught, because a decline can be temporary. The task fails after its last
    attempt, and can be retried once the card has been corrected.
    """
    orders = Order.objects.filter(pk=order_id)
    if (order := orders.first()) is None:
        raise Reject("UnknownOrder", f"Order {order_id} does not exist.")
    payment.authorize(order)
    with transaction.atomic():
        if orders.filter(status=Order.Status.PLACED).update(status=Order.Status.ACCEPTED):
            orders.update(run_id=fulfill.enqueue(order_id).id)
        worker = context.task_result.worker_ids[-1]
        Handling.objects.create(order=order, worker=worker, attempt=context.attempt)


@workflow(queue_name="fulfillment")
def fulfill(flow: Flow, order_id: int) -> str:
    """Charge the card, ship the parcel once it is packed, and ask for a review a week later.

    After each wait, this function starts at its first line, and skips the steps that are recorded.
    While the run waits, it is only a row: it holds no thread, and it survives any restart.
    """
    try:
        # A step runs at least once, so the provider gets a key that is the same each time.
        key = flow.idempotency_key("charge")
        flow.step("charge", payment.charge, order_id, idempotency_key=key)
        flow.wait("packed", timeout=timedelta(days=2))
        flow.atomic_step("ship", set_status, order_id, Order.Status.SHIPPED)
    except StepFailed, WaitTimeout, Cancelled:
        flow.step("refund", payment.refund, order_id)
        # An atomic step commits exactly once, so the article returns to the stock only once.
        flow.atomic_step("restock", cancel_and_restock, order_id)
        return "refunded"
    with flow.shield():  # ignore a cancellation that has come too late to stop the parcel
        flow.sleep("pause", timedelta(days=7))
        flow.step("review", ask_for_review, order_id)
    return "shipped"


def cancel_and_restock(order_id: int) -> None:
    Order.objects.get(pk=order_id).article.put_back_one()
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


@periodic(name="nightly-report", cron="0 3 * * *", overlap="skip")
@task(queue_name="reports", takes_context=True)
def report(context) -> None:
    """Log how many orders of the last day were paid, each night at three.

    The day ends at the time of the tick and not now, so a late report covers the same day.
    """
    end = context.scheduled_for or context.task_result.enqueued_at
    orders = Order.objects.filter(placed_at__range=(end - timedelta(days=1), end))
    paid = orders.filter(payments__is_refunded=False).count()
    logger.info("%d of %d orders of the last day are paid", paid, orders.count())
