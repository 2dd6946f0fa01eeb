"""The admin's form enqueues in a transaction, and does not call on_enqueue()."""

import pytest
from django.urls import reverse

from django_mqlite.models import Message, Subscription
from tests.support.middleware import middleware


@pytest.mark.parametrize("target", ["queue:jobs", "topic:orders"])
def test_form_stores_no_properties_from_middleware(admin_client, queue, settings, target):
    Subscription.objects.subscribe("orders", "stock")
    settings.MQLITE = {"MIDDLEWARE": [middleware(on_enqueue=lambda message: {"language": "de"})]}
    fields = {"target": target, "format": "json", "body": "1", "properties": '{"a": "b"}'}

    admin_client.post(reverse("admin:django_mqlite_message_enqueue"), fields)

    assert Message.objects.get().properties == {"a": "b"}
