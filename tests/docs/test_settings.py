"""Each example of a setting works on top of the Quick start's project, and removes nothing."""

import re
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from unittest.mock import Mock

import django
import pytest

from tests.support import quick_start
from tests.support.pages import Block, blocks_of, every_block, pages, python_block
from tests.support.quick_start import follow_quick_start, new_project
from tests.support.shop import answers
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until

OTHER_PROJECTS = "without MAILERS"
"""The mark of a block that does not apply to a new project."""

TEMPLATE = Path(django.__file__).parent / "conf/project_template/project_name/settings.py-tpl"
NEW_PROJECT = TEMPLATE.read_text(encoding="utf-8")
QUICK_START = NEW_PROJECT + quick_start.SETTINGS.text
GROWN_PROJECT = (
    QUICK_START
    + """
DATABASE_ROUTERS = ["shop.Router"]
TASKS["default"]["OPTIONS"] = {"TYPED_ARGUMENTS": True}
MQLITE["QUEUES"] |= {"default": {"rate": "9/s"}, "mqlite-mail": {"rate": "9/s"}}
MQLITE |= {"MIDDLEWARE": ["shop.Tenant"], "SCHEDULES": {"daily": {}}}
"""
)
IN_BLOCK = re.compile(r"^([A-Z_]{4,}(\[|\.| [+|]?= )|# \S*settings\.py)", re.MULTILINE)
IN_SENTENCE = re.compile(r"`([A-Z_]{4,}(?:[\[.][^`]+\])? [+|]?= [^`]+)`")


def examples_of(page):
    """Yield the page's settings for a new project, from its blocks and from its sentences."""
    for previous, block in pairwise([None, *blocks_of(page)]):
        applies = not previous or previous.text != OTHER_PROJECTS
        if applies and block.language == "python" and IN_BLOCK.search(block.text):
            yield block
    name = page.relative_to(ROOT).as_posix()
    for number, line in enumerate(page.read_text(encoding="utf-8").splitlines(), start=1):
        for text in IN_SENTENCE.findall(line):
            yield Block(page=name, line=number, language="python", text=f"{text}\n")


ALL = [block for page in pages() if page.name != "CHANGELOG.md" for block in examples_of(page)]
SETUPS = [block for block in ALL if "INSTALLED_APPS" in block.text]
"""The examples that install the app, and so take the place of the Quick start's settings."""

EXAMPLES = [block for block in ALL if block not in SETUPS]
FOR_POSTGRESQL = [
    block for block in EXAMPLES if re.search('postgresql|"pool"|keepalives', block.text)
]
NEEDS_A_SERVICE = re.compile("libsql|sentry|Datadog")  # tests/agents runs the recipe for Datadog
FOR_SQLITE = [
    block
    for block in EXAMPLES
    if block not in FOR_POSTGRESQL and not NEEDS_A_SERVICE.search(block.text)
]


def for_each(blocks):
    return pytest.mark.parametrize("example", blocks, ids=lambda block: block.place)


@pytest.fixture(autouse=True)
def without_services(monkeypatch):
    monkeypatch.setenv("LIBSQL_TOKEN", "token")
    monkeypatch.setitem(sys.modules, "sentry_sdk", Mock())


def evaluate(source):
    names = {"__file__": "shop/settings.py"}
    exec(source, names)
    return {name: value for name, value in names.items() if name.isupper()}


def entries(value, path=""):
    """Yield the path of every key and list item in nested settings."""
    yield path
    if isinstance(value, dict):
        for key, item in value.items():
            yield from entries(item, f"{path}/{key}")
    elif isinstance(value, list):
        yield from (f"{path}/{item}" for item in value)


def lost(source, example):
    return set(entries(evaluate(source))) - set(entries(evaluate(source + example)))


@for_each(EXAMPLES)
def test_example_keeps_the_settings_of_the_quick_start(example):
    values = evaluate(QUICK_START + example.text)

    assert lost(GROWN_PROJECT, example.text) == set()
    assert values["MQLITE"]["QUEUES"]["mail"] == {"rate": "1/s"}


def test_no_example_makes_connections_persistent():
    """On PostgreSQL they leak under ASGI, and on SQLite they keep an idle site's WAL."""
    lines = [line for block in ALL for line in block.text.splitlines() if "CONN_MAX_AGE" in line]

    assert [line for line in lines if not line.endswith("= 0")] == []


