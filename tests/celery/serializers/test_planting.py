"""Only Celery's own sends, and an import that is told to, can store an opaque call."""

import json
from base64 import b64encode

import pytest
from django.core.management import CommandError, call_command

from django_mqlite import Draft
from django_mqlite.message import CELERY, JSON
from django_mqlite.models import DeadLetter, Message, Schedule, Subscription
from django_mqlite.testing import drain
from tests.celery.test_http import SENDS, path_of, poster  # noqa: F401
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support.operations import claim_one

from .signed import CONTENT_TYPE, Scan

REFUSAL = "a format other than JSON"


@pytest.fixture
def letter(echo):
    """A failed opaque call with a valid signature. The topic "events" has a subscription."""
    Subscription.objects.subscribe("events", "subscribed")
    echo.delay(Scan())
    claim_one("celery").reject("Rejected")
    return DeadLetter.objects.get()


def result_of(letter, app):
    drain()
    return app.AsyncResult(letter.correlation_id).get(timeout=0)


CALLS = {
    "enqueue": lambda m: Message.objects.enqueue("celery", m.data, content_type=CELERY),
    "debounce": lambda m: Message.objects.enqueue(
        "celery", m.body, content_type=CELERY, unique_key="k", debounce=1
    ),
    "enqueue_many": lambda m: Message.objects.enqueue_many(
        "celery", [1, Draft(m.body, content_type=CELERY)]
    ),
    "publish": lambda m: Message.objects.publish("events", m.body, content_type=CELERY),
    "publish_many": lambda m: Message.objects.publish_many(
        "events", [1, json.dumps(m.data)], content_type=CELERY
    ),
    "schedule": lambda m: Schedule.objects.create_schedule(
        "planted", every=60, queue="celery", data=m.data, content_type=CELERY
    ),
    "redrive_with": lambda m: DeadLetter.objects.redrive_with(m.pk, m.data),
}


@pytest.mark.parametrize("name", CALLS)
def test_public_function_refuses_an_opaque_call(letter, name):
    with pytest.raises(ValueError, match=REFUSAL):
        CALLS[name](letter)

    assert Message.objects.get().pk == letter.pk


SPELLINGS = {
    "escaped": b' \n{"\\u006fpaque" : {}}',
    "repeated": b'{"opaque": {}, "opaque": null}',
    "not strict": b'{"a": NaN, "b": "\xed\xa0\x80", "opaque": {}}',
    "deep": b'{"a": %s, "opaque": {}}' % (b"[" * 200_000 + b"]" * 200_000),
    "long number": b'{"a": %s, "opaque": {}}' % (b"1" * 5_000),
    **{name: '{"opaque": {}}'.encode(name) for name in ("utf-8-sig", "utf-16", "utf-32-be")},
}


@pytest.mark.parametrize("name", SPELLINGS)
def test_spelling_does_not_hide_an_opaque_call(queue, name):
    with pytest.raises(ValueError, match="send it with the task's delay"):
        Message.objects.enqueue(queue.name, SPELLINGS[name], content_type=CELERY)


def test_argument_may_be_named_opaque(queue):
    assert Message.objects.enqueue(queue.name, {"kwargs": {"opaque": 1}}, content_type=CELERY).pk


def test_disguised_call_is_never_decoded(letter, decoded, clock, admin_client):
    body, enqueue = bytes(letter.body), Message.objects.enqueue
    with pytest.raises(TypeError, match="its old data with new arguments"):
        DeadLetter.objects.redrive_with(letter.pk, body)
    drain()  # the report of the real call's failure decodes that
    decoded.clear()
    for kind in (None, JSON, CELERY.upper(), f"{CELERY} ", f"{CELERY}; v=1"):
        enqueue("celery", {}, content_type=CELERY, unique_key=repr(kind), debounce=1)
        assert enqueue(
            "celery", body, content_type=kind, unique_key=repr(kind), debounce=1
        ).replaced
    mislabeled = {**letter.data, "content_type": CONTENT_TYPE}
    mislabeled["args"] = mislabeled.pop("opaque")["data"]
    enqueue("celery", mislabeled, content_type=CELERY)
    mqlite("enqueue", "celery", body.decode())
    form = {"target": "queue:celery", "format": "json", "body": body.decode()}
    admin_client.post("/admin/django_mqlite/message/enqueue/", form | {"content_type": CELERY})
    clock.advance(2)

    delivered = drain(retries=False)

    assert len([message for message in delivered if not message.reply_to]) == 8
    assert len(decoded) == 0


@pytest.mark.django_db(transaction=True)
def test_no_right_allows_an_opaque_call_or_result(letter, poster):  # noqa: F811
    post = poster(**dict.fromkeys(("send", "listen", "manage", "call", "tasks"), ("*",)))
    call = {"body": b64encode(letter.body).decode(), "content_type": CELERY}

    replies = [
        post(path, queue=name, messages=messages)
        for path in SENDS
        for name in ("celery", "events")
        for messages in ([call], [{}, call], [call | {"reply_to": "celery:report"}])
    ]

    assert {(r.status_code, REFUSAL in r.text) for r in replies} == {(400, True)}
    assert post(path_of("Redrive"), queue="celery", body=call["body"]).status_code == 400
    assert post(path_of("Redrive"), queue="celery").json() == {"moved": 1}
    lease = {"seq_number": letter.pk, "lock_token": claim_one("celery").lock_token}
    assert post(path_of("Complete"), queue="celery", **lease, result=letter.data).status_code == 400
    assert Message.objects.get().result is None


@pytest.mark.parametrize("is_base64", [False, True])
def test_import_takes_an_opaque_call_only_with_its_flag(app, letter, tmp_path, is_base64):
    line, file = json.loads(mqlite("export", "celery")), tmp_path / "failed.jsonl"
    plain = {**line, "content_type": JSON, "data": 1, "queue": "subscribed"}
    if is_base64:
        line["body_base64"] = b64encode(json.dumps(line.pop("data")).encode()).decode()
    file.write_text(f"{json.dumps(plain)}\n{json.dumps(line)}\n")
    DeadLetter.objects.purge([letter.pk])

    with pytest.raises(CommandError, match=r"2: .* pass --allow-opaque\. Nothing was imported"):
        mqlite("import", str(file))

    assert not DeadLetter.objects.exists()
    assert answer("import", str(file), "--allow-opaque")["imported"] == 2
    DeadLetter.objects.filter(queue="celery").retry()
    assert result_of(letter, app) == Scan()


def test_failed_call_can_be_dumped_and_retried_elsewhere(app, letter, tmp_path):
    call_command("dumpdata", "django_mqlite", output=(file := str(tmp_path / "dump.json")))
    DeadLetter.objects.purge([letter.pk])
    call_command("loaddata", file)

    DeadLetter.objects.redrive([letter.pk], into="subscribed")

    drain("subscribed")
    assert result_of(letter, app) == Scan()


def test_beat_entry_and_admin_form_send_opaque_calls(app, echo, admin_client):
    app.conf.beat_schedule = {"scan": {"task": "echo", "schedule": 60, "args": [Scan()]}}

    mqlite("schedules", "scan", "run")
    admin_client.post("/admin/django_mqlite/task/echo/run/", {"argument-value": "7"})

    assert [result_of(m, app) for m in Message.objects.order_by("pk")] == [Scan(), 7]
