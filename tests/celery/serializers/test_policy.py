"""The formats that a project decodes, and the checks that report them."""

import json

import pytest
from celery import Celery, chord
from kombu import serialization
from kombu.exceptions import ContentDisallowed

from django_mqlite.celery.models import Record
from django_mqlite.celery.serializers.values import serialize
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from tests.celery.test_checks import messages
from tests.celery.test_ends import deliver_members, set_body

from . import signed
from .signed import Scan

pytestmark = pytest.mark.usefixtures("clock")

LEFTOVER = {"accept_content": ["json", "signed"]}

REFUSING = {
    "default": {},
    "leftover": LEFTOVER,
    "another format": {"task_serializer": "pickle", "accept_content": ["json", "pickle"]},
}


@pytest.fixture
def app_settings(decoded, request):
    return getattr(request, "param", LEFTOVER)


def configured(*values, **options):
    return pytest.mark.parametrize("app_settings", values, indirect=True, **options)


@pytest.fixture
def stranger(app):
    formats = {"task_serializer": "signed", "result_serializer": "signed"}
    return Celery(broker="mqlite://", backend="mqlite://", set_as_current=False, **formats)


def opt_in(settings):
    settings.MQLITE = {**getattr(settings, "MQLITE", {}), "FOLLOW_ACCEPT_CONTENT": True}


@configured(*REFUSING.values(), ids=REFUSING)
@pytest.mark.rule("28.13")
def test_format_that_is_not_accepted_fails_undecoded(stranger, task, decoded):
    echo = task(lambda value: value, serializer="signed")  # 0.5.0 only warned of this option
    id = stranger.send_task(echo.name, [Scan()]).id

    drain()

    assert DeadLetter.objects.get().dead_letter_reason == "ContentDisallowed"
    assert (type(echo.AsyncResult(id).result), decoded) == (ContentDisallowed, [])


@configured(*REFUSING.values(), ids=REFUSING)
def test_result_that_is_not_accepted_is_not_decoded(app, stranger, decoded):
    stranger.backend.store_result("id", Scan(), "SUCCESS")

    with pytest.raises(ContentDisallowed, match="result_accept_content"):
        app.AsyncResult("id").get()

    assert decoded == []


def test_call_with_a_listed_format_runs_once_the_project_opts_in(task, settings):
    result = task(lambda scan: scan.path.name).apply_async([Scan()], serializer="signed")
    drain()
    letter = DeadLetter.objects.get()

    opt_in(settings)
    DeadLetter.objects.redrive([letter.pk])
    drain()

    assert "MQLITE['FOLLOW_ACCEPT_CONTENT']" in letter.dead_letter_description
    assert result.get() == "tax.pdf"


@configured({**LEFTOVER, "result_serializer": "signed"})
def test_result_serializer_alone_allows_only_results(task):
    scan = task(lambda: Scan(pages=()))
    results = [scan.delay(), scan.apply_async(serializer="signed")]

    drain()

    assert (results[0].get(), results[1].state) == (Scan(pages=()), "FAILURE")


def test_json_tasks_and_results_outlast_a_change_of_serializer(app, echo):
    done = echo.delay(1)
    result = chord([echo.s(2), echo.s(3).set(countdown=60)], echo.s())()
    drain()

    app.conf.update(task_serializer="signed", result_serializer="signed")
    app._backend = type(app.backend)(app)
    Message.objects.run_now(Message.objects.get(state="scheduled").pk)
    drain()

    assert [app.AsyncResult(r.id).get() for r in (done, result)] == [1, [2, 3]]


ONLY_SIGNED = {"task_serializer": "signed", "accept_content": ["signed"]}


@configured(ONLY_SIGNED)
def test_unsigned_call_runs_nothing_where_only_signed_ones_are_accepted(task):
    calls = []
    note = task(lambda *args: calls.append(args), serializer="json")

    chord([note.s().on_error(note.s()), note.s()], note.s().on_error(note.s()))()
    drain()

    assert calls == []
    assert {m.dead_letter_reason for m in DeadLetter.objects.all()} == {"ContentDisallowed"}


@configured(ONLY_SIGNED)
def test_unsigned_parts_of_an_envelope_add_no_call(task):
    calls = []
    note = task(lambda *args: calls.append(args))
    note.delay("signed")
    message, extra = Message.objects.get(), {"callbacks": [note.s()], "chain": [note.s()]}

    forged = {**message.data, "args": ["forged"], "embed": extra, "outline": extra}
    set_body(message, json.dumps(forged).encode())
    drain()

    assert calls == [("signed",)]


@configured({**ONLY_SIGNED, "result_serializer": "signed"})
def test_unsigned_result_does_not_reach_the_body_of_a_chord(echo):
    result = chord([echo.s(1), echo.s(2)], echo.s())()
    deliver_members(1)

    assert Record.objects.filter(kind="part").update(value='["forged", []]') == 1
    drain()

    assert result.state == "FAILURE"


def register(request, name, dumps, loads):
    serialization.register(name, dumps, loads, f"application/{name}+json")
    request.addfinalizer(lambda: serialization.unregister(name))


def test_chord_runs_where_only_a_custom_json_is_listed(app, task, settings, request):
    register(request, "own", json.dumps, json.loads)
    app.conf.update(accept_content=["own"], result_accept_content=["json"])
    opt_in(settings)
    echo = task(lambda value: value, serializer="own")

    result = chord([echo.s(1), echo.s(2)], echo.s())()
    drain()

    assert result.get() == [1, 2]


def test_result_in_json_of_another_structure_is_stored_as_it_is(app, request):
    register(request, "box", lambda v: json.dumps({"box": v}), lambda t: json.loads(t)["box"])
    backend = type(app.backend)(app, serializer="box", accept=["box"])

    backend.store_result("id", 7, "SUCCESS")

    assert json.loads(Record.objects.get().value)["box"]["result"] == backend.get_result("id") == 7


def test_json_task_cannot_pass_an_opaque_value_to_a_join(echo, settings, decoded):
    opt_in(settings)
    body = echo.s()
    body["opaque"] = serialize("planted", "signed")
    link = echo.s().set(serializer="signed", chord=body, group_id="id", task_id="member")
    echo.backend.apply_chord(("id", []), body)
    echo.backend.set_chord_size("id", 1)

    echo.apply_async([1], link=link)

    assert "celery.join" in [message.subject for message in drain()]
    assert signed.dumps("planted") not in decoded


def test_leftover_format_is_only_mentioned_at_deployment(app):
    assert messages() == {}
    assert "lists 'signed', but workers run only JSON" in messages(deploy=True)["I005"]
    assert "W054" not in messages(deploy=True)


@configured({**LEFTOVER, "task_serializer": "signed"}, {**LEFTOVER, "result_serializer": "signed"})
def test_decoded_format_passes_the_checks_with_a_warning_at_deployment(app):
    assert messages() == {}
    assert "can run code in this project, unless" in messages(deploy=True)["W054"]


def test_check_of_a_task_with_its_own_serializer_names_the_setting(task, settings):
    task(lambda: None, serializer="signed")

    assert "FOLLOW_ACCEPT_CONTENT" in messages()["W043"]
    opt_in(settings)
    assert messages() == {}
