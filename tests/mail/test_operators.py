"""Stored mail in the admin and in the commands."""

import json
import re
import tracemalloc
from io import StringIO
from random import Random

import pytest
from django.contrib.auth.models import Permission, User
from django.core.mail import EmailMessage
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.admin import MessageAdmin
from django_mqlite.message.mail import MAIL, MAIL_QUEUE, read_envelope
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.inspection import find
from django_mqlite.testing import drain
from tests.integration.admin.pages import listed

from .conftest import ANN, BOB, EVE, SECRET, parsed, send

pytestmark = pytest.mark.usefixtures("queued")

MESSAGES = "/admin/django_mqlite/message/"
DEAD_LETTERS = "/admin/django_mqlite/deadletter/"
REPLY = "250 queued as 7Q4F"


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


def waiting(*to, **options):
    EmailMessage(f"For {EVE}", f"Write to {EVE}", EVE, to, reply_to=[EVE], **options).send()
    return Message.objects.latest("pk")


@pytest.fixture
def sent():
    """A mail to Ann that is retained without its content, in another queue."""
    mail = waiting("Änn <Ann@Example.com>")
    envelope = read_envelope(bytes(mail.body))
    envelope["sent"] = dict.fromkeys(envelope["recipients"], REPLY)
    assert Message.objects.discard(mail.pk)
    DeadLetter.objects.purge([mail.pk])
    Queue.objects.create_queue("mqlite-mail-bulk", retain_completed="1d")
    options = {"content_type": MAIL, "subject": mail.subject, "correlation_id": mail.correlation_id}
    Message.objects.enqueue("mqlite-mail-bulk", json.dumps(envelope).encode(), **options)
    Message.objects.claim("mqlite-mail-bulk")[0].complete()
    return Message.objects.get(state="completed")


@pytest.fixture
def clerk(client):
    """A user who may view the lists, but no body."""
    user = User.objects.create_user("clerk", is_staff=True)
    names = ("view_message", "view_deadletter")
    user.user_permissions.set(Permission.objects.filter(codename__in=names))
    client.force_login(user)
    return client


def subjects(response):
    return re.findall(r'<th class="field-call">.*?<b>(.*?)</b>', response.text)


def hide_ann(text, message, part):
    return text.replace(ANN, "a…@example.com")


def hide_all(text, message, part):
    return "hidden"


@pytest.mark.parametrize("keys", [[], ["password"]])
@pytest.mark.parametrize("page", ["change", "body"])
def test_admin_shows_only_the_envelope(admin_client, settings, letter, page, keys):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": keys}

    text = admin_client.get(f"{MESSAGES}{letter.pk}/{page}/").text

    assert ANN in text
    assert SECRET not in text


def test_mail_cannot_be_edited(admin_client, letter):
    assert admin_client.get(f"{MESSAGES}{letter.pk}/edit/").status_code == 403


def test_mail_cannot_be_replaced_with_other_data(letter):
    with pytest.raises(TypeError, match="does not fit"):
        DeadLetter.objects.redrive_with(letter.pk, {"to": ANN})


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


def test_lists_show_the_recipients(admin_client, letter, sent):
    waiting(f"Doe, Bob <{BOB}>", cc=[ANN], bcc=[f"user{n}@example.com" for n in range(999)])
    shown = [f"{BOB} +1000", "Ann@Example.com", ANN]

    assert subjects(admin_client.get(MESSAGES)) == shown
    assert subjects(admin_client.get(DEAD_LETTERS)) == [ANN]
    assert re.findall(r"\S+@\S+(?: \+\d+)?", mqlite("list")) == shown
    assert shown[0] in mqlite("peek", MAIL_QUEUE)
    assert ANN in mqlite("peek", MAIL_QUEUE, "--dead")


def test_tail_shows_the_recipients(monkeypatch):
    def send_and_poll(show, every):
        send(ANN, BOB)
        show()

    monkeypatch.setattr("django_mqlite.management.cli.tail.repeat", send_and_poll)

    assert f"{ANN} +1" in mqlite("tail")


def test_list_escapes_a_recipient(admin_client):
    Message.objects.enqueue(MAIL_QUEUE, envelope_to("a&b\x1b\ud800"), content_type=MAIL)

    assert subjects(admin_client.get(MESSAGES))[0].startswith("a&amp;b")
    assert "\x1b" not in mqlite("list")


