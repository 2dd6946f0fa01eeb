"""Place orders: an order, its stock and its task commit together, or none of them does."""

import uuid

from django.contrib import messages
from django.db import IntegrityError, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from django_mqlite.workflows import cancel, send

from .forms import OrderForm
from .models import Article, Customer, Order, SoldOut
from .tasks import accept, fulfill


@require_POST
def place_order(request: HttpRequest) -> HttpResponse:
    form = OrderForm(request.POST)
    if not form.is_valid():
        problems = [str(text) for texts in form.errors.values() for text in texts]
        return _answer(request, 400, " ".join(problems), errors=form.errors)
    written: dict[str, object] = {}
    try:
        with transaction.atomic():
            order = Order.objects.create(**form.cleaned_data)
            result = accept.using(
                group_id=f"customer-{order.customer_id}", message_id=str(order.reference)
            ).enqueue(order.pk)
            written = {"order": order.pk, "task": result.id}
            # Raises SoldOut: the order and its task are rolled back.
            order.article.take_one()
    except SoldOut as error:
        return _answer(request, 409, str(error), undone=written)
    except IntegrityError:
        return _answer(request, 409, "This order was placed before.")
    return _answer(request, 201, "Thank you.", **written)


@require_POST
def pack_order(request: HttpRequest, pk: int) -> HttpResponse:
    """Send the event that the order's run waits for."""
    order = get_object_or_404(Order, pk=pk)
    if order.status != Order.Status.ACCEPTED:
        return _refuse(request, order)
    if send(order.run_id, "packed"):
        return _answer(request, 200, "The parcel is packed.")
    return _answer(request, 409, "This order is already packed or cancelled.")


@require_POST
def cancel_order(request: HttpRequest, pk: int) -> HttpResponse:
    """Cancel the order's run, which then refunds the payment and returns the article.

    Only the run changes the order, so neither a second click nor a worker can interfere.
    """
    order = get_object_or_404(Order, pk=pk)
    if order.status != Order.Status.ACCEPTED:
        return _refuse(request, order)
    # Without `resume`, a run that has failed or was discarded would never act on the request.
    cancel(order.run_id, resume=True)
    if not fulfill.calls.filter(message_id=order.run_id).exclude(state="failed").exists():
        # The run was deleted, or staff must first check whether the card was charged.
        return _answer(request, 409, "This order cannot be cancelled now. Please contact us.")
    return _answer(request, 200, "The order will be cancelled unless it has been shipped.")


@require_safe
def front(request: HttpRequest) -> HttpResponse:
    orders = Order.objects.select_related("customer", "article").prefetch_related("handlings")
    context = {
        "articles": Article.objects.order_by("pk")[:10],
        "cards": Order.Card.choices,
        "customers": Customer.objects.order_by("pk"),
        "orders": orders.order_by("-pk")[:15],
        "reference": uuid.uuid4(),
    }
    return render(request, "shop/front.html", context)


def _refuse(request: HttpRequest, order: Order) -> HttpResponse:
    """Answer a second click, or a click on a page that is out of date."""
    if order.status == Order.Status.PLACED:
        return _answer(request, 409, "This order is not accepted yet.")
    return _answer(request, 409, f"This order is already {order.status}.")


def _answer(request: HttpRequest, status: int, text: str, **facts: object) -> HttpResponse:
    """Return JSON to a program; redirect a person to the front page, which shows the text."""
    if not request.accepts("text/html"):
        return JsonResponse({"text": text, **facts}, status=status)
    level = messages.SUCCESS if status < 400 else messages.ERROR
    messages.add_message(request, level, text)
    return redirect("front")
