"""Stored mail in the admin and in the commands."""

import tracemalloc
from io import StringIO
from random import Random

import pytest
from django.core.mail import EmailMessage
from django.core.management import call_command

from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain

from .conftest import ANN, SECRET, parsed, send

pytestmark = pytest.mark.usefixtures("queued")

MESSAGES = "/admin/django_mqlite/message/"


def mqlite(*arguments):
    call_command("mqlite", *map(str, arguments), stdout=(output := StringIO()), stderr=StringIO())
    return output.getvalue()


@pytest.fixture
def letter(server):
    server.replies["DATA"] = ["550 Spam"]
    send()
    drain()
    assert SECRET.encode() in bytes(Message.objects.get().body)
    return Message.objects.get()


@pytest.mark.parametrize("keys", [[], ["password"]])
@pytest.mark.parametrize("page", ["change", "body"])
def test_admin_shows_only_the_envelope(admin_client, settings, letter, page, keys):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": keys}

    text = admin_client.get(f"{MESSAGES}{letter.pk}/{page}/").text

    assert ANN in text
    assert SECRET not in text


def test_mail_cannot_be_edited(admin_client, letter):
    assert admin_client.get(f"{MESSAGES}{letter.pk}/edit/").status_code == 403


def test_search_reads_the_errors_but_not_the_content(letter):
    assert Message.objects.find(queue=MAIL_QUEUE, containing="Spam").ids == (letter.pk,)
    assert Message.objects.find(queue=MAIL_QUEUE, containing=SECRET).ids == ()


def test_commands_show_only_the_envelope(letter):
    send()

    for text in (mqlite("show", letter.pk), mqlite("peek", MAIL_QUEUE)):
        assert ANN in text
        assert SECRET not in text


@pytest.mark.not_on_libsql("the mail exceeds the limit of a row")
def test_list_does_not_load_a_large_mail(server, admin_client, settings, letter):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": ["password"]}
    admin_client.get(url := f"{MESSAGES}?state=dead_lettered")
    server.replies[ANN] = ["550 No"]
    EmailMessage(to=[ANN], attachments=[("big.bin", bytes(5_000_000))]).send()
    drain()

    tracemalloc.start()
    page = admin_client.get(url)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert "SMTPRecipientsRefused" in page.text
    assert peak < 5_000_000


@pytest.mark.parametrize("megabytes", [2, pytest.param(35, marks=pytest.mark.exhaustive)])
def test_large_mail_survives_export_import_and_redrive(server, tmp_path, megabytes):
    content = Random(0).randbytes(megabytes * 1_000_000)
    server.replies[ANN] = ["550 No"]
    EmailMessage(body="Hi", to=[ANN], attachments=[("big.bin", content)]).send()
    drain()

    (file := tmp_path / "letters.jsonl").write_text(mqlite("export", MAIL_QUEUE))
    assert DeadLetter.objects.purge([DeadLetter.objects.get().pk]) == 1
    mqlite("import", file)
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()

    (attachment,) = parsed(server.accepted[0]).iter_attachments()
    assert attachment.get_content() == content
