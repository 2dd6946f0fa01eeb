"""A worker of 0.5.0 that meets opaque messages during a deployment."""

import os
from fractions import Fraction

import pytest
from celery import chord

from django_mqlite.celery.models import Record
from django_mqlite.celery.results.sweep import sweep
from django_mqlite.models import Message
from tests.releases.releases import VERSION_0_5, check_out
from tests.support.source import ROOT
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

from .project import add, errback, notes, total

PICKLE = {"task_serializer": "pickle", "result_serializer": "pickle", "accept_content": ["pickle"]}


@pytest.mark.exhaustive
def test_older_worker_leaves_tasks_joins_reports_and_ends(
    app, database, configure, monkeypatch, tmp_path
):
    database.queue("celery", backoff_base=1)
    monkeypatch.setitem(app.conf, "accept_content", ["json", "pickle"])
    monkeypatch.setattr(add, "serializer", "pickle")
    monkeypatch.setattr(add, "_exec_options", None)
    chord([add.s(1, 2).on_error(errback.s())], total.s().on_error(errback.s()))()
    Message.objects.claim("celery")[0].reject("WorkerLost")
    sweep(ALIAS, limit=10)
    chord([add.s(3, 4)], total.s().on_error(errback.s()))()
    Message.objects.discard(Message.objects.latest("pk").pk)
    (add.s(Fraction(1, 3), 1) | add.s(2)).delay()
    waiting = Message.objects.exclude(state="dead_lettered")

    code = check_out(VERSION_0_5, tmp_path)
    old = database.start(cwd=code, PYTHONPATH=os.pathsep.join([str(code), str(ROOT)]))
    wait_until(lambda: waiting.filter(errors__isnull=False).count() == 3, "three attempts")
    wait_until(lambda: "passed on to Celery later" in old.output, "the sweep")
    old.popen.terminate()
    assert old.exit_code() == 0
    assert (notes(), "needs django-mqlite 0.6" in old.output) == ([], True)

    Record.objects.filter(kind="ended").update(expires_at=0)
    configure(**PICKLE)
    database.start()
    wait_until(lambda: len(notes()) == 5, "the new worker")
    errbacks = ["errback ChordError", "errback ChordError", "errback WorkerLostError"]
    assert sorted(notes()) == ["add 1/3 1", "add 4/3 2", *errbacks]
