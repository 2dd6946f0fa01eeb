"""A substitute for a payment provider, which a real shop calls over HTTP."""

from .models import Order, Payment


class CardDeclined(Exception):
    """The bank declined the card."""


def authorize(order: Order) -> None:
    """Raise CardDeclined unless the order's card can be charged."""
    if order.card == Order.Card.DECLINED:
        raise CardDeclined(f"The card for order {order.pk} was declined.")


def charge(order_id: int, *, idempotency_key: str) -> None:
    """Charge the order's card, unless there is a payment with this key.

    The table stands for the provider's own records: like a real provider, it charges a card only
    once for one idempotency key.
    """
    payment = Payment(order_id=order_id, idempotency_key=idempotency_key)
    Payment.objects.bulk_create([payment], ignore_conflicts=True)


def refund(order_id: int) -> None:
    """Refund the order's payment, if it has one."""
    Payment.objects.filter(order=order_id).update(is_refunded=True)
