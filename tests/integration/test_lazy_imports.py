"""A project's lazy imports work like plain ones, and its heavy libraries stay unloaded."""

import sys
from ast import literal_eval

import pytest

from django_mqlite.exceptions import HandlersNotImported
from django_mqlite.handlers import get_handlers
from django_mqlite.handlers.lazy_modules import declares, declaring_modules
from django_mqlite.utils import outlines
from tests.support.quick_start import PRINTED, new_project
from tests.support.waiting import wait_until

TASK = "from django_mqlite import task\n@task\ndef charge(): ...\n"
JOB = "def job(function):\n    from django.tasks import task\n    return task(function)\n"
SOURCES = {
    "task": ({"a": TASK}, ["a"]),
    "whole package": ({"a": "import django_mqlite as m\n@m.handler('q')\ndef f(m): ..."}, ["a"]),
    "call": ({"a": "from django import tasks\ncharge = tasks.task(print)"}, ["a"]),
    "own decorator": ({"a": "from .b import job\n@job\ndef f(): ...", "b": JOB}, ["a"]),
    "star": ({"a": "from django_mqlite import *\n@handler('q')\ndef f(m): ..."}, ["a"]),
    "own star": ({"a": "from .b import *\n@job\ndef f(): ...", "b": JOB}, ["a"]),
    "dotted": ({"a": "import django.tasks\n@django.tasks.task\ndef f(): ..."}, ["a"]),
    "fallback": (
        {"a": "try:\n from django.tasks import task\nexcept:\n from x import task\ntask(print)"},
        ["a"],
    ),
    "many conditions": (
        {"a": "from . import m0"}
        | {f"m{n}": f"if 1: from . import m{n + 1}, m{n + 2}, m{n + 3}" for n in range(60)},
        [],
    ),
    "own base class": (
        {
            "a": "from .b import Consumer\nclass Inbox(Consumer): ...",
            "b": "from django_mqlite import handler\nclass Consumer:\n"
            " def __init_subclass__(cls): handler('q')(cls())",
        },
        ["a"],
    ),
    "own partial": (
        {
            "a": "from . import b\n@b.job\ndef f(): ...",
            "b": "import functools, django_mqlite as m\njob = functools.partial(m.task)",
        },
        ["a"],
    ),
    "Celery's app": (
        {
            "a": "from .b import app\n@app.task\ndef f(): ...",
            "b": "import celery\napp = celery.Celery()",
        },
        ["a"],
    ),
    "behind a heavy module": ({"a": "import numpy\nfrom .b import charge", "b": TASK}, ["b"]),
    "behind a condition": ({"a": "if 1:\n    from . import b", "b": TASK}, ["a"]),
    "in a cycle": ({"a": "from . import b", "b": "from . import a, c", "c": TASK}, ["c"]),
    "for type checkers": ({"a": "if TYPE_CHECKING:\n    from . import b", "b": TASK}, []),
    "in a function": ({"a": "def f():\n    from . import b", "b": TASK}, []),
    "only enqueues": (
        {"a": "import functools, django_mqlite as m\n@functools.cache\ndef f(): m.enqueue()"},
        [],
    ),
    "only defines a decorator": ({"a": JOB}, []),
    "imports itself": ({"a": "from .a.x import x\nx()"}, []),
}  # fmt: skip


