"""A mail's label selects its mailing, in query sets, commands and the admin."""

import json
import re
from contextvars import ContextVar

import pytest
from asgiref.sync import sync_to_async
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.core import checks, mail
from django.core.mail import EmailMessage
from django.db import transaction
from django.views.decorators.debug import sensitive_variables

from django_mqlite import enqueue, handler, task
from django_mqlite.conf import TENANT_MIDDLEWARE
from django_mqlite.mail.sending import send_stored_mail
from django_mqlite.message.mail import MAIL, MAIL_QUEUE, label_of, read_envelope
from django_mqlite.middleware import TenantMiddleware
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, workflow
from tests.celery.conftest import app, app_settings  # noqa: F401 - fixtures
from tests.celery.test_tenants import tenant
from tests.integration.admin.pages import (
    ACROSS,
    DEAD_LETTERS,
    MESSAGES,
    hidden_in,
    listed,
    page_of,
    words_of,
)
from tests.support.middleware import middleware

from .conftest import ANN, BOB, EVE, send, uses_deprecated_api
from .test_operators import mqlite

NEWS = "news-7"


@pytest.fixture(autouse=True)
def _project(queued, settings, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers._handlers", {})
    kept = {"retain_completed": "1d"}
    settings.MQLITE = {"QUEUES": {"default": {}, "jobs": {}, "lists": {}, MAIL_QUEUE: kept}}
    Queue.objects.sync()


@pytest.fixture
def with_tenants(settings, monkeypatch):
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [TENANT_MIDDLEWARE]}
    monkeypatch.setattr(
        TenantMiddleware,
        "around_delivery",
        lambda _, message: tenant((message.properties or {}).get("schema", "public")),
    )


def labelled(label, *to):
    email = EmailMessage("News", "Hello", "shop@example.com", to or [ANN])
    email.mqlite_label = label
    email.send()
    return mails().last()


def mails():
    return Message.objects.filter(content_type=MAIL).order_by("pk")


def labels():
    return list(map(label_of, mails()))


def ids(messages):
    return sorted(message.pk for message in messages)


# Setting a label


def test_label_is_not_sent_or_stored_with_the_content(server):
    stored = labelled(NEWS)

    drain()

    assert NEWS.encode() not in bytes(stored.body) + server.accepted[0].content
    assert f"<{stored.correlation_id}>" == read_envelope(bytes(stored.body))["message_id"]
    assert Message.objects.with_label(NEWS).get().state == "completed"


def test_label_of_the_mail_overrides_that_of_the_mailer(login, server):
    login(mqlite_label="shop")

    send()
    labelled(NEWS)
    labelled("")
    drain()

    assert (labels(), len(server.accepted)) == (["shop", NEWS, ""], 3)


@uses_deprecated_api
def test_connection_with_a_label_uses_the_queue(server):
    send(connection=mail.get_connection(mqlite_label=NEWS))

    assert (labels(), server.accepted) == ([NEWS], [])


@pytest.mark.parametrize("label", [7, "a\0b", "x" * 1025], ids=["number", "NUL", "long"])
def test_invalid_label_is_refused(login, label):
    with pytest.raises((TypeError, ValueError), match="mqlite_label"):
        labelled(label)
    login(mqlite_label=label)

    assert labels() == []
    assert any("mqlite_label" in problem.msg for problem in checks.run_checks(tags=["mqlite"]))


# Inheriting


@task
def plain():
    send()


@task
async def coroutine():
    await sync_to_async(send)()


@task(atomic=True)
def atomic():
    send()


@task(atomic=True)
def after_commit():
    transaction.on_commit(send)


@workflow
def with_step(flow):
    flow.step("send", send)


@workflow
def with_child(flow):
    flow.gather("send", [Call(plain)])


@task
def with_own_labels():
    labelled("invoice")
    labelled("")


@task
def delegating():
    plain.enqueue()


@pytest.mark.parametrize("is_eager", [False, True], ids=["worker", "eager"])
@pytest.mark.parametrize(
    "sender", [plain, coroutine, atomic, with_step, with_child], ids=lambda sender: sender.name
)
def test_mail_inherits_the_correlation_id(settings, sender, is_eager):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": is_eager}}}

    sender.using(correlation_id=NEWS).enqueue()
    if not is_eager:
        drain(raise_errors=True)
    send()

    assert labels() == [NEWS, ""]


