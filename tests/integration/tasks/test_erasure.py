"""Search for a text, and erase it from every table."""

import json
import re
from dataclasses import replace
from email.message import MIMEPart
from unittest.mock import Mock

import pytest
from django.core.mail import EmailMessage, EmailMultiAlternatives
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import task
from django_mqlite.mail import EmailBackend
from django_mqlite.message.mail import MAIL, MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations import erasure
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import DELETE
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, StepFailed, batch, send, workflow
from tests.support.erasure import TEXTS, tables_with
from tests.support.operations import enqueue_and_claim

from . import calls

pytestmark = [pytest.mark.usefixtures("unique_queue"), pytest.mark.sample]

ANN = TEXTS[0]


@task
def look_up(index):
    return {"address": TEXTS[index]}


@task(max_attempts=1)
def bounce(index):
    raise ValueError(f"unknown: {TEXTS[index]}")


@task(takes_context=True)
def report(context, index):
    context.set_progress(1, f"writing to {TEXTS[index]}")


@task(takes_context=True)
def count(context):
    return [context.batch.succeeded, context.batch.failed]


@task(unique="{to}", limit_key="{to}", correlation_id="{to}", debounce=60)
def remind(to):
    pass


@workflow
def with_step(flow, index):
    flow.step("read", lambda: TEXTS[index])


@workflow
def with_child(flow, index, waits):
    flow.gather("read", [Call(look_up, index)])
    if waits:
        flow.wait("go")


@workflow
def waiting(flow):
    flow.wait("go")


def ids(messages):
    return list(messages.order_by("pk").values_list("message_id", flat=True))


@pytest.mark.parametrize("index", range(len(TEXTS)))
def test_no_table_has_the_text_after_its_erasure(index, make_queue, settings):
    settings.MQLITE = {"MAIL_BACKEND": "django.core.mail.backends.locmem.EmailBackend"}
    text = TEXTS[index]
    make_queue("jobs", dedup_window=600)
    make_queue(MAIL_QUEUE)
    calls.note.enqueue([{"to": text}])
    for function in (look_up, bounce, report, with_step):
        function.enqueue(index)
    remind.enqueue(text)
    for option in ("group_id", "correlation_id", "message_id"):
        calls.bare.using(**{option: f"for {text}"}).enqueue()
    members = [Call(look_up, index), Call(bounce, index), Call(calls.bare)]
    kept = [batch(members, then=Call(count)).id, with_child.enqueue(index, False).id]
    with_child.enqueue(index, True)
    send(waiting.enqueue().id, "other", text)
    drain("default")
    enqueue_and_claim("jobs", 1).reject("Refused", text)
    enqueue_and_claim("jobs", 2, message_id=text).complete()
    enqueue_and_claim("jobs", 3).abandon(error=text, delay=60)
    Message.objects.enqueue_many("jobs", [{"to": text}, "other"])
    Message.objects.claim_and_delete("jobs", limit=2, attempt_id="first")
    for option in ("subject", "reply_to", "unique_key"):
        Message.objects.enqueue("jobs", option, **{option: text})
    Message.objects.enqueue("jobs", 4, properties={"user": text})
    to = text if "@" in text else f"{text} <bob@example.com>"
    EmailBackend().send_messages([EmailMessage("Hello", "Text", "shop@example.com", [to])])
    assert tables_with(text) >= {"mqlite_dedup", "mqlite_messages", "mqlite_steps"}

    Message.objects.erase(text.swapcase())

    assert tables_with(text) == set()
    assert set(kept) <= set(ids(Message.objects.all()))
    repeated = Message.objects.claim_and_delete("jobs", limit=2, attempt_id="first")
    assert [message.data for message in repeated] == ["other"]


def test_batch_keeps_its_counts_and_its_work_after_an_erasure():
    later = Call(calls.bare.using(run_after=60))
    result = batch([Call(look_up, 0), Call(bounce, 0), later], then=Call(count))
    drain("default")

    assert Message.objects.erase(ANN) == 2
    Message.objects.run_now(calls.bare.calls.get().pk)
    drain("default")

    result = count.get_result(result.id)
    succeeded, failed, other = result.batch.outcomes()
    assert result.return_value == [2, 1]
    assert (failed.error, other.value) == ("Deleted", "bare")
    with pytest.raises(StepFailed, match="Deleted in #"):
        succeeded.value["address"]


