"""Steps that the scenarios share."""

from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from django_mqlite.models import Message
from tests.support.waiting import wait_until


def logged_in(host="localhost"):
    """Return the client of a superuser."""
    client = Client(headers={"host": host})
    client.force_login(User.objects.create_superuser(f"admin of {host}"))
    return client


def wait_for_worker(queue="default"):
    """Wait until every task has ended; fail if one has become a dead letter."""
    calls = Message.objects.filter(queue=queue)
    unfinished = calls.exclude(state__in=["completed", "dead_lettered"])
    wait_until(lambda: not unfinished.exists(), "the worker to run every task")
    failed = list(calls.filter(state="dead_lettered").values_list("subject", "errors"))
    assert not failed, failed


def admin_pages():
    """Return the URLs of the overview, of each list, and of a queue and a finished task."""
    models = filter(admin.site.is_registered, apps.get_app_config("django_mqlite").get_models())
    finished = Message.objects.filter(state="completed").earliest("pk")
    return [
        reverse("admin:app_list", args=["django_mqlite"]),
        *(reverse(f"admin:django_mqlite_{model._meta.model_name}_changelist") for model in models),
        reverse("admin:django_mqlite_message_changelist", query={"q": "ship"}),
        reverse("admin:django_mqlite_message_change", args=[finished.pk]),
        reverse("admin:django_mqlite_queue_change", args=["default"]),
    ]