@pytest.mark.django_db(transaction=True)
def test_mail_after_the_commit_of_an_atomic_task_inherits():
    after_commit.using(correlation_id=NEWS).enqueue()

    drain(raise_errors=True)

    assert labels() == [NEWS]


def test_mail_of_a_handler_inherits():
    handler("jobs")(lambda message: send())
    enqueue("jobs", {}, correlation_id=f" {NEWS} ")

    drain(raise_errors=True)

    assert labels() == [NEWS]


def test_own_label_overrides_the_inherited_one():
    with_own_labels.using(correlation_id=NEWS).enqueue()

    drain(raise_errors=True)

    assert labels() == ["invoice", ""]


def test_eager_task_does_not_inherit_from_its_caller(settings):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": True}}}

    delegating.using(correlation_id=NEWS).enqueue()

    assert labels() == [""]


@pytest.mark.parametrize("schema", ["public", "acme"])
def test_mail_of_a_celery_task_has_the_task_id(with_tenants, app, schema):  # noqa: F811
    sender = app.task(name="sender", shared=False)(send)

    with tenant(schema):
        sender.apply_async(task_id=NEWS)
    drain(raise_errors=True)

    assert labels() == [NEWS]


@pytest.mark.parametrize(
    ("correlation_ids", "label"), [([NEWS, NEWS], NEWS), ([NEWS, "other"], ""), ([NEWS, None], "")]
)
def test_list_passes_on_only_an_id_that_all_calls_share(correlation_ids, label):
    handler("lists", size=2)(lambda messages: send() and None)
    for id in correlation_ids:
        enqueue("lists", {}, correlation_id=id)

    drain(raise_errors=True)

    assert labels() == [label]


def test_mail_does_not_inherit_the_message_id_of_another(monkeypatch):
    def send_with_a_report(message):
        if message.pk == first.pk:
            send(BOB)
        return send_stored_mail(message)

    monkeypatch.setattr("django_mqlite.mail.sending.send_stored_mail", send_with_a_report)
    first = labelled(NEWS)

    drain(raise_errors=True)

    assert labels() == [NEWS, ""]


# Keeping a label


@pytest.mark.sample
def test_label_survives_retries_and_a_split_by_recipient(server):
    server.replies |= {
        "DATA": ["451 Later"],
        BOB: ["250 OK", "451 Later"],
        EVE: ["550 5.1.1 No"] * 9,
    }
    labelled(NEWS, ANN, BOB, EVE)
    Message.objects.with_label(NEWS).postpone("1h")
    Message.objects.with_label(NEWS).reschedule(run_after=0)

    drain()
    server.replies.clear()
    assert DeadLetter.objects.with_label(NEWS).retry() == 1
    drain()

    assert server.recipients == [[ANN], [BOB], [EVE]]
    assert labels() == [NEWS] * 3


def test_label_survives_an_export_and_an_import(tmp_path):
    labelled(NEWS)
    send()
    Message.objects.all().discard()
    (path := tmp_path / "mail.jsonl").write_text(mqlite("export", "--label", NEWS))
    Message.objects.all().delete()

    mqlite("import", path)

    assert labels() == [NEWS]


def test_erasure_finds_a_label():
    labelled(f"welcome {EVE}")

    assert Message.objects.erase(EVE) == 1


# Selecting


@pytest.mark.sample
def test_label_matches_only_the_same_text():
    texts = [
        "7",
        "07",
        "null",
        "true",
        NEWS,
        "News-7",
        "news-70",
        "news_7",
        "%",
        'a"\\',
        "Grüße 👩‍🍳",
    ]
    stored = {text: labelled(text).pk for text in texts}
    send()
    enqueue("jobs", {}, subject="mail", correlation_id=NEWS, properties={"mqlite.label": NEWS})

    assert {text: Message.objects.with_label(text).get().pk for text in texts} == stored


@pytest.mark.parametrize("label", ["", None])
def test_missing_label_is_no_selection(label):
    with pytest.raises((TypeError, ValueError), match="label"):
        Message.objects.with_label(label)


