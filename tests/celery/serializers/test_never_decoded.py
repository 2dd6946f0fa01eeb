"""No page, command, sweep or request decodes an opaque value.

The lists of them come from the code, so a new one is visited, or fails until it has arguments here.
"""

from contextlib import contextmanager
from unittest.mock import Mock

import httpx
import pytest
from celery import chord
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.urls import reverse

from django_mqlite.admin.messages.actions import ACTIONS, MESSAGE_ACTIONS
from django_mqlite.admin.messages.filters import CONTAINS
from django_mqlite.celery.results.sweep import sweep
from django_mqlite.http.health import Verdict
from django_mqlite.http.rpcs import RPCS
from django_mqlite.management.cli import SUBCOMMANDS
from django_mqlite.message.opaque import is_opaque
from django_mqlite.models import AccessKey, Message, Subscription
from django_mqlite.queue import lookup
from django_mqlite.testing import drain
from django_mqlite.types import State
from django_mqlite.utils.engines import engine_of
from tests.http.in_process import serve_in_process
from tests.integration.mqlite_command.calls import SLEEP, failed, mqlite
from tests.support.operations import claim_one
from tests.support.task_runs import new_entry

from .signed import Scan

ARGUMENTS = {
    **dict.fromkeys(("show", "why"), tuple(f"{{{state}}}" for state in State)),
    **dict.fromkeys(("export", "limit", "pause", "resume"), ("celery",)),
    **dict.fromkeys(("retry", "reopen", "empty"), ("celery --yes",)),
    **dict.fromkeys(("purge", "prune"), ("celery --all --yes",)),
    "list": ("", "--search Scan", "--state completed"),
    "peek": ("celery", "celery --dead"),
    "redrive": ("celery --into audit --yes",),
    "import": ("{directory}/failed.jsonl --into audit --allow-opaque",),
    "run-now": ("{scheduled}",),
    "cancel": ("{scheduled} --yes",),
    "discard": ("--queue celery --yes",),
    "release": ("{locked} --yes",),
    "activate": ("{deferred}",),
    "reschedule": ("{active} --priority 5 --yes", "{active} --into audit --yes"),
    "enqueue": ("celery 1",),
    "publish": ("events 1",),
    "subscribe": ("events more",),
    "unsubscribe": ("audit --yes",),
    "queues": ("", "celery"),
    "schedules": ("", "scan", "scan run"),
    "clear-copy": ("--force --yes",),
}

REFUSED = {
    "send-event": ("{locked} paid", "workflow"),
    "cancel-run": ("{locked} --yes", "workflow"),
    "resume-run": ("{locked} done --yes", "workflow"),
    "move": ("--to default", "PostgreSQL|SQLite"),
}
"""The commands that need a workflow or a second database, with their arguments and errors."""

OTHER_STATUSES = {
    **dict.fromkeys(("schedule_add", "schedule_change", "schedule_delete"), 302),  # a beat entry
    "deadletter_history": 302,
    "queue_resume": 302,
    **dict.fromkeys(("queue_add", "queue_delete", "subscription_delete", "accesskey_delete"), 403),
    **dict.fromkeys(("message_add", "message_delete", "message_edit"), 403),
    **dict.fromkeys(("deadletter_add", "deadletter_delete", "deadletter_edit"), 403),
    **dict.fromkeys(("message_extension", "deadletter_extension"), 404),
}


@pytest.fixture
def ids(clock, app, echo, fail, decoded):
    """The id of an opaque call in each state. Each has a chain, a chord and an errback."""

    def send(task=echo, **options):
        member = task.s(Scan()).set(**options).on_error(echo.si(Scan())) | echo.s()
        chord([member], echo.s()).delay()

    app.conf.beat_schedule = {"scan": {"task": "echo", "schedule": 60, "args": [Scan()]}}
    Subscription.objects.subscribe("events", "audit")
    AccessKey.objects.create_key("reader", listen=["*"])
    send()
    send(fail)
    entry = new_entry()
    for message in drain(schedules=True):
        entry.observer.delivery_ended(message)
    entry.remove()
    for options in ({}, {}, {}, {"expires": 600}, {"countdown": 600}):
        send(**options)
    claim_one("celery").defer()
    claim_one("celery")
    assert all(is_opaque(message.data) for message in Message.objects.all())
    decoded.clear()
    return {str(state): Message.objects.filter(state=state).earliest("pk").pk for state in State}


@contextmanager
def undone():
    """Let Celery's sweep pass on the block's changes, then roll them back."""
    with transaction.atomic():
        yield
        sweep("default", limit=100)
        transaction.set_rollback(True)


