"""A handler for plain messages about the orders of the example project."""

from django_mqlite import Reject, handler
from example_project.shop import payment
from example_project.shop.models import Order


@handler("order-events")
def authorize(message):
    if (order := Order.objects.filter(pk=message.data["order"]).first()) is None:
        raise Reject("UnknownOrder", f"Order {message.data['order']} does not exist.")
    payment.authorize(order)
