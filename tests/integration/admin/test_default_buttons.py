"""Enter in a field presses the first button of its form."""

from html import unescape

import pytest
from django.urls import reverse

from django_mqlite.models import Subscription

from .forms import Page
from .pages import words_of

FORMS = [
    ("subscription_add", [], "_save"),
    ("subscription_change", ["stock"], "_save"),
    ("queue_change", ["jobs"], "_save"),
    ("accesskey_add", [], "_save"),
    ("queue_pause", ["jobs"], None),
    ("queue_key_limits", ["jobs"], None),
    ("message_enqueue", [], None),
]


@pytest.fixture(autouse=True)
def _subscription(queue):
    Subscription.objects.subscribe("orders", "stock")


@pytest.mark.parametrize(("view", "arguments", "name"), FORMS)
def test_first_button_saves(admin_client, view, arguments, name):
    page = Page(admin_client.get(reverse(f"admin:django_mqlite_{view}", args=arguments)))

    assert page.forms[-1].buttons[0].get("name") == name


def test_trial_says_that_nothing_was_saved(admin_client):
    url = reverse("admin:django_mqlite_subscription_change", args=["stock"])

    page = words_of(admin_client.post(url, {"filter": "true", "_try": "1"}))

    assert "The filter matches this sample. Nothing was saved." in page


def test_filter_field_refuses_a_text_and_accepts_its_example(admin_client):
    url = reverse("admin:django_mqlite_subscription_change", args=["stock"])

    form = admin_client.post(url, {"filter": "subject"}).context["adminform"].form
    example = form.fields["filter"].help_text.partition("<code>")[2].partition("</code>")[0]
    admin_client.post(url, {"filter": unescape(example)})

    assert "is never true or false" in form.errors["filter"][0]
    assert Subscription.objects.get().filter.startswith("subject ==")
