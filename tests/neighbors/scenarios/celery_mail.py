"""Mail through django-post-office, to an SMTP server on loopback."""

import email
import email.policy
from contextlib import contextmanager

from aiosmtpd.controller import Controller
from django.conf import settings
from django.core import mail
from django.db import transaction

from .common import wait_for_worker

HTML, TEXT, BINARY = "<p>Grüße, <b>Zoë</b></p>", "naïve;1\nfaçade;2\n", bytes(range(256)) * 400


class Inbox:
    def __init__(self):
        self.mails = []

    async def handle_DATA(self, server, session, envelope):  # noqa: N802
        content = envelope.content.replace(b"\r\n", b"\n")
        received = email.message_from_bytes(content, policy=email.policy.default)
        self.mails.append(received)
        return "250 OK"

    def take_subjects(self):
        subjects = sorted(received["subject"] for received in self.mails)
        self.mails.clear()
        return subjects


@contextmanager
def smtp_server():
    server = Controller(Inbox(), hostname=settings.EMAIL_HOST, port=settings.EMAIL_PORT)
    server.start()
    try:
        yield server.handler
    finally:
        server.stop()


def letter(subject):
    return mail.EmailMultiAlternatives(subject, "Grüße", "shop@example.com", ["zoe@example.com"])


def send_with_attachments(inbox):
    sent = letter("Ihre Bestellung für 5 €")
    sent.attach_alternative(HTML, "text/html")
    sent.attach("order.csv", TEXT, "text/csv")
    sent.attach("order.bin", BINARY, "application/octet-stream")
    sent.send()
    wait_for_worker("celery")
    (received,) = inbox.mails
    assert received.get_body(["plain"]).get_content().strip() == "Grüße"
    assert received.get_body(["html"]).get_content().strip() == HTML
    attachments = {part.get_filename(): part.get_content() for part in received.iter_attachments()}
    assert attachments == {"order.csv": TEXT, "order.bin": BINARY}
    assert inbox.take_subjects() == [sent.subject]


def roll_back(inbox):
    with transaction.atomic():
        letter("rolled back").send()
        transaction.set_rollback(True)
    with transaction.atomic():
        letter("committed").send()
    wait_for_worker("celery")
    assert inbox.take_subjects() == ["committed"]


def post_office():
    from post_office.models import STATUS, Email  # noqa: PLC0415 - installed only here

    with smtp_server() as inbox:
        send_with_attachments(inbox)
        roll_back(inbox)
        assert list(Email.objects.values_list("status", flat=True)) == [STATUS.sent] * 2


def burst():
    subjects = sorted(map(str, range(100)))
    with smtp_server() as inbox:
        with transaction.atomic():  # the tasks are sent at once, after the commit
            for subject in subjects:
                letter(subject).send()
        wait_for_worker("mail")
        assert inbox.take_subjects() == subjects