@pytest.mark.sample
@pytest.mark.parametrize(("files", "expected"), SOURCES.values(), ids=SOURCES)
def test_only_modules_that_declare_work_are_chosen(tmp_path, monkeypatch, files, expected):
    package = tmp_path / "lazy_shop" / "without_init"
    package.mkdir(parents=True)
    (package.parent / "__init__.py").write_text("raise AssertionError")
    for name, source in files.items():
        (package / f"{name}.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    outlines.spec_of.cache_clear()
    outlines.outline_of.cache_clear()
    declares.cache_clear()

    chosen = declaring_modules(["numpy.fft", "lazy_shop.without_init.a.charge"])

    assert chosen == [f"lazy_shop.without_init.{name}" for name in expected]
    assert "lazy_shop" not in sys.modules


SETTINGS = """
ALLOWED_HOSTS = ["*"]
TASKS["default"]["OPTIONS"] = {"TYPED_ARGUMENTS": True}
MQLITE["QUEUES"] |= {"default": {}, "inbox": {}}
"""
MASKED = """
from django.views.decorators.debug import sensitive_variables
from django_mqlite import task

@task
@sensitive_variables("card")
def charge(card, note):
    print(f"charged {note!r}")
"""
FILES = {
    "tasks": """
lazy import numpy
lazy from shop.api import charge
lazy from shop.kinds import Color
lazy from shop.reports import build
""",
    "models": "lazy from shop.ticking import tick",
    "handlers": "lazy from shop import inbox",
    "api": "import numpy\nfrom shop.billing import charge",
    "billing": MASKED,
    "elsewhere": MASKED,
    "broken": f"import missing_library\n{MASKED}",
    "kinds": """
try:
    from enum import Enum
except ImportError:
    from aenum import Enum

class Base(Enum): ...

class Paint:
    class Color(Base):
        RED = 1

Color = Paint.Color
""",
    "reports": "import numpy\nfrom shop.tasks import confirm\ndef build(): confirm.enqueue(1)",
    "script": "print('imported by a message')\nfrom http import HTTPStatus\nclass Color(dict): ...",
    "ticking": """
from django_mqlite import periodic, task

@periodic(every="1s")
@task
def tick():
    print("ticked")
""",
    "inbox": """
from django_mqlite import handler

@handler("inbox")
def receive(message):
    print(f"received {message.data}")
""",
}
ENQUEUE = """
from django_mqlite import enqueue
from django_mqlite.message import TASK
from django_mqlite.message.typed_json import TYPES
from shop import billing, elsewhere, kinds

billing.charge.enqueue("4242-4242", kinds.Color.RED)
elsewhere.charge.enqueue("4242-4242", "visible")
call = {"args": ["4242-4242"], "kwargs": {"note": "visible"}}
enqueue("default", call, content_type=TASK, subject="shop.broken.charge")
notes = [[["args", n], "enum", f"shop.script:{e}"] for n, e in enumerate(["HTTPStatus", "Color"])]
forged = {TYPES: notes, "value": {"args": [200, 1], "kwargs": {}}}
enqueue("default", forged, content_type=TASK, subject="shop.billing.charge")
enqueue("inbox", "hello")
enqueue("mail", {"args": [], "kwargs": {}}, content_type=TASK, subject="shop.script.run", delay=99)
"""
VISIT = """
import sys
from django.contrib.auth.models import User
from django.test import Client

client = Client()
client.force_login(User.objects.get_or_create(username="ada", is_superuser=True, is_staff=True)[0])

def page(path):
    response = client.get(f"/admin/django_mqlite/{path}", follow=True)
    assert response.status_code == 200, path
    return response.text
"""
INSPECT = """
calls = [page(f"message/{id}/change/") for id in (1, 2, 3, 4, 6)]
print({
    "shown": [("4242-4242" in call, "visible" in call) for call in calls[:3]],
    "is_listed": "shop.billing.charge" in page("task/"),
    "has_schedule": "shop.ticking.tick" in page("schedule/"),
    "loaded": [name for name in ("numpy", "shop.reports", "shop.script") if name in sys.modules],
})
"""


@pytest.mark.rule("11.12")
def test_lazily_imported_work_is_masked_listed_and_run(subprocesses, tmp_path):
    with new_project(tmp_path, SETTINGS) as walk:
        for name, source in FILES.items():
            walk.append(f"shop/{name}.py", f"{source}\n")
        walk.manage("migrate", "--run-syncdb")
        walk.manage("shell", "-c", ENQUEUE)

        web = literal_eval(walk.evaluate(VISIT + INSPECT))
        walk.leave_running("runworker", "python manage.py runworker")
        lines = ("charged <Color.RED: 1>", "received hello", "ticked", "UnknownType")
        wait_until(lambda: all(line in walk.log("runworker") for line in lines), "the work")

    assert web == {
        "shown": [(False, False), (False, True), (False, False)],
        "is_listed": True,
        "has_schedule": True,
        "loaded": [],
    }
    assert "imported by a message" not in walk.log("runworker")
    assert "W035" not in walk.log("runworker")


def test_broken_lazy_import_of_a_handler_module_is_fatal(tmp_path, monkeypatch, settings):
    (tmp_path / "lazy_handlers.py").write_text("lazy from lazy_inbox import receive")
    (tmp_path / "lazy_inbox.py").write_text(f"import missing_library\n{FILES['inbox']}")
    monkeypatch.syspath_prepend(tmp_path)
    settings.MQLITE = {"HANDLERS": ["lazy_handlers"]}

    try:
        with pytest.raises(HandlersNotImported, match=r"lazy_inbox.*missing_library"):
            get_handlers()
    finally:
        sys.lazy_modules.difference_update({"lazy_inbox", "lazy_inbox.receive"})


REGISTERED = """
from django.apps import apps
from django.core.checks.registry import registry
from django_mqlite.http.rpcs import RPCS

checks = registry.get_checks(include_deployment_checks=True)
print((
    [model.__name__ for model in apps.get_models() if "mqlite" in model._meta.app_label],
    sorted(check.__name__ for check in checks if "mqlite" in check.__module__),
    list(RPCS),
))
"""
EVERY_FEATURE = """
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS += ["django_mqlite.workflows"]
MQLITE["MAIL_BACKEND"] = "django.core.mail.backends.locmem.EmailBackend"
"""
PAGES = """
for path in ("queue/", "queue/mail/change/", "task/", "task/shop.tasks.confirm/run/", "message/",
             "message/1/change/", "deadletter/", "schedule/"):
    page(path)
print("done")
"""


def test_quick_start_and_admin_work_if_all_imports_are_lazy(subprocesses, tmp_path, monkeypatch):
    with new_project(tmp_path, EVERY_FEATURE) as walk:
        expected = walk.evaluate(REGISTERED)
        monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")

        walk.manage("migrate", "--run-syncdb")
        orders = "from shop.tasks import place_order; place_order('Ada')"
        assert walk.evaluate(orders + VISIT + PAGES) == "done"
        assert PRINTED[0] in walk.manage("runworker", "--burst", "--processes=2")
        assert walk.evaluate(REGISTERED) == expected
