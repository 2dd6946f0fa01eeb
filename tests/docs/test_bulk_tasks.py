"""Run the tasks and the handler of docs/bulk-tasks.md."""

import sys
from types import ModuleType, SimpleNamespace
from unittest.mock import Mock

import pytest

from django_mqlite import bulk_task, enqueue_many, handler
from django_mqlite.models import Queue
from django_mqlite.testing import drain
from tests.support.pages import mqlite_setting, python_block
from tests.support.source import ROOT

PAGE = "bulk-tasks.md"


@pytest.fixture
def tasks(db, clock, monkeypatch, settings):
    """The empty module `shop.tasks` of a project with the page's settings."""

    def add(name, **attributes):
        vars(module := ModuleType(name)).update(attributes)
        monkeypatch.setitem(sys.modules, name, module)
        return module

    monkeypatch.setattr("django_mqlite.handlers._handlers", {})
    add("shop", search=Mock())
    add("shop.models", Article=SimpleNamespace(objects=SimpleNamespace(filter=dict)))
    module = add("shop.tasks", bulk_task=bulk_task, handler=handler)
    settings.MQLITE = {**mqlite_setting(PAGE), "TASK_MODULES": ["shop.tasks"]}
    return module


def run(containing, module):
    exec(python_block(PAGE, containing), vars(module))


def test_page_is_short():
    assert len((ROOT / "docs" / PAGE).read_text(encoding="utf-8").split()) <= 600


def test_articles_are_indexed_together(tasks):
    run("def index(", tasks)
    run("index.enqueue(7)", tasks)
    tasks.index.enqueue(8)

    drain("shop.tasks.index")

    tasks.search.update.assert_called_once_with({"pk__in": [7, 8]})


def test_only_the_refused_translation_is_retried(tasks):
    def reply(text):
        return SimpleNamespace(ok=text != "bad", text=text.upper(), error="refused")

    tasks.provider = SimpleNamespace(translate=lambda texts: [*map(reply, texts)])
    run("def translate(", tasks)
    good, bad = map(tasks.translate.enqueue, ["good", "bad"])

    drain("translations", retries=False)

    good.refresh()
    bad.refresh()
    assert (good.return_value, bad.errors[0].exception_class) == ("GOOD", ValueError)
    quota = Queue.objects.limits("translations").quota
    assert [window.used for window in quota.windows] == [1, 7]


def test_events_are_stored_together(tasks, make_queue):
    stored = []
    tasks.Event = Mock(side_effect=dict)
    tasks.Event.objects.bulk_create = lambda events: stored.append(list(events))
    run("def store(", tasks)
    make_queue("events")
    enqueue_many("events", [{"name": "a"}, {"name": "b"}])

    drain("events")

    assert stored == [[{"name": "a"}, {"name": "b"}]]