@for_each(EXAMPLES)
def test_example_keeps_the_options_of_other_examples(example):
    # A project chooses one database and one mailer, and merges LOGGING by hand.
    chosen = re.findall(
        r'^(DATABASES|MAILERS|LOGGING)(?:\["default"\])? =', example.text, re.MULTILINE
    )

    paths = {path for other in EXAMPLES for path in lost(QUICK_START + other.text, example.text)}

    assert {path for path in paths if path.split("/")[1] not in chosen} == set()


def test_replaced_setting_is_reported():
    assert "/MQLITE/QUEUES/mail" in lost(QUICK_START, 'MQLITE = {"FAILED_MAX_AGE": 1}')
    assert len(EXAMPLES) > 25


@for_each(SETUPS)
def test_setup_lists_the_package_last_and_supports_every_example(example):
    values = evaluate(NEW_PROJECT + example.text)

    is_own = [app.startswith("django_mqlite") for app in values["INSTALLED_APPS"]]
    assert is_own == sorted(is_own)
    assert lost(NEW_PROJECT, example.text) == set()
    assert "QUEUES" in values["MQLITE"]


def test_no_example_replaces_the_urls():
    assert [block.place for block in every_block() if "urlpatterns = " in block.text] == []


def assert_quick_start_works(directory, examples, *, on_postgresql=False):
    settings = "".join(example.text for example in examples)
    with new_project(directory, settings, on_postgresql=on_postgresql) as walk:
        walk.append("shop/masking.py", python_block("admin.md", "def mask"))
        walk.append("shop/tasks.py", python_block("schedules.md", "def report("))
        walk.append("shop/jobs.py", "")
        if "MqliteOnlyRouter" in settings:
            walk.manage("migrate", "--database", "queue")
        follow_quick_start(walk)

        output = walk.manage("check", "--database", "default")

    # W001 is about this machine's SQLite, and W008 about the example that gives up durability.
    assert set(re.findall(r"mqlite\.(\w\d+)", output)) <= {"W001", "W008"}, output


def test_quick_start_works_with_all_examples(subprocesses, tmp_path):
    # A mailer has the options of either SMTP or Anymail.
    assert_quick_start_works(tmp_path, [b for b in FOR_SQLITE if "anymail" not in b.text])


@pytest.mark.exhaustive
@for_each(FOR_SQLITE)
def test_quick_start_works_with_one_example(subprocesses, tmp_path, example):
    assert_quick_start_works(tmp_path, [example])


REAL_BACKEND = python_block("mail.md", "sender_domain")
ORDER_TEST = """
    def test_order(self):
        from shop.tasks import place_order

        place_order("Ada")
        self.assertEqual([attempt.state for attempt in drain()], ["completed"])
"""


def test_recipe_for_mail_also_runs_the_tasks_of_the_project(subprocesses, tmp_path):
    (setting,) = [b.text for b in EXAMPLES if "django_mqlite.mail.EmailBackend" in b.text]
    recipe = python_block("mail.md", "class WelcomeTests")

    with new_project(tmp_path, setting + REAL_BACKEND) as walk:
        walk.append("shop/tests.py", recipe + ORDER_TEST)

        assert "Ran 2 tests" in walk.manage("test")


VIEW = """
from django.db import connection
from django.http import HttpResponse
from shop.tasks import place_order

def order(request):
    place_order("Eve")
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(*) FROM pg_stat_activity"
            " WHERE datname = current_database() AND backend_type = 'client backend'"
        )
        return HttpResponse(cursor.fetchone())

urlpatterns += [path("", order)]
"""


@pytest.mark.postgresql_only("the examples are for PostgreSQL")
def test_uvicorn_stays_within_the_documented_connections(subprocesses, tmp_path):
    settings = "".join(example.text for example in FOR_POSTGRESQL)

    def count_connections(_):
        with urllib.request.urlopen(f"http://127.0.0.1:{walk.port}/", timeout=PATIENCE) as response:
            return int(response.read())

    with new_project(tmp_path, settings, on_postgresql=True) as walk:
        follow_quick_start(walk)
        walk.append("shop/urls.py", VIEW)
        walk.leave_running("uvicorn", f"python -m uvicorn shop.asgi:application --port {walk.port}")
        wait_until(lambda: answers(walk.port), "uvicorn to start")
        with ThreadPoolExecutor(30) as visitors:
            counts = list(visitors.map(count_connections, range(120)))

    assert 1 <= max(counts) <= 8
