"""The tables of project.py, and calls of its tasks."""

import pytest
from django.db import connection

from . import project
from .project import Moment, Reader, Seat, Token

MODELS = (Reader, Token, Moment, Seat)


@pytest.fixture(scope="module")
def tables(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        for model in MODELS:
            editor.create_model(model)
    yield
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        for model in MODELS:
            editor.delete_model(model)


@pytest.fixture
def enqueue(tables, clock, make_queue, monkeypatch, settings):
    """Enqueue a call whose body is a function of the context. There are readers 1 to 6."""
    settings.MQLITE = {"QUEUES": {"default": {}, "other": {}}}
    make_queue("default")
    Reader.objects.bulk_create(Reader(pk=number, name=f"r{number}") for number in range(1, 7))

    def enqueue(body, task=project.plain, **options):
        monkeypatch.setattr(project, "body", body)
        return task.using(**options).enqueue()

    yield enqueue
    if not connection.in_atomic_block:  # a flush does not know the table
        Reader.objects.all().delete()


class Visits(list):
    """The items that loops have finished. Those in `failing` raise an error once for each entry."""

    def __init__(self):
        self.failing = []

    def __call__(self, item):
        item = getattr(item, "pk", item)
        if item in self.failing:
            self.failing.remove(item)
            raise OSError("bad item")
        self.append(item)

    def of(self, make_items, **options):
        """Return a task's body that visits the items."""

        def body(context):
            for item in context.iterate(make_items(), **options):
                self(item)

        return body


@pytest.fixture
def visits():
    return Visits()
