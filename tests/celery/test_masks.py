"""The admin masks the arguments of Celery's tasks wherever it shows them."""

import html
import json
import re
import sys

import pytest
from celery import chain, chord, group
from django.contrib.auth.models import Permission
from django.utils.html import strip_tags
from django.views.decorators.debug import sensitive_variables

from django_mqlite.admin.messages.content import ContentView
from django_mqlite.admin.messages.masking import MASK
from django_mqlite.celery.project import import_tasks
from django_mqlite.celery.results.sweep import sweep
from django_mqlite.message import CELERY
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.extensions import without_tasks

SECRET = "§!x"
"""Too short to be searched for in texts, so each place has to be masked by its structure."""

MESSAGES = "/admin/django_mqlite/message/"


@pytest.fixture(autouse=True)
def _masked(settings):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": ["password"]}


@pytest.fixture
def login(task):
    @task(bind=True, autoretry_for=(OSError,))
    def login(self, user, password, remember=False):
        return {"user": user, "password": password}

    return login


def shown(message):
    return ContentView(message, permitted=True).body()


def newest():
    return Message.objects.latest("pk")


def test_arguments_are_masked_by_the_names_of_the_parameters(login, admin_client):
    login.delay("ann", SECRET, True)
    login.delay("bob", password=SECRET)
    first, second = Message.objects.order_by("pk")

    assert json.loads(shown(first))["args"] == ["ann", MASK, True]
    assert json.loads(shown(second))["kwargs"] == {"password": MASK}
    for message in (first, second):
        for view in ("change", "body"):
            text = admin_client.get(f"{MESSAGES}{message.pk}/{view}/").content.decode()
            assert "!x" not in text
            assert MASK in text
    page = html.unescape(admin_client.get(f"{MESSAGES}{first.pk}/change/").text)
    assert f"='ann', password='{MASK}', " in page


CANVASES = {
    "immutable link": lambda add, login: add.s(1, 2) | login.si("ann", SECRET),
    "partial link": lambda add, login: add.s(1, 2) | login.s(SECRET),
    "keyword": lambda add, login: add.s(1, 2) | login.s(password=SECRET),
    "callback": lambda add, login: add.s(1, 2).set(link=login.s(SECRET)),
    "errback": lambda add, login: add.s(1, 2).on_error(login.s(SECRET)),
    "chord body": lambda add, login: chord([add.s(1, 2), add.s(3, 4)], login.s(SECRET)),
    "nested": lambda add, login: chain(
        add.s(1, 2), group(login.s(SECRET), login.s(SECRET) | login.s(SECRET)), login.s(SECRET)
    ),
    "starmap": lambda add, login: login.starmap([("ann", SECRET)]),
    "chunks": lambda add, login: add.s(1, 2).set(link=login.chunks([("ann", SECRET)], 1)),
    "own repr": lambda add, login: add.s(1, 2) | login.s(SECRET).set(argsrepr=f"({SECRET})"),
}


@pytest.mark.parametrize("canvas", CANVASES.values(), ids=CANVASES)
@pytest.mark.rule("28.9")
def test_arguments_of_later_calls_are_masked_in_every_message(add, login, canvas):
    canvas(add, login).delay()

    messages = drain()

    assert b"!x" in bytes(messages[0].body)
    assert [message.subject for message in messages if "!x" in shown(message)] == []


def test_immutable_signature_shows_its_other_arguments(add, login):
    (add.s(1, 2) | login.si("ann", SECRET)).delay()

    body = json.loads(shown(newest()))

    assert (body["args"], body["embed"]["chain"][0]["args"]) == ([1, 2], ["ann", MASK])


def test_positional_arguments_of_an_unknown_task_are_masked(app, login, monkeypatch):
    app.send_task("elsewhere", ["ann", SECRET])
    assert json.loads(shown(newest()))["args"] == [MASK, MASK]

    login.delay("ann", SECRET)
    without_tasks(monkeypatch, CELERY)  # the app has been removed
    assert json.loads(shown(newest()))["args"] == [MASK, MASK]


