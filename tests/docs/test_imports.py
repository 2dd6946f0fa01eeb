"""Run the models, the view and the task of docs/imports.md."""

import json
import sys
from contextlib import closing
from types import ModuleType

import pytest
from django.apps.registry import Apps
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import connection, models, transaction

from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.pages import python_block
from tests.support.transactions import connect_driver

pytestmark = pytest.mark.django_db(transaction=True)

NAMES = [f"Théière n° {number}" for number in range(1_200)]


@pytest.fixture
def shop(monkeypatch, settings, tmp_path, make_queue, clock):
    """The page's modules as the package `shop`, with its tables and an empty storage."""

    class ShopModel(models.Model):
        class Meta:
            abstract = True
            app_label = "shop"
            apps = Apps()  # keeps the models out of the project

    settings.MEDIA_ROOT = tmp_path
    make_queue("default")
    package = ModuleType("shop")
    monkeypatch.setitem(sys.modules, "shop", package)
    for name in ("models", "tasks", "views"):
        module = ModuleType(f"shop.{name}")
        module.ShopModel = ShopModel
        monkeypatch.setitem(sys.modules, module.__name__, module)
        setattr(package, name, module)
        text = python_block("imports.md", f"# shop/{name}.py")
        exec(text.replace("models.Model", "ShopModel"), vars(module))
    tables = (package.models.Article, package.models.Upload)
    with connection.schema_editor() as editor:
        for model in tables:
            editor.create_model(model)
    yield package
    with connection.schema_editor() as editor:
        for model in tables:
            editor.delete_model(model)


@pytest.fixture
def result(shop, rf):
    """The result of the task, after a request has uploaded the names."""
    content = "\r\n".join([*NAMES, " "]).encode("utf-8-sig")
    request = rf.post("/", {"file": SimpleUploadedFile("articles.txt", content)})
    request.session = {}
    shop.views.upload_articles(request)
    request.close()
    return shop.tasks.import_articles.get_result(request.session["import"])


def imported(shop) -> list[str]:
    return list(shop.models.Article.objects.order_by("pk").values_list("name", flat=True))


def visible_progress() -> str | None:
    """Return the text of the task's progress, as another connection reads it."""
    with closing(connect_driver(connection)) as other:
        (progress,) = other.execute("SELECT CAST(progress AS text) FROM mqlite_messages").fetchone()
    return progress and json.loads(progress)["text"]


def test_upload_is_imported_and_its_file_deleted(shop, result, tmp_path):
    (file,) = tmp_path.rglob("*.txt")

    drain("default", raise_errors=True)

    result.refresh()
    assert result.status == "SUCCESSFUL"
    assert imported(shop) == NAMES
    assert not file.exists()


def test_retry_continues_after_the_last_committed_chunk(shop, result, monkeypatch):
    save_articles, starts = shop.tasks.save_articles, []

    def fail_in_the_second_chunk(names):
        starts.append(NAMES.index(names[0]))
        save_articles(names)
        if len(starts) == 2:
            raise ConnectionError

    monkeypatch.setattr(shop.tasks, "save_articles", fail_in_the_second_chunk)

    drain("default")

    assert starts == [0, 500, 500, 1_000]
    assert imported(shop) == NAMES


@pytest.mark.parametrize("data", [{}, {"file": SimpleUploadedFile("empty.txt", b"")}])
def test_missing_or_empty_file_is_an_error_of_the_form(shop, rf, data):
    shop.views.render = lambda request, template, context: context["form"]

    form = shop.views.upload_articles(rf.post("/", data))

    assert list(form.errors) == ["file"]
    assert not Message.objects.exists()


def test_names_with_invisible_characters_are_imported(shop, result, tmp_path):
    names = ["Cup\N{NO-BREAK SPACE}XL", "Mug \N{WOMAN}\N{ZERO WIDTH JOINER}\N{ROCKET}"]
    (file,) = tmp_path.rglob("*.txt")
    file.write_text("\n".join(names), encoding="utf-8")

    drain("default")

    assert imported(shop) == names


@pytest.mark.parametrize("line", [b"x" * 101, b"C\0up", b"\x1b[0mCup", "Théière".encode("cp1252")])
def test_invalid_file_imports_nothing_and_is_not_retried(shop, result, tmp_path, line):
    (file,) = tmp_path.rglob("*.txt")
    file.write_bytes(b"Cup\n" * 2_000 + line)

    drain("default")

    result.refresh()
    assert (result.status, result.attempts, imported(shop)) == ("FAILED", 1, [])
    assert "Line 2001 " in Message.objects.get().dead_letter_description


def test_overtaken_attempt_imports_nothing(shop, result):
    def read_while_overtaken(upload):
        for name in read_names(upload):
            if len(reads) == 2 and name == NAMES[600]:  # after the check, and one committed list
                message = Message.objects.get()
                Message.objects.release(message.pk, seen=message.lease_fingerprint)
                drain("default", interrupt_after=1)
            yield name

    read_names, reads = shop.tasks.read_names, []
    shop.tasks.read_names = lambda upload: reads.append(upload) or read_while_overtaken(upload)

    drain("default")

    assert len(reads) == 6
    assert imported(shop) == NAMES


def test_repeated_task_succeeds_without_the_file(shop, result):
    again = shop.tasks.import_articles.enqueue(*result.args)

    drain("default", raise_errors=True)

    again.refresh()
    assert again.status == "SUCCESSFUL"
    assert imported(shop) == NAMES


def test_progress_is_visible_between_chunks(shop, result, monkeypatch):
    save_articles, seen = shop.tasks.save_articles, []

    def observe(names):
        seen.append(visible_progress())
        save_articles(names)

    monkeypatch.setattr(shop.tasks, "save_articles", observe)

    drain("default", raise_errors=True)

    assert seen == ["0", "500", "1000"]


def test_progress_inside_a_transaction_is_invisible_only_on_sqlite(result):
    (message,) = Message.objects.claim("default")

    with transaction.atomic():
        message.set_progress(0.5, "half")
        before_commit = visible_progress()

    assert before_commit == (None if connection.vendor == "sqlite" else "half")
    assert visible_progress() == "half"