def envelope_to(*recipients):
    return json.dumps({"recipients": recipients, "from": EVE, "message_id": ""}).encode()


@pytest.mark.parametrize("body", [b"", b"\xff\n", b"[]", b'{"recipients": 1}', envelope_to()])
def test_unreadable_mail_is_listed_by_its_subject(admin_client, body):
    Message.objects.enqueue(MAIL_QUEUE, body, content_type=MAIL, subject="mail")

    assert subjects(admin_client.get(MESSAGES)) == ["mail"]
    assert mqlite("list").split()[-1] == "mail"
    assert listed(admin_client.get(MESSAGES, {"q": ANN})) == []


@pytest.mark.parametrize("options", [{}, {"ADMIN_BODY": f"{__name__}.hide_ann"}])
def test_lists_need_no_query_per_mail(admin_client, settings, options):
    settings.MQLITE = options
    counts = []
    for _ in range(3):
        send()
        with CaptureQueriesContext(connection) as queries:
            admin_client.get(MESSAGES, {"q": ANN})
            mqlite("list")
            mqlite("list", "--json")
        counts.append(len(queries))

    assert counts[1] == counts[2]


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
def test_recipients_require_view_body(clerk, letter, url):
    search = clerk.get(url, {"q": ANN})

    assert subjects(clerk.get(url)) == ["mail"]
    assert listed(search) == []
    assert "only by recipients that you may see" in search.text
    assert listed(clerk.get(url, {"q": letter.correlation_id})) == [letter.pk]


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ({"ADMIN_MASKED_KEYS": ["password"]}, ANN),
        ({"ADMIN_MASKED_KEYS": ["recipient"]}, "mail"),
        ({"ADMIN_BODY": f"{__name__}.hide_ann"}, "a…@example.com"),
        ({"ADMIN_BODY": f"{__name__}.hide_all"}, "mail"),
    ],
)
def test_masks_apply_to_lists_and_searches(admin_client, settings, letter, options, shown):
    settings.MQLITE = options

    assert subjects(admin_client.get(MESSAGES)) == [shown]
    assert listed(admin_client.get(MESSAGES, {"q": ANN})) == [letter.pk] * (shown == ANN)


def test_mask_of_the_recipients_covers_the_replies(admin_client, settings, sent):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": ["recipients"]}

    assert "Ann@" not in admin_client.get(f"{MESSAGES}{sent.pk}/change/").text


def test_search_finds_waiting_dead_and_sent_mail(admin_client, letter, sent):
    hidden = waiting(BOB, bcc=[ANN]).pk
    waiting(f"jo{ANN}", f'"{ANN}" <{BOB}>')
    order = Message.objects.enqueue(MAIL_QUEUE, {"recipients": [ANN]}).pk
    mails = [hidden, sent.pk, letter.pk]

    def search(url=MESSAGES, **filters):
        return listed(admin_client.get(url, {"q": " aNN@example.COM ", **filters}))

    assert search() == mails
    assert search(state="completed") == search(queue=sent.queue) == [sent.pk]
    assert search(DEAD_LETTERS) == search(DEAD_LETTERS, since="1h") == [letter.pk]
    assert search(DEAD_LETTERS, reason="Other") == search(state="waiting") == []
    assert search(contains="Spam") == [letter.pk]
    answer = json.loads(mqlite("list", "--search", ANN, "--json"))
    assert [message["id"] for message in answer["messages"]] == mails
    assert Message.objects.find(containing=ANN).ids == (order, hidden + 1, *mails)
    assert Message.objects.find(containing="änn <").ids == (sent.pk,)
    assert Message.objects.find(text=ANN).ids == ()


def test_search_offers_addresses_only_with_view_body(admin_client, clerk):
    hint = ", email address"

    assert hint in admin_client.get(MESSAGES).text
    assert hint not in clerk.get(MESSAGES).text


def test_view_body_is_checked_for_each_mail(admin_client, monkeypatch, letter, sent):
    def is_permitted(self, request, obj=None):
        return obj is None or obj.queue == MAIL_QUEUE

    monkeypatch.setattr(MessageAdmin, "has_view_body_permission", is_permitted)

    assert subjects(admin_client.get(MESSAGES)) == ["mail", ANN]
    assert listed(admin_client.get(MESSAGES, {"q": ANN})) == [letter.pk]


