"""The admin and the commands show an opaque call by Celery's reprs, and mask it as a whole."""

import json
import re
from base64 import b64decode
from html import unescape

import pytest
from celery import chain, chord
from django.contrib.auth.models import Permission
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils.html import strip_tags

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support.operations import claim_one, overwrite

from .signed import CONTENT_TYPE, Scan

ADMIN = "/admin/django_mqlite/"
SECRET = "hunter2"
NOISE = re.compile(r"\bgA[SW]V")
"""The beginning of a pickle in Base64."""


def unchanged(text, message, part):
    return text


MASKS = [{"ADMIN_MASKED_KEYS": ["password"]}, {"ADMIN_BODY": f"{__name__}.unchanged"}]


@pytest.fixture
def login(task):
    @task
    def login(user=None, password=None):
        raise KeyError(password)

    return login


def page(client, path):
    response = client.get(ADMIN + path)
    assert response.status_code == 200
    return unescape(strip_tags(response.text))


@pytest.mark.parametrize(
    ("options", "call"),
    [
        ({}, "login()"),
        ({"args": (range(3),)}, "login(range(0, 3))"),
        ({"args": ["<i>"], "kwargs": {"password": 1}}, "login('<i>', **{'password': 1})"),
        ({"args": [1], "argsrepr": "<user>", "kwargsrepr": "private"}, "login(<user>, private)"),
        ({"argsrepr": 7}, "login(…)"),
    ],
)
def test_call_is_shown_by_its_reprs(login, admin_client, options, call):
    login.apply_async(**options)
    drain()
    paths = ("message/", "deadletter/", f"message/{DeadLetter.objects.get().pk}/change/")

    for text in (mqlite("list"), *(page(admin_client, path) for path in paths)):
        assert call in text


def test_page_of_a_large_call_has_its_repr_as_title(login, admin_client):
    login.apply_async([bytes(100_000)], argsrepr="(upload,)")

    assert "login(upload)" in page(admin_client, f"message/{Message.objects.get().pk}/change/")


def test_repr_is_escaped_and_shortened(login, admin_client):
    login.apply_async(argsrepr="\0\u202e\ud800" + "x" * 500)

    for text in (mqlite("list"), mqlite("peek", "celery"), page(admin_client, "message/")):
        assert "xxx" in text
        assert not re.search("[\0\u202e\ud800]|x{200}", text)


def test_only_programs_get_the_stored_body(echo, admin_client):
    chord([echo.s(Scan())], echo.s()).delay()
    message = Message.objects.get()
    id, path = str(message.pk), f"message/{message.pk}/"

    for text in (
        mqlite("show", id),
        mqlite("peek", "celery"),
        page(admin_client, f"{path}change/"),
    ):
        assert "Scan(path=" in text
        assert not NOISE.search(text)
        assert '"args"' not in text
    assert answer("show", id)["data"] == message.data
    assert admin_client.get(f"{ADMIN}{path}body/").content == bytes(message.body)
    assert NOISE.search(message.data["opaque"]["data"])


def test_result_is_shown_as_its_format_and_size(echo, admin_client):
    chain(echo.s(Scan()), *(echo.s() for _ in range(15))).delay()
    drain()
    first = Message.objects.earliest("pk")
    size = len(b64decode(first.result["opaque"]["data"]))

    for text in (mqlite("show", str(first.pk)), page(admin_client, f"message/{first.pk}/change/")):
        assert re.search(rf"esult:?\s+{CONTENT_TYPE}, {size} bytes", text)
        assert f"{CONTENT_TYPE}, no longer stored" in text
        assert not NOISE.search(text)


@pytest.mark.parametrize("masks", [{}, *MASKS])
def test_damaged_call_is_shown(echo, admin_client, settings, masks):
    settings.MQLITE = masks
    echo.delay(1)
    overwrite(Message.objects.all(), body=b'{"opaque": {"data": 1}, "headers": 2}')

    text = page(admin_client, f"message/{Message.objects.get().pk}/change/")

    assert "echo(…)" in text
    assert "unknown format" in text


def test_edit_is_neither_offered_nor_accepted(login, admin_client):
    login.delay()
    drain()
    path = f"message/{DeadLetter.objects.get().pk}/"
    form = {"body": json.dumps({"args": [], "kwargs": {}})}

    assert "Edit and retry" not in page(admin_client, f"{path}change/")
    assert admin_client.post(f"{ADMIN}{path}edit/", form).status_code == 403


@pytest.mark.parametrize("masks", [{}, *MASKS], ids=["no view_body", "keys", "function"])
def test_hidden_argument_appears_nowhere(app, login, echo, client, admin_user, settings, masks):
    settings.MQLITE, app.conf.result_serializer = masks, "json"
    app.conf.result_accept_content = ["json"]
    admin_user.is_superuser = bool(masks)
    admin_user.save()
    admin_user.user_permissions.set(Permission.objects.exclude(codename="view_body"))
    client.force_login(admin_user)
    login.apply_async(kwargs={"password": SECRET}, argsrepr=SECRET)
    chord([echo.s(SECRET)], login.s(SECRET)).delay()
    drain()
    echo.delay(SECRET)
    claim_one("celery").set_progress(0.5, SECRET)
    echo.delay(SECRET)
    claim_one("celery").reject(SECRET)
    views = ("change", "body") if masks else ("change",)
    paths = [f"message/{m.pk}/{view}/" for m in Message.objects.all() for view in views]

    for path in ("message/", "deadletter/", *paths):
        response = client.get(ADMIN + path)
        assert response.status_code == 200
        assert SECRET not in response.text
        assert not NOISE.search(response.text)
    assert "KeyError" in page(client, "deadletter/")


@pytest.mark.parametrize("masks", MASKS)
def test_masked_list_has_no_query_per_row(login, admin_client, settings, masks):
    settings.MQLITE, counts = masks, []
    for _ in range(2):
        login.delay("x" * 5_000)
        drain()
        with CaptureQueriesContext(connection) as queries:
            page(admin_client, "deadletter/")
        counts.append(len(queries))

    assert counts[1] <= counts[0]


@pytest.mark.parametrize("masks", [{}, *MASKS])
def test_refused_format_is_explained(app, echo, admin_client, settings, masks):
    settings.MQLITE = masks
    echo.delay(1)
    app.conf.accept_content = ["json"]
    drain()

    text = page(admin_client, f"message/{DeadLetter.objects.get().pk}/change/")

    assert "because its format is not accepted" in text
    assert "add 'signed' to" in text
    assert "does not accept" in page(admin_client, "deadletter/")
