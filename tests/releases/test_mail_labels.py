"""The workers of this release and of the previous one send a mail with a label."""

import pytest

from django_mqlite.models import Message
from tests.releases.releases import PREVIOUS, manage

pytestmark = [pytest.mark.rule("11.4"), pytest.mark.parametrize("release", [PREVIOUS])]

SENDER = """
from django.core.mail import EmailMessage
from django_mqlite.mail import EmailBackend
email = EmailMessage("News", "Hello", "shop@example.com", ["reader@example.com"])
email.mqlite_queue, email.mqlite_label = "mqlite-mail-news", "issue-7"
EmailBackend().send_messages([email])
"""


def test_worker_sends_a_labelled_mail_and_keeps_the_label(stored, finish):
    assert manage(stored, "shell", "-c", SENDER).ended_well()

    output = finish("mqlite-mail-news")

    assert "reader@example.com" in output
    assert "issue-7" not in output
    assert Message.objects.with_label("issue-7").get().state == "completed"
