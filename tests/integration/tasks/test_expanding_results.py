"""A return value that expands fails its task before it is converted."""

import logging

import pytest
from django.tasks import task
from django.utils.log import AdminEmailHandler

from django_mqlite.models import Message
from django_mqlite.monitoring.alerts.failure_mails import FailureMails
from django_mqlite.testing import drain
from tests.support.expanding import VALUES

pytestmark = pytest.mark.usefixtures("tasks_queue")


@task
def give(name):
    return VALUES[name]()


@pytest.mark.parametrize("typed", [False, True])
@pytest.mark.parametrize("name", VALUES)
def test_return_value_is_refused(set_tasks, name, typed):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": typed})
    give.enqueue(name)

    drain("default")

    message = Message.objects.get()
    assert message.dead_letter_reason == "ReturnValueRefused"
    assert "over the limit of 1,048,576" in message.dead_letter_description


def test_refusal_is_mailed_to_admins(settings, monkeypatch, mailoutbox):
    settings.ADMINS = ["ann@example.com"]
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
    monkeypatch.setattr(logging.root, "handlers", [AdminEmailHandler()])
    give.enqueue("list")

    drain("default")
    FailureMails("default").close()

    assert any("over the limit" in mail.body for mail in mailoutbox)