def test_ordinary_deletion_removes_outcomes_only_from_completed_runs():
    completed, unfinished = with_child.enqueue(0, False), with_child.enqueue(1, True)
    batch([Call(look_up, 2), Call(calls.bare.using(run_after=60))])
    drain("default")

    look_up.calls.delete()

    assert [tables_with(text) for text in TEXTS] == [set(), {"mqlite_steps"}, {"mqlite_steps"}]
    assert ids(with_child.calls) == [completed.id, unfinished.id]


def test_deleting_some_matches_leaves_the_keys_of_others(make_queue):
    make_queue("jobs", dedup_window=600)
    enqueue_and_claim("jobs", 1, message_id=ANN).complete()

    Message.objects.filter(queue="default").erase(ANN)
    DeadLetter.objects.erase(ANN)

    assert Message.objects.enqueue("jobs", 1, message_id=ANN).duplicate


def test_search_ignores_bookkeeping():
    result = bounce.using(timeout=1799).enqueue(0)
    unique = calls.bare.using(unique=True, run_after=60).enqueue()
    report.enqueue(0)
    drain("default")
    (error,) = Message.objects.get(message_id=result.id).errors
    digest = Message.objects.get(message_id=unique.id).unique_key[-20:]

    for text in (
        str(error["failed_at"]),
        error["worker"],
        "failed_at",
        "1799000",
        digest,
        result.id,
    ):
        assert ids(Message.objects.containing(text)) == [], text
        assert Message.objects.erase(text) == 0, text
    assert ids(Message.objects.containing("ValueError")) == [result.id]


def test_odd_texts_and_rows_do_not_fail_the_search():
    odd = calls.note.enqueue("100%_\0[^]*")
    Message.objects.enqueue("default", b"\xff\0", properties={"a": "\0 100%"})
    Message.objects.enqueue("default", b"{damaged", content_type=MAIL)

    for text in ("%_\0", "[^]*"):
        assert ids(Message.objects.containing(text)) == [odd.id]
    assert Message.objects.containing("100%").count() == 2
    assert Message.objects.containing("damaged").count() == 0
    assert [Message.objects.erase(text) for text in ("100%_\0", "100%", "damaged")] == [1, 1, 1]


@pytest.mark.parametrize("method", ["containing", "erase"])
@pytest.mark.parametrize(("text", "error"), [("", ValueError), (None, TypeError), (42, TypeError)])
def test_search_needs_a_text(method, text, error):
    with pytest.raises(error, match="text must"):
        getattr(Message.objects, method)(text)


@pytest.mark.parametrize(
    "search",
    [
        lambda text: Message.objects.containing(text).count(),
        Message.objects.erase,
        lambda text: len(Message.objects.find(containing=text).ids),
    ],
    ids=["containing", "erase", "find"],
)
def test_search_refuses_a_text_of_more_than_1000_characters(search):
    calls.note.enqueue("ü" * 1_000)

    with pytest.raises(ValueError, match="1,001 characters: search for at most 1,000"):
        search("ü" * 1_001)

    assert search("ü" * 1_000) == 1


@pytest.mark.parametrize("text", [" ", "@", '", "'])
def test_erasure_refuses_a_text_without_a_word(text):
    with pytest.raises(ValueError, match="must contain a letter or a digit"):
        Message.objects.erase(text)