def test_search_skips_the_sender_the_subject_and_the_content(admin_client, sent):
    waiting(ANN)

    assert listed(admin_client.get(MESSAGES, {"q": EVE})) == []
    assert Message.objects.find(containing=EVE).ids == ()


@pytest.mark.parametrize("limit", [1, 2, 3, 50])
def test_mail_follows_the_other_matches_on_every_page(limit):
    mails = [waiting(to).pk for to in (ANN, BOB, ANN, ANN)]
    by_id = Message.objects.enqueue(MAIL_QUEUE, 1, correlation_id=ANN).pk
    by_subject = Message.objects.enqueue(MAIL_QUEUE, 1, subject=ANN).pk
    ids, after = [], None

    while after or not ids:
        page = Message.objects.find(text=ANN, match_recipients=True, limit=limit, after=after)
        assert len(page.ids) <= limit
        ids, after = [*ids, *page.ids], page.next

    assert ids == [by_id, by_subject, mails[3], mails[2], mails[0]]


def test_search_reports_where_it_stopped(admin_client, monkeypatch):
    monkeypatch.setattr(find, "MAX_SEARCHED", 100)
    first = waiting(ANN)
    Message.objects.enqueue_many(MAIL_QUEUE, range(100))  # only mail counts
    assert listed(admin_client.get(MESSAGES, {"q": ANN})) == [first.pk]
    for _ in range(100):
        send(BOB)

    page = admin_client.get(MESSAGES, {"q": ANN})

    assert "The search stopped after 100 rows." in page.text
    assert "Nothing has been found so far" in page.text
    assert listed(admin_client.get(MESSAGES + page.context["cl"].next_page_url)) == [first.pk]
    assert "among the 100 that were searched" in mqlite("list", "--search", ANN)


def test_search_limits_the_bytes_of_large_mail(monkeypatch):
    size = max(len(waiting(BOB).body) for _ in range(12))
    monkeypatch.setattr(find, "MAX_SEARCHED_BYTES", 2 * size)

    assert Message.objects.find(text=ANN, match_recipients=True).searched == 3


def test_action_on_all_matches_of_an_address_is_refused(admin_client, letter):
    url = f"{DEAD_LETTERS}?q={ANN}"
    action = {"action": "purge", "_selected_action": letter.pk, "index": 0}

    refusal = admin_client.post(url, action | {"select_across": 1}, follow=True)

    assert "Nothing was changed. After a search for an address" in refusal.text
    assert 'form="mqlite-all"' not in refusal.text


def test_selected_match_of_an_address_can_be_redriven(admin_client, letter):
    action = {"action": "redrive", "_selected_action": letter.pk, "index": 0}

    question = admin_client.post(f"{DEAD_LETTERS}?q={ANN}", action)

    assert "Retry 1 failed task?" in question.text


def test_sent_mail_shows_the_reply_and_no_content(admin_client, sent):
    pages = [admin_client.get(f"{MESSAGES}{sent.pk}/{page}/").text for page in ("change", "body")]

    for text in (*pages, mqlite("show", sent.pk)):
        assert REPLY in text
        assert "********" not in text


def test_sent_mail_can_only_be_pruned(admin_client, sent):
    page = admin_client.get(f"{MESSAGES}{sent.pk}/change/")

    assert [action.name for action, _ in page.context["actions"]] == ["prune"]
    assert admin_client.get(f"{MESSAGES}{sent.pk}/edit/").status_code in (302, 403)
    assert DeadLetter.objects.redrive([sent.pk]) == 0
    assert mqlite("export", sent.queue) == ""
    assert "was completed" in mqlite("why", sent.pk)
    assert Message.objects.filter(pk__in=[sent.pk], state="completed").delete()[0] == 1


def test_search_tells_who_got_a_partly_refused_mail(server, admin_client):
    Queue.objects.configure(MAIL_QUEUE, retain_completed="1d")
    server.replies[BOB] = ["550 Unknown"] * 2
    send(f"Ann <{ANN}>", BOB)
    drain()

    pages = [admin_client.get(MESSAGES, {"q": address}) for address in (ANN.upper(), BOB)]

    (record,), (letter,) = (page.context["cl"].result_list for page in pages)
    assert (record.state, letter.state) == ("completed", "dead_lettered")
    assert "queued as Q1" in admin_client.get(f"{MESSAGES}{record.pk}/change/").text
