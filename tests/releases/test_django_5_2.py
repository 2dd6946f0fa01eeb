"""What 0.9.0 has stored under Django 5.2 and django-tasks still opens and runs."""

import json
import re
import sys
from email import message_from_string

import pytest
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django_tasks import exceptions

from tests.releases.project import accounts
from tests.releases.releases import VERSION_0_9

pytestmark = [pytest.mark.rule("11.4"), pytest.mark.parametrize("release", [VERSION_0_9])]


def error_classes():
    tasks = (accounts.read_missing_result, accounts.use_invalid_priority)
    return [task.get_result(task.name).errors[0].exception_class for task in tasks]


def test_errors_keep_their_classes_while_django_tasks_is_installed(upgraded):
    assert error_classes() == [exceptions.TaskResultDoesNotExist, exceptions.InvalidTaskError]


def test_errors_have_the_classes_of_django_without_django_tasks(upgraded, monkeypatch):
    with monkeypatch.context() as patch:
        for name in ("django_tasks", "django_tasks.exceptions"):
            patch.setitem(sys.modules, name, None)
        classes = error_classes()

    assert classes == [TaskResultDoesNotExist, InvalidTask]


@pytest.mark.parametrize("codes", [("new",)], indirect=True, ids=["new"])  # 0.9.0 cannot send them
def test_worker_sends_mail_whose_attributes_django_now_refuses(finish):
    output = finish("mqlite-mail-inline")

    sent = map(json.loads, re.findall(r"^mail (.*)", output, re.MULTILINE))
    mails = {to: message_from_string(mime) for (to,), mime in sent}
    inline, related, plain = (mails[f"{name}@example.com"] for name in ("ann", "eve", "zoe"))
    assert [part.get_content_type() for part in inline.walk()] == [
        "multipart/related", "multipart/alternative", "text/plain", "text/html", "image/gif",
    ]  # fmt: skip
    logo = inline.get_payload(1)
    assert (logo["Content-ID"], logo.get_payload(decode=True)) == ("<logo>", b"GIF89a\x00\xff")
    assert [part.get_content_type() for part in related.walk()] == [
        "multipart/related", "text/plain", "text/html",
    ]  # fmt: skip
    assert (plain.get_all("Subject"), plain["Bcc"]) == (["Headers"], None)
    assert (plain.get_content_type(), plain.get_payload().strip()) == ("text/plain", "Plain")