@pytest.mark.rule("30.9")
@pytest.mark.parametrize(
    ("text", "erased", "kept"),
    [
        (
            ANN,
            [
                *("Ann@Example.COM", f"Ann <{ANN}>", f"Write to {ANN}.", f"Hello,\n{ANN}"),
                *(f"?to={ANN}&x=1", f"'{ANN}'", repr(f"Hello,\n{ANN}"), {ANN: 3}),
                "/leave?email=ann%40example.com",
                f"请联系{ANN}谢谢",
            ],
            [f"{prefix}{ANN}" for prefix in ("jo", "jo.", "jo-", "jo+", "jo_", "o'", "ü")]
            + [f"{ANN}{suffix}" for suffix in ("munity", ".au", "-shop.org")],
        ),
        ("Jörg Müller", ["JÖRG MÜLLER", "Jo\u0308rg Mu\u0308ller's"], ["Jörg Müllers", "Müller"]),
        ("Οδυσσεύς", ["ΟΔΥΣΣΕΎΣ", json.dumps("οδυσσεύς")], ["Οδυσσεύςα"]),
        ("4711", [4711, "order-4711", [{"id": 4711}]], [47110, "14711"]),
        ("nancy", ["SHOP\\nancy"], ["Hi\nancy"]),
        ("张伟", ["张伟", "你好，张伟。"], ["张伟明"]),  # noqa: RUF001
        ("+49 30 1234", ["tel:+49 30 1234"], ["+49 30 12345"]),
    ],
    ids=["address", "name", "greek", "number", "backslash", "chinese", "phone"],
)
def test_erasure_matches_whole_words_in_any_case(text, erased, kept):
    for value in (*erased, *kept):
        calls.note.enqueue(value)

    assert Message.objects.erase(text) == len(erased)

    assert [result.args[0] for result in Message.objects.results()] == kept


def mime_part(charset):
    part = MIMEPart()
    part.set_content(f"Grüße an {ANN}", charset=charset, cte="base64", disposition="attachment")
    return part


class SignedEmail(EmailMessage):
    def message(self, **options):
        mime = super().message(**options)
        mime["X-For"] = f"Änn <{ANN}>"
        return mime


MAILS = {
    "reply_to": lambda: EmailMessage(reply_to=[f"Ann <{ANN}>"]),
    "sender": lambda: EmailMessage(from_email=ANN),
    "subject": lambda: EmailMessage(subject=f"From {ANN}"),
    "header": lambda: EmailMessage(headers={"X-User": ANN}),
    "long text": lambda: EmailMessage(body="word " * 30_000 + ANN),
    "html": lambda: EmailMultiAlternatives(alternatives=[(f"<b>{ANN}</b>", "text/html")]),
    "file": lambda: EmailMessage(attachments=[("a.bin", b"\xff " + ANN.encode(), "x/y")]),
    "part": lambda: EmailMessage(attachments=[mime_part("utf-16")]),
    "own rendering": SignedEmail,
}


@pytest.mark.rule("30.9")
@pytest.mark.parametrize("place", MAILS)
def test_erasure_reads_all_of_a_mail(place, make_queue, settings):
    settings.MQLITE = {"MAIL_BACKEND": "django.core.mail.backends.locmem.EmailBackend"}
    make_queue(MAIL_QUEUE)
    mail = MAILS[place]()
    mail.to = ["shop@example.com"]
    EmailBackend().send_messages([mail, EmailMessage("Hi", f"jo{ANN}", to=["bob@example.com"])])

    assert [Message.objects.erase(text) for text in ("list", "subject", "bytes", ANN)] == [
        0,
        0,
        0,
        1,
    ]

    assert b"bob@example.com" in bytes(Message.objects.get().body)


def test_erasure_keeps_the_outcomes_and_keys_of_a_longer_address(make_queue):
    make_queue("jobs", dedup_window=600)
    enqueue_and_claim("jobs", 1, message_id=ANN).complete()
    batch([Call(look_up, 0), Call(calls.bare.using(run_after=60))])
    with_child.enqueue(0, True)
    drain("default")
    before = tables_with(ANN), Message.objects.count()

    assert Message.objects.erase(ANN[1:]) == 0

    assert (tables_with(ANN), Message.objects.count()) == before


