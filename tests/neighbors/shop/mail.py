from django.core.mail.backends.base import BaseEmailBackend

from .models import Order


class OrderBackend(BaseEmailBackend):
    """Record each mail as an order, in the schema that is active when it is sent."""

    def send_messages(self, messages):
        return len(
            [Order.objects.create(name=mail.subject, shipped_by="mail") for mail in messages]
        )
