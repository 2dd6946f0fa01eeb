"""The archive's views, which the tests call in proj/shell.py."""

from pathlib import Path

from celery import chord, group
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import override_settings

from tests.support.waiting import PATIENCE, wait_until

from . import tasks
from .models import Document, Scan, Source, Step


def scan_of(name):
    return Scan(Path("inbox", name), original=Document(pk=0, title="unsaved"))


def consumption(name):
    return tasks.consume.s(scan=scan_of(name)).set(headers={"source": Source.FOLDER})


def consume(name, **options):
    return consumption(name).apply_async(link_error=tasks.report.s(scan_of(name)), **options).id


def consume_with_another_key(name):
    with override_settings(SECRET_KEY="another"):
        return consume(name)


def send(task, name):
    return getattr(tasks, task).delay(scan_of(name)).id


def upload(size):
    file = SimpleUploadedFile("list.csv", b"\xff" * size)
    return tasks.import_list.delay(file=file, owner=Document(title="owner")).id


def history(task_id, length):
    steps = Step.objects.filter(task_id=task_id).order_by("pk")
    wait_until(lambda: steps.count() >= length, "the receivers")
    return [step.text for step in steps]


def split(*names):
    original = only_document()
    parts = chord([consumption(name) for name in names], tasks.delete.si([original]))
    parts.on_error(tasks.restore.s({original: 7})).apply_async()
    return documents_after_edit()


def merge(name):
    original = only_document()
    consumption(name).apply_async(
        link=[tasks.delete.si([original])], link_error=[tasks.restore.s({original: 7})]
    )
    return documents_after_edit()


def only_document():
    Document.objects.all().delete()
    return Document.objects.create(title="original")


def documents_after_edit():
    unnumbered = Document.objects.filter(title="original", number=None)
    wait_until(lambda: not unnumbered.exists(), "the original to be deleted or restored")
    return dict(Document.objects.values_list("title", "number"))


def round_trip(shape):
    """Return the repr() of the actual and of the expected result, which shows their types."""
    a, b, c, echo = scan_of("a.pdf"), {1: {Path("b")}}, Document(pk=3, title="c"), tasks.echo
    canvas, expected = {
        "task": (echo.s(a, b, c), (a, b, c)),
        "chain": (echo.s(a) | echo.s(b) | echo.s(c), (((a,), b), c)),
        "group": (group(echo.s(a), echo.s(b)), [(a,), (b,)]),
        "chord": (chord([echo.s(a), echo.s(b)], echo.s(c)), ([(a,), (b,)], c)),
        "nested": (
            echo.s(a) | group(echo.s(b), echo.si(b) | echo.s(c)) | echo.s(c) | echo.s(a),
            (([((a,), b), ((b,), c)], c), a),
        ),
        "starmap": (echo.starmap([(a, b), (c,)]), [(a, b), (c,)]),
    }[shape]
    return repr(canvas.delay().get(timeout=PATIENCE)), repr(expected)