def test_call_that_gets_other_arguments_during_the_search_is_kept(monkeypatch):
    debounced = calls.note.using(unique="profile", debounce=60)
    debounced.enqueue(ANN)
    search = erasure.mentioning

    def search_and_replace(*args, **kwargs):
        matches = search(*args, **kwargs)
        monkeypatch.setattr(erasure, "mentioning", search)
        debounced.enqueue("bob@example.com")
        return matches

    monkeypatch.setattr(erasure, "mentioning", search_and_replace)

    assert Message.objects.erase(ANN) == 0
    assert Message.objects.get().state == "scheduled"


def test_erasure_ignores_the_code_in_a_traceback():
    bounce.enqueue(0)
    drain("default")
    (error,) = Message.objects.get().errors
    line = re.findall(r"line (\d+), in bounce", error["traceback"])[-1]

    assert [Message.objects.erase(text) for text in (line, "test_erasure", "TEXTS")] == [0, 0, 0]
    assert Message.objects.erase("most recent call last") == 1


def test_erasure_deletes_a_longer_key_only_with_its_call(make_queue):
    make_queue("jobs", dedup_window=600)
    keys = {ANN: f"welcome-{ANN}", f"mary-{ANN}": f"welcome-mary-{ANN}"}
    for to, key in keys.items():
        Message.objects.enqueue("jobs", to, message_id=key)
    Message.objects.filter(message_id=keys[f"mary-{ANN}"]).delete()

    assert Message.objects.erase(ANN) == 1

    repeats = [Message.objects.enqueue("jobs", to, message_id=key) for to, key in keys.items()]
    assert [message.duplicate for message in repeats] == [False, True]


def test_erasure_of_a_batch_leaves_the_calls_of_other_people():
    batch([Call(calls.note.using(run_after=60), "bob")], then=Call(calls.note, ANN))
    drain("default")

    assert Message.objects.erase(ANN) == 1

    drain("default")
    assert (Message.objects.get().state, tables_with(ANN)) == ("scheduled", set())


def test_erasure_stops_a_running_call():
    for _ in range(2):
        calls.note.enqueue(ANN)
    Message.objects.claim("default")

    count = Message.objects.erase(ANN)

    assert (count, count.skipped, tables_with(ANN)) == (2, {}, set())


def test_deletion_after_a_search_deletes_only_the_messages(make_queue):
    make_queue("jobs", dedup_window=600)
    Message.objects.enqueue("jobs", 1, message_id=ANN)

    assert Message.objects.containing(ANN).delete()[0] == 1

    assert tables_with(ANN) == {"mqlite_dedup"}


@pytest.mark.parametrize(
    "matches",
    [
        Message.objects.all,
        lambda: look_up.calls,
        lambda: look_up.calls.order_by("pk")[:1],
    ],
    ids=["all", "one task", "a slice"],
)
def test_outcome_in_an_unfinished_batch_is_erased_with_its_member(matches):
    batch([Call(look_up, 0), Call(look_up.using(run_after="9d"), 1)])
    drain("default")

    matches().erase(ANN)

    assert not tables_with(ANN)


def test_further_filter_erases_only_the_keys_of_its_messages(make_queue):
    make_queue("other", dedup_window=600)
    for queue in ("default", "other"):
        enqueue_and_claim(queue, message_id=ANN).reject("Broken")
    Message.objects.filter(queue="other").delete()

    Message.objects.filter(queue="default").erase(ANN)

    repeats = [Message.objects.enqueue(q, None, message_id=ANN) for q in ("default", "other")]
    assert [message.duplicate for message in repeats] == [False, True]


def test_member_that_is_not_deleted_keeps_its_outcome():
    batch([Call(look_up, 0)], then=Call(count))
    drain("default")
    selection = select(look_up.calls, replace(DELETE, change=Mock(side_effect=PermissionError)))

    with pytest.raises(PermissionError):
        selection.apply()

    assert "mqlite_steps" in tables_with(ANN)


def test_erasure_needs_no_regexp_which_libsql_lacks():
    with CaptureQueriesContext(connection) as queries:
        Message.objects.erase(ANN)

    assert [query for query in queries if "mqlite_dedup" in query["sql"]]
    assert [query for query in queries if " REGEXP " in query["sql"]] == []
