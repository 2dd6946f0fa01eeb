"""The code on the pages for readers who come from Celery or use third-party apps."""

import sys
from types import ModuleType

import pytest
from celery import Celery
from django.apps import apps
from django.tasks import task

from django_mqlite.conf import get_settings
from django_mqlite.testing import drain
from tests.support.pages import blocks_of, mqlite_setting
from tests.support.source import ROOT

# Wagtail passes `storage.deconstruct()` to the task that deletes a file.
STORAGE = ("django.core.files.storage.FileSystemStorage", (), {})


@task
def delete_file(storage, path):
    return [storage, path]


@pytest.fixture
def run(monkeypatch):
    """Return a function that runs the block with a given text as the module mysite.backends."""
    module = ModuleType("mysite.backends")
    monkeypatch.setitem(sys.modules, "mysite", ModuleType("mysite"))
    monkeypatch.setitem(sys.modules, module.__name__, module)

    def run(page: str, containing: str) -> ModuleType:
        (text,) = [b.text for b in blocks_of(ROOT / "docs" / page) if containing in b.text]
        exec(text.replace("from django.tasks import task", ""), vars(module))
        return module

    module.task = task
    return run


@pytest.mark.parametrize("name", ["TASK_MODULES", "EXCLUDE_MODULES"])
def test_lists_of_modules_are_valid_settings(settings, name):
    settings.MQLITE = mqlite_setting("other-apps.md")

    assert list(getattr(get_settings(), name.lower())) == settings.MQLITE[name]


def test_task_ported_from_celery_runs(db, make_queue, run, settings):
    settings.TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
    make_queue("default")
    result = run("celery.md", "def charge").charge.enqueue(7)

    drain()

    result.refresh()
    assert result.status == "SUCCESSFUL"


def test_settings_for_celery_select_the_database():
    (block,) = (b for b in blocks_of(ROOT / "docs" / "celery.md") if "CELERY_BROKER_URL" in b.text)
    names = {"INSTALLED_APPS": []}
    exec(block.text, names)

    with Celery(set_as_current=False, fixups=[]) as app:
        app.config_from_object(names, namespace="CELERY")

        assert app.connection_for_write().transport.driver_name == "mqlite"
        assert type(app.backend).__module__ == "django_mqlite.celery.backend"
    assert all(map(apps.is_installed, names["INSTALLED_APPS"]))