def test_result_is_the_masked_return_value(app, login, admin_client):
    app.conf.result_extended = True
    login.delay("ann", SECRET)
    drain()

    result = ContentView(newest(), permitted=True).result()

    assert newest().result["args"] == ["ann", SECRET]
    assert json.loads(result) == {"user": "ann", "password": MASK}
    listing = admin_client.get(MESSAGES, {"state": "completed"}).text
    assert "!x" not in listing
    assert MASK in listing


def test_error_that_quotes_an_argument_is_masked_and_cannot_be_edited(task, admin_client):
    @task
    def refused(user, password):
        raise ValueError(f"{password} is wrong")

    refused.delay("ann", "hunter2")
    (letter,) = drain()

    for path in (f"{MESSAGES}{letter.pk}/change/", "/admin/django_mqlite/deadletter/"):
        text = admin_client.get(path).text
        assert f"{MASK} is wrong" in text
        assert "hunter2" not in text
    assert admin_client.get(f"{MESSAGES}{letter.pk}/edit/").status_code == 403


def test_report_hides_the_error_from_a_user_without_view_body(login, client, django_user_model):
    user = django_user_model.objects.create_user("staff", is_staff=True)
    user.user_permissions.add(Permission.objects.get(codename="view_message"))
    client.force_login(user)
    login.delay("ann", SECRET)
    (message,) = Message.objects.claim("celery")
    message.reject("Rejected", "hunter2 is wrong")

    sweep("default", limit=10)

    report = newest()
    assert report.subject == "celery.report"
    assert "!x" not in shown(report)
    page = client.get(f"{MESSAGES}{report.pk}/change/").text
    assert "report</b><span>(…)" in page
    assert "hunter2" not in page


@pytest.fixture
def unlock(task, settings):
    settings.MQLITE = {}

    @task(bind=True, autoretry_for=(OSError,))
    @sensitive_variables("pin")
    def unlock(self, user, pin): ...

    return unlock


def test_sensitive_variables_masks_a_call_and_one_that_follows(unlock, login):
    unlock.delay("ann", SECRET)
    chain(login.si("ann", "seen"), unlock.si("ann", SECRET)).delay()
    own, before = Message.objects.order_by("pk")

    assert json.loads(shown(own))["args"] == ["ann", MASK]
    assert json.loads(shown(before))["args"] == ["ann", "seen"]
    assert "!x" not in shown(own) + shown(before)


@pytest.mark.parametrize("name", ["billing.refund", "wave.refund"], ids=["any name", "standard"])
@pytest.mark.parametrize("broken", ["nothing", "task module", "Celery's module"])
def test_unknown_task_is_masked_while_a_module_is_broken(app, settings, monkeypatch, name, broken):
    monkeypatch.delitem(sys.modules, "wave", raising=False)
    settings.MQLITE = {"TASK_MODULES": ["missing_module"] * (broken == "task module")}
    if broken == "Celery's module":
        import_tasks(app).append(ImportError("No module named 'missing_module'"))

    app.send_task(name, ["4242-4242"])

    assert ("4242-4242" in shown(newest())) == (broken == "nothing")


def test_broken_module_masks_a_known_task_only_if_an_unknown_one_follows(app, add, echo, settings):
    settings.MQLITE = {"TASK_MODULES": ["missing_module"]}

    echo.delay({"task": "wash"})
    (add.s(1, 2) | group(add.s(1), add.s(2)) | echo.s()).delay()
    (add.s(1, 2) | app.signature("billing.refund", ["4242-4242"])).delay()

    views = [ContentView(message, permitted=True) for message in Message.objects.order_by("pk")]
    assert [view.is_unmasked for view in views] == [True, True, False]
    assert "4242-4242" not in views[-1].body()


def test_task_id_is_hidden_with_the_arguments_unless_it_is_random(login, admin_client):
    ids = [login.apply_async(("ann", SECRET), task_id=id).id for id in (None, "login-of-ann")]

    pages = [admin_client.get(f"{MESSAGES}{m.pk}/change/").text for m in Message.objects.all()]

    rows = [row for page in pages for row in re.findall("Correlation id</dt><dd>(.*?)</dd>", page)]
    assert sorted(map(strip_tags, rows)) == sorted([ids[0], "hidden"])
