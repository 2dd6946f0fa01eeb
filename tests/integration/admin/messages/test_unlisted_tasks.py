"""The masks of tasks that no task module imports, in a process that has not loaded them."""

import sys
from importlib import import_module
from itertools import count
from threading import Thread

import pytest

from django_mqlite import enqueue, periodic
from django_mqlite.message import FROM_OUTSIDE, ORIGIN, TASK
from django_mqlite.message.task_properties import REPLY_TO
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection.privacy import is_masked_task, masks_any, sensitive_names
from django_mqlite.queue.support.task_names import of_task
from tests.integration.admin.pages import MESSAGES, QUEUES, listed, page_of, text_of
from tests.support.runs import mqlite
from tests.support.waiting import wait_until

CARD = "4242-4242"
PLAIN = """
from django_mqlite import task

@task
def charge(card, note): ...
"""
MARKED = """
from django.views.decorators.debug import sensitive_variables
from django_mqlite import task

@task
@sensitive_variables("card")
def charge(card, note): ...
"""
MARKED_BY_HELPER = MARKED.replace(
    "from django.views.decorators.debug import sensitive_variables", "from . import hide"
).replace("@sensitive_variables", "@hide")
HELPER = "from django.views.decorators.debug import sensitive_variables as hide"
NUMBERS = count()


@pytest.fixture
def billing(tmp_path, monkeypatch, settings, make_queue):
    """Install an app whose module `billing` has this source; return the name of the module."""
    for name in ("jobs", "reports"):
        make_queue(name, max_in_flight_per_key=1)

    def install(source):
        app = tmp_path / f"till_{next(NUMBERS)}"
        app.mkdir()
        (app / "__init__.py").write_text(HELPER if "@hide" in source else "")
        (app / "billing.py").write_text(source)
        monkeypatch.syspath_prepend(tmp_path)
        settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, app.name]
        return f"{app.name}.billing"

    return install


def charge(module, *, by_position=False, **options):
    call = {"args": [], "kwargs": {"card": CARD, "note": "visible"}}
    if by_position:
        call = {"args": [CARD, "visible"], "kwargs": {}}
    return enqueue("jobs", call, content_type=TASK, subject=f"{module}.charge", **options)


def test_page_masks_only_the_marked_argument(billing, admin_client):
    message = charge(billing(MARKED))

    page = text_of(admin_client.get(page_of(message)))

    assert (CARD in page, "visible" in page) == (False, True)


def test_marks_are_read_after_the_import_in_another_thread(billing):
    module = billing(f"import time; time.sleep(0.2){MARKED}")
    (thread := Thread(target=import_module, args=[module])).start()
    wait_until(lambda: module in sys.modules, "the import to begin")

    assert sensitive_names(TASK, f"{module}.charge") == {"card"}
    thread.join()


@pytest.mark.rule("20.6")
def test_task_sent_over_http_is_masked_whole_without_an_import(billing, admin_client):
    message = charge(module := billing(MARKED), limit_key=CARD, properties={ORIGIN: FROM_OUTSIDE})
    filtered = f"{MESSAGES}?task={module}.charge&argument=note%3Dvisible"
    urls = (MESSAGES, filtered, f"{QUEUES}jobs/change/", page_of(message))

    pages = [text_of(admin_client.get(url)) for url in urls]

    assert "charge(…)" in mqlite("list")
    assert module not in sys.modules
    assert [page for page in pages if CARD in page] == []


@pytest.mark.parametrize(
    ("source", "is_found"),
    [(PLAIN, [True, True]), (MARKED, [False, True]), (f"1 / 0{MARKED}", [False, False])],
    ids=["plain", "marked", "broken"],
)
def test_argument_filter_confirms_no_masked_value(billing, admin_client, source, is_found):
    charge(billing(source))

    lists = [admin_client.get(MESSAGES, {"argument": a}) for a in (f"card={CARD}", "note=visible")]

    assert [bool(listed(response)) for response in lists] == is_found


SOURCES = {"plain": PLAIN, "marked": MARKED, "marked by a helper": MARKED_BY_HELPER}


@pytest.mark.parametrize("source", SOURCES)
def test_only_the_queue_of_a_marked_task_hides_its_limit_keys(billing, admin_client, source):
    charge(billing(SOURCES[source]), limit_key=CARD)
    enqueue("reports", 1, limit_key=CARD)

    pages = [text_of(admin_client.get(f"{QUEUES}{name}/change/")) for name in ("jobs", "reports")]

    assert [CARD in page for page in pages] == [source == "plain", True]


@pytest.mark.parametrize("source", SOURCES)
def test_keys_of_a_child_are_hidden_if_its_parent_marks_names(billing, admin_client, source):
    parent = charge(billing(SOURCES[source]))
    child = enqueue("reports", 1, reply_to=f"{REPLY_TO}{parent.pk}", correlation_id=CARD)

    assert (CARD in text_of(admin_client.get(page_of(child)))) == (source == "plain")


@pytest.mark.parametrize("source", SOURCES)
def test_scheduled_task_counts_before_its_first_call(billing, settings, monkeypatch, source):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    module = import_module(billing(SOURCES[source]))
    periodic(every="1h")(module.charge)
    settings.MQLITE = {"TASK_MODULES": ["missing_module"]}  # which changes nothing

    assert is_masked_task(module.charge.module_path) == (source != "plain")
    assert masks_any("default") == (source != "plain")


def test_query_set_finds_a_positional_argument_by_its_name(billing):
    message = charge(module := billing(PLAIN), by_position=True)

    calls = Message.objects.filter(of_task(f"{module}.charge")).with_arguments(card=CARD)

    assert list(calls) == [message]


def test_search_finds_a_positional_argument_by_its_name(billing, admin_client):
    message = charge(billing(PLAIN), by_position=True)

    assert listed(admin_client.get(MESSAGES, {"contains": "note='visible'"})) == [message.pk]


@pytest.mark.parametrize("has_filter", [False, True])
def test_list_command_names_the_arguments_of_a_task_without_marks(billing, has_filter):
    charge(module := billing(PLAIN), by_position=True)
    selection = ("--task", f"{module}.charge", "--argument", "note=visible") * has_filter

    assert f"charge(card='{CARD}'" in mqlite("list", *selection)