def visit_pages(client, ids):
    keys = {"task": ["echo", "fail"], "schedule": ["schedule:scan"]}
    for model, model_admin in admin.site._registry.items():
        if not model.__module__.startswith("django_mqlite"):
            continue
        for url in model_admin.get_urls():
            name = (url.name or "").removeprefix("django_mqlite_")
            if not name or name.partition("_")[2] in MESSAGE_ACTIONS:
                continue
            rows = keys.get(model._meta.model_name) or model.objects.values_list("pk", flat=True)
            assert rows, name
            for args in {(quote(key),) * url.pattern.regex.groups for key in rows}:
                if name == "message_edit" and args != (ids["dead_lettered"],):
                    continue
                response = client.get(reverse(f"admin:{url.name}", args=args))
                assert response.status_code == OTHER_STATUSES.get(name, 200), name
                yield name
    for query in (*({"state": state} for state in State), {"q": "echo"}, {CONTAINS: "Scan"}):
        assert "Scan(" in client.get("/admin/django_mqlite/message/", query).text
        yield query


def run_actions(client, ids):
    lease = Message.objects.get(pk=ids["locked"]).lease_fingerprint
    for name, action in ACTIONS.items():
        if name == "reopen":  # it needs a workflow
            continue
        id = ids[action.states[0]]
        form = {"action": name, "_selected_action": id, "confirmed": "yes", "lease": lease}
        form |= {"priority": 5} if name == "reschedule" else {}
        for path in ["?queue=celery"] if action.on_queue else ["", f"{id}/{name}/"]:
            with undone():
                url = f"/admin/django_mqlite/message/{path}"
                question = client.post(url, form | {"confirmed": ""})
                if question.status_code == 200:
                    client.post(url, form | dict(question.context["hidden"]))
                assert LogEntry.objects.exists(), name
            yield name


def run_commands(ids, directory):
    (directory / "failed.jsonl").write_text(mqlite("export", "celery"))
    for name in sorted(SUBCOMMANDS.keys() - {*REFUSED, "backup", "vacuum", "worker"}):
        for line in ARGUMENTS.get(name, [""]):
            words = [word.format(**ids, directory=directory) for word in line.split()]
            for style in ([], ["--json"]):
                with undone():
                    assert mqlite(name, *words, *style)
                yield name
    for name, (line, error) in REFUSED.items():
        with pytest.raises(CommandError, match=error):
            mqlite(name, *line.format(**ids).split())
        yield name
    if not engine_of(connection).is_remote:
        yield mqlite("backup", directory / "backup.sqlite3")
        with connection.cursor() as cursor:
            (mode,) = cursor.execute("PRAGMA auto_vacuum").fetchone()
            output = mqlite("vacuum", "--full", "--yes")
            cursor.executescript(f"PRAGMA auto_vacuum = {mode}; VACUUM")  # for later tests
        yield output


def read_over_http(ids):
    requests = {
        "Peek": [{"queue": "celery", "state": state} for state in State if state != "completed"],
        "Stats": [{"queue": "celery"}],
        "Receive": [{"queue": "celery"}],
        "ReceiveDeferred": [{"queue": "celery", "seq_numbers": [ids["deferred"]]}],
        "GetTaskResult": [{"id": Message.objects.get(pk=ids["completed"]).correlation_id}],
        "Why": (messages := [{"queue": "celery", "seq_number": id} for id in ids.values()]),
        "GetMessage": messages,
    }
    key = AccessKey.objects.create_key("all", manage=["*"], listen=["*"], call=["*"], tasks=["*"])
    with serve_in_process("default") as broker:
        client = httpx.Client(transport=broker, base_url=broker.url)
        client.headers["Authorization"] = f"Bearer {key.secret}"
        for path, rpc in RPCS.items():
            name = path.rpartition("/")[2]
            for request in requests.get(name, [{}] if rpc.threads == "read" else []):
                status = 404 if name == "GetTaskResult" else 200  # it serves only Django's tasks
                assert client.post(path, json=request).status_code == status, name
                yield name
        for path in ("/", "/metrics", "/healthz"):
            assert client.get(path).status_code == 200, path
            yield path


def run_sweeps(clock):
    verdict = Verdict()
    assert verdict.is_healthy()
    clock.advance(3_600)
    assert not verdict.is_healthy()
    assert "celery" in failed("health")
    yield "health"
    call_command("runreaper", "--once", "--skip-checks")
    sweep("default", limit=100)
    assert not Message.objects.filter(state=State.LOCKED).exists()
    assert Message.objects.filter(dead_letter_reason="TTLExpired").exists()
    assert Message.objects.filter(state=State.ACTIVE, reply_to="celery:join").exists()
    yield "runreaper"


@pytest.mark.django_db(transaction=True)
@pytest.mark.sample
def test_only_a_worker_decodes(ids, decoded, admin_client, clock, tmp_path, monkeypatch):
    monkeypatch.setattr(SLEEP, Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(lookup, "newest_id", lambda using: 0)  # tail shows all

    for steps in (
        visit_pages(admin_client, ids),
        run_actions(admin_client, ids),
        run_commands(ids, tmp_path),
        read_over_http(ids),
        run_sweeps(clock),
    ):
        for step in steps:
            assert not decoded, step

    drain()
    assert decoded
