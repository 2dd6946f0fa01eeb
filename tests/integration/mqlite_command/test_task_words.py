"""The commands describe every end of a task in the terms of tasks, and hide no task or reason."""

import io
import re

import pytest
from django.core.management import CommandError
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import Reject
from django_mqlite.management.cli import SUBCOMMANDS
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.upkeep.sweeps import expire
from django_mqlite.utils.formatting import format_ticks
from tests.support.operations import claim_one, reap

from .calls import answer, failed, mqlite, parser_of, start

BROKER_WORDS = re.compile(r"(?i)dead.letter|dlq|redriv|\blease|deliver|claim|consum|settle|handler")


@pytest.fixture
def ended(make_queue, clock):
    """The failed tasks #1 to #7, each with another cause, a running #8 and a retrying #9."""
    make_queue("default", max_attempts=1)
    make_queue("media")
    start("default", "resize").abandon(error=KeyError("id"))
    start("default", "resize").reject("BadImage", error=Reject("BadImage"))
    start("default", "charge").reject("Fraud", error=Reject("Fraud"))
    mqlite("release", start("default", "resize").pk, "--yes")
    mqlite("discard", start("default", "resize").pk, "--yes")
    start("default", "resize")
    start("media", "resize", ttl=60).defer()
    clock.advance(3_600)
    reap()
    expire("default", limit=10)
    start("default", "resize")
    start("media", "resize").abandon(error=OSError(), delay=60)


def test_output_for_each_end_of_a_task_has_no_broker_words(ended, healthy_machine):
    commands = ["list", "errors", "stats", "tasks", "queues", "queues media", "peek default"]
    commands += ["peek default --failed", "peek media --failed", "doctor"]
    commands += [f"show {id}" for id in range(1, 10)] + ["purge default --id 1 --yes", "why 1"]
    output = io.StringIO()

    for command in commands:
        mqlite(*command.split(), stdout=output, stderr=output)
    output.write(failed("release", 2, "--yes"))
    mqlite("export", "default", stderr=output)

    assert DeadLetter.objects.count() == 6
    assert BROKER_WORDS.findall(output.getvalue()) == []


def test_json_and_plain_messages_keep_the_stored_names(ended):
    Message.objects.enqueue("default", "plain")
    claim_one("default").abandon()
    document = answer("show", 6)

    assert document["error_class"] == "LeaseExpired"
    assert document["why"]["facts"]["reason"] == "MaxDeliveryCountExceeded"
    assert "dead letter reason: MaxDeliveryCountExceeded" in mqlite("show", 10)


@pytest.mark.parametrize(
    ("option", "shown", "ids"),
    [
        ("--reason", "no attempts left", {1, 4, 6}),
        ("--error", "worker not responding", {6}),
        ("--error", "released manually", {4}),
    ],
)
def test_filter_accepts_the_name_that_is_shown(ended, option, shown, ids):
    assert shown in mqlite("errors")
    if option == "--error":
        assert {row["id"] for row in answer("list", option, shown)["messages"]} == ids

    mqlite("retry", "default", option, shown)

    assert set(Message.objects.filter(state="active").values_list("pk", flat=True)) == ids


def test_reason_of_the_project_has_priority_over_a_shown_name(ended):
    start("default", "charge").reject("no attempts left")

    assert answer("purge", "default", "--reason", "no attempts left", "--yes")["purged"] == 1
    assert not Message.objects.filter(pk=10).exists()


def test_summaries_name_each_task_and_reason(ended):
    stderr = io.StringIO()
    rows = [line.split() for line in mqlite("errors").splitlines()]
    mqlite("errors", "--limit", 2, stderr=stderr)

    assert ["1", "shop.charge", "Reject", "Fraud"] in rows
    assert ["1", "shop.resize", "Reject", "BadImage"] in rows
    assert "2 of 7" in stderr.getvalue()
    assert "Reject: Fraud" in mqlite("list")


@pytest.mark.parametrize(
    "command", ["retry default", "purge default --all", "empty default", "discard 1 2 3 4 5 6"]
)
def test_confirmation_counts_by_task(ended, reply, command):
    reply("n\n")
    stderr = io.StringIO()

    with pytest.raises(CommandError, match="Nothing was done"):
        mqlite(*command.split(), stderr=stderr)

    count = 4 if command.startswith("retry") else 5  # one was discarded
    lines = re.findall("(?m)^ .*", stderr.getvalue())
    assert lines == [f"  {count}  shop.resize", "  1  shop.charge"]


def test_dry_run_counts_by_task(make_queue):
    make_queue("media", retain_completed=60)
    start("media", "resize").complete()

    assert mqlite("prune", "--all", "--dry-run").splitlines()[1:] == ["  1  shop.resize"]


def test_dry_run_sums_up_the_tasks_after_the_twentieth(make_queue):
    make_queue("media", retain_completed=60)
    for number in [*range(22)] * 2:
        start("media", f"task{number}").complete()

    assert mqlite("prune", "--all", "--dry-run").splitlines()[21:] == ["  4  (2 more tasks)"]


@pytest.mark.parametrize("run", [mqlite, answer])
def test_dry_run_scans_once(make_queue, run):
    make_queue("media", retain_completed=60)
    start("media", "resize").complete()

    with CaptureQueriesContext(connection) as queries:
        run("prune", "media", "--all", "--dry-run")

    assert sum("'completed'" in query["sql"] for query in queries) == 1


def test_queue_shows_the_retention_that_applies(make_queue, settings):
    make_queue("media")
    settings.MQLITE = {"FAILED_MAX_AGE": "90d"}

    assert "failed max age: 90 d (from the settings)" in mqlite("queues", "media")
    assert "retain completed: only task results" in mqlite("queues", "media")


def test_queues_without_a_worker_share_their_advice(make_queue, clock, healthy_machine):
    for queue in ("old", "older"):
        make_queue(queue)
        start(queue, "resize").abandon(delay=0)
    clock.advance(3_600)

    for text in (failed("health"), mqlite("doctor")):
        assert text.count("no live worker") == 2
        assert text.count("If you have renamed") == 1
        assert BROKER_WORDS.findall(text + mqlite("why", 1)) == []
    assert failed("health", "--json").count('"advice": "If you have renamed') == 2


def test_help_has_no_broker_words(capsys):
    for name in SUBCOMMANDS.keys() - {"redrive"}:
        with pytest.raises(SystemExit):
            mqlite(name, "--help")
    for command in ("mqlite", "runworker", "runreaper", "rundev"):
        parser_of(command).print_help()

    assert BROKER_WORDS.findall(capsys.readouterr().out) == []


def test_help_names_redrive_in_a_project_with_a_broker(monkeypatch):
    monkeypatch.setenv("MQLITE_TOKENS", "x" * 40)

    assert "redrive" in parser_of("mqlite").format_help()


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("every 7776000 s", "every 90 d"),
        ("every 86401 s + 0.25 s", "every 1 d 1 s + 0.25 s"),
        ("every 86400 s + 10800.5 s", "every 1 d + 3 h 500 ms"),
        ("0 3 * * *", "0 3 * * *"),
    ],
)
def test_interval_is_shown_in_large_units_without_rounding(stored, shown):
    assert format_ticks(stored) == shown