def test_commands_change_only_the_mailing():
    news, invoice = labelled(NEWS), labelled("invoice")
    states = mails().values_list("state", flat=True)

    shown = json.loads(mqlite("list", "--label", NEWS, "--json"))["messages"]
    assert [message["id"] for message in shown] == [news.pk]
    mqlite("discard", "--label", NEWS, "--yes")
    assert list(states.all()) == ["dead_lettered", "active"]
    Message.objects.discard(invoice.pk)
    mqlite("purge", "--label", NEWS, "--yes")
    assert labels() == ["invoice"]


def test_label_belongs_to_the_tenant_of_django_tenants(with_tenants, admin_client):
    stored = {}
    for schema in ("acme", "globex"):
        with tenant(schema):
            stored[schema] = labelled(NEWS)

    with tenant("acme"):
        assert ids(Message.objects.with_label(NEWS)) == [stored["acme"].pk]
    assert ids(Message.objects.with_label(NEWS)) == ids(stored.values())
    assert f"?label={NEWS}&amp;tenant=acme" in admin_client.get(page_of(stored["acme"])).text


@pytest.mark.sample
def test_label_belongs_to_the_tenant_of_a_middleware(settings, admin_client):
    shop = ContextVar("shop", default=None)
    path = middleware(
        on_enqueue=lambda _: shop.get() and {"shop": shop.get()}, separates_unique_keys=True
    )
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [path]}
    with shop.set("globex"):
        other = labelled(NEWS)

    with shop.set("acme"):
        own = labelled(NEWS)
        assert listed(admin_client.get(MESSAGES, {"label": NEWS})) == [own.pk, other.pk]
        assert Message.objects.with_label(NEWS).discard() == 1

    assert ids(DeadLetter.objects.with_label(NEWS)) == [own.pk]


# The admin


@pytest.mark.sample
def test_admin_discards_exactly_the_mailing(admin_client):
    first, invoice, second = labelled(NEWS), labelled("invoice"), labelled(NEWS)
    send()
    url = f"{MESSAGES}?label={NEWS}"
    assert f'href="{url}"' in admin_client.get(page_of(first)).text
    assert listed(admin_client.get(url)) == [second.pk, first.pk]

    question = admin_client.post(url, {"action": "discard", "index": 0, **ACROSS})
    admin_client.post(url, hidden_in(question.text))

    assert ids(DeadLetter.objects.all()) == [first.pk, second.pk]
    Message.objects.discard(invoice.pk)
    assert listed(admin_client.get(DEAD_LETTERS, {"label": "invoice"})) == [invoice.pk]


def test_admin_log_omits_the_label(admin_client):
    labelled(NEWS)
    url = f"{MESSAGES}?label={NEWS}"

    question = admin_client.post(url, {"action": "discard", "index": 0, **ACROSS})
    admin_client.post(url, hidden_in(question.text))

    assert LogEntry.objects.get().object_repr.endswith("with mail label=…")


def test_page_of_a_mail_without_a_label_has_no_such_row(admin_client):
    send()

    assert "mail label" not in words_of(admin_client.get(page_of(mails().get()))).lower()


def test_label_requires_view_body(client):
    clerk = User.objects.create_user("clerk", is_staff=True)
    clerk.user_permissions.set(Permission.objects.filter(codename="view_message"))
    client.force_login(clerk)
    stored = labelled(NEWS)

    assert NEWS not in words_of(client.get(page_of(stored)))
    assert 'name="label"' not in client.get(MESSAGES).text
    assert str(stored.pk) not in re.findall(
        r"/(\d+)/change/", client.get(MESSAGES, {"label": NEWS}).text
    )


@task(correlation_id="reset-{token}")
@sensitive_variables("token")
def reset_password(token):
    send()


def test_label_from_a_masked_argument_is_hidden(admin_client):
    reset_password.enqueue("s3cr3t")
    drain(raise_errors=True)
    stored = Message.objects.with_label("reset-s3cr3t").get()

    page = admin_client.get(page_of(stored))

    assert "Mail label hidden" in words_of(page)
    assert "s3cr3t" not in page.text
    assert listed(admin_client.get(MESSAGES, {"contains": "reset-s3"})) == []
