"""A queued mail arrives as Django's SMTP backend would have sent it."""

import re
from email.mime.image import MIMEImage
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText

import pytest
from anymail.message import attach_inline_image
from django.core.mail import EmailMessage, EmailMultiAlternatives, send_mass_mail
from django.test import override_settings
from django.utils import translation

from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.expanding import doubled

from .conftest import ANN, BOB, EVE, SMTP_BACKEND, parsed, smtp_settings, uses_deprecated_api

pytestmark = pytest.mark.usefixtures("queued")

BYTES = bytes(range(256))
FIXED = {"Date": "Thu, 01 Jan 2026 00:00:00 +0000", "Message-ID": "<1@example.com>"}


def new(kind=EmailMultiAlternatives):
    return kind(
        "Grüße " * 20,
        "Grüße\nFrom here\n.\n",
        "Jürgen <shop@example.com>",
        [f'"Ann, Jr." <{ANN}>', "zoe@bücher.example"],
        cc=[BOB],
        bcc=[EVE],
        reply_to=["help@example.com"],
        headers={**FIXED, "List-Unsubscribe": f"<https://example.com/{'x' * 99}>"},
    )


def inline_image():
    email = new()
    cid = attach_inline_image(email, BYTES, "größe.png", "png")
    email.attach_alternative(f'<img src="cid:{cid}">{"ü" * 2000}', "text/html")
    return email


def attachments():
    email = new()
    email.attach("größe.bin", BYTES)
    email.attach("rows.csv", "ä,b\r\n" * 30_000, "text/csv")
    email.attach("forwarded.eml", EmailMessage("Hi", "Grüße", headers=FIXED), "message/rfc822")
    return email


def legacy_parts():
    email = new()
    email.attach(MIMEMultipart("related", None, [MIMEText("From me\n"), MIMEImage(BYTES, "png")]))
    return email


def latin_html():
    email = new(EmailMessage)
    email.encoding, email.content_subtype = "iso-8859-1", "html"
    return email


def subclass():
    class Signed(EmailMessage):
        def message(self, **options):
            mime = super().message(**options)
            mime["X-Signature"] = self.signer.__name__ + " a=b;" * 40
            return mime

        def recipients(self):
            return [*super().recipients(), "archive@example.com"]

    email = new(Signed)
    email.signer = re
    return email


@pytest.mark.sample
@uses_deprecated_api
@pytest.mark.parametrize(
    "build", [new, inline_image, attachments, legacy_parts, latin_html, subclass]
)
def test_mail_arrives_with_the_same_bytes(server, build):
    email = build()
    email.send()
    assert server.accepted == []

    drain(raise_errors=True)
    email.connection = None
    with override_settings(**smtp_settings(server, SMTP_BACKEND)):
        email.send()

    queued, direct = server.accepted
    boundary = re.compile(rb"={15}\d+==")
    assert boundary.sub(b"", queued.content) == boundary.sub(b"", direct.content)
    assert (queued.mail_from, queued.rcpt_tos) == (direct.mail_from, direct.rcpt_tos)
    assert EVE in queued.rcpt_tos
    assert EVE.encode() not in queued.content


def test_lazy_text_has_the_language_of_the_caller(server):
    with translation.override("de"):
        EmailMessage(translation.gettext_lazy("Password"), to=[ANN]).send()

    drain()

    assert parsed(server.accepted[0])["Subject"] == "Passwort"


@pytest.mark.parametrize(
    "bad", [{"subject": "a\nBcc: x"}, {"headers": {"X-A": "a\nb"}}, {"bcc": [f"{BOB}\r\nDATA"]}]
)
def test_bad_header_raises_in_the_caller(bad):
    with pytest.raises(ValueError, match="line"):
        EmailMessage(to=[ANN], **bad).send()

    assert not Message.objects.exists()


def test_mass_mail_queues_all_mails_or_none(server):
    mails = [("Hi", "", None, recipients) for recipients in ([ANN], [], [BOB])]
    with pytest.raises(ValueError, match="line"):
        send_mass_mail([*mails, ("a\nb", "", None, [EVE])])

    assert send_mass_mail(mails) == 2
    drain()

    assert server.recipients == [[ANN], [BOB]]


def test_unsupported_attribute_is_refused_by_name():
    email = new()
    email.metadata = {"user": object()}

    with pytest.raises(TypeError, match="'metadata': a value of type object"):
        email.send()


def test_mail_above_the_limit_is_refused():
    with pytest.raises(ValueError, match="at most 50,000,000"):
        EmailMessage(to=[ANN], attachments=[("big.bin", bytes(38_000_000))]).send()


def test_attribute_that_expands_is_refused(queued):
    email = EmailMessage(to=["ann@example.com"])
    email.context = doubled(lambda part: [part] * 100)

    with pytest.raises(ValueError, match="'context' would take at least"):
        email.send()
