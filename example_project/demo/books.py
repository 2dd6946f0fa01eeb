"""Queries of the database through the models."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from django.db import connection, transaction
from django.db.models import QuerySet, Sum

from django_mqlite.models import DeadLetter, Message
from django_mqlite.types import State
from example_project.shop.models import Article, Customer, Handling, Order, Payment

from .accounts import Fulfillment, TaskFact
from .customers import Plan, Wish

QUEUE, RUNS = "order-events", "fulfillment"
UNFINISHED = [State.ACTIVE, State.LOCKED, State.SCHEDULED, State.DEFERRED]


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningTask:
    """A running task; `is_handled` is True if it has committed its work."""

    reference: str
    worker: str
    is_handled: bool


def _order_events() -> QuerySet[Message]:
    return Message.objects.filter(queue=QUEUE)


def order_of(call: Message) -> int:
    return call.data["args"][0]


def wishes_for(plan: Plan) -> list[Wish]:
    return plan.wishes(
        customers=list(Customer.objects.values_list("pk", flat=True)),
        articles=list(Article.objects.exclude(pk=unicorn()).values_list("pk", flat=True)),
        unicorn=unicorn(),
    )


def unicorn() -> int:
    """Return the article that is sold out."""
    return Article.objects.get(name="unicorn").pk


def stock() -> int:
    return Article.objects.aggregate(total=Sum("stock"))["total"]


def handled() -> int:
    return Handling.objects.values("order").distinct().count()


def failed() -> int:
    return DeadLetter.objects.count()


def is_drained() -> bool:
    return not _order_events().filter(state__in=UNFINISHED).exists()


def at_work() -> int:
    """Return the number of tasks that are locked or ready for a worker."""
    return _order_events().filter(state__in=[State.ACTIVE, State.LOCKED]).count()


def are_finished(references: Sequence[str]) -> bool:
    """Return True if each of these tasks is completed or has failed."""
    unfinished = Message.objects.filter(state__in=UNFINISHED, message_id__in=references)
    return not unfinished.exists()


def running_in(pid: int) -> list[RunningTask]:
    """Return the running tasks of the worker with this process id; its name is host:pid:random."""
    held = _order_events().filter(state=State.LOCKED, locked_by__contains=f":{pid}:")
    handled = Handling.objects.filter(order__reference__in=[str(m.message_id) for m in held])
    references = {str(ref) for ref in handled.values_list("order__reference", flat=True)}
    return [
        RunningTask(
            reference=m.message_id or "?",
            worker=m.locked_by or "?",
            is_handled=m.message_id in references,
        )
        for m in held
    ]


def is_settling(pid: int) -> bool:
    """Return True if a transaction has one of the worker's tasks locked on PostgreSQL.

    The server finishes a commit even if the worker that sent it has been stopped.
    """
    if connection.vendor != "postgresql":
        return False
    held = Message.objects.filter(state=State.LOCKED, locked_by__contains=f":{pid}:")
    with transaction.atomic():
        return len(held.select_for_update(skip_locked=True).only("pk")) < held.count()


def order_ids() -> dict[str, int]:
    return {str(reference): pk for reference, pk in Order.objects.values_list("reference", "pk")}


def payments() -> list[str]:
    """Return the order reference of each payment."""
    return [str(ref) for ref in Payment.objects.values_list("order__reference", flat=True)]


def are_runs_at_rest(*, ended: int = 0) -> bool:
    """Return True if no run is due or running, and `ended` orders are shipped or cancelled."""
    orders = Order.objects.filter(status__in=[Order.Status.SHIPPED, Order.Status.CANCELLED])
    runs = Message.objects.filter(queue=RUNS, state__in=[State.ACTIVE, State.LOCKED])
    return orders.count() >= ended and not runs.exists()


def run_ids() -> dict[str, str]:
    """Return the id of each order's run."""
    orders = Order.objects.order_by("pk")
    return {str(reference): run for reference, run in orders.values_list("reference", "run_id")}


def fulfillments() -> dict[str, Fulfillment]:
    states = dict(Message.objects.filter(queue=RUNS).values_list("message_id", "state"))
    rows = Order.objects.values_list("reference", "status", "run_id", "payments__is_refunded")
    return {
        str(reference): Fulfillment(status, states.get(run_id), bool(is_refunded))
        for reference, status, run_id, is_refunded in rows
    }


def correct_cards() -> int:
    """Replace each declined card by a valid one; return the number."""
    declined = Order.objects.filter(card=Order.Card.DECLINED)
    return declined.update(card=Order.Card.VALID)


def tasks() -> list[TaskFact]:
    return [
        TaskFact(reference=m.message_id or "?", order=order_of(m), state=m.state)
        for m in _order_events()
    ]


def handlings() -> dict[str, list[str]]:
    workers = defaultdict(list)
    for reference, worker in Handling.objects.values_list("order__reference", "worker"):
        workers[str(reference)].append(worker)
    return dict(workers)


def errors_by_reference(calls: Iterable[DeadLetter]) -> dict[str, list[str]]:
    """Return the classes of the errors of each failed task."""
    return {
        call.message_id or "?": [error["class"] for error in call.errors or []] for call in calls
    }
