"""The commands in a project that has only tasks: their words, their help, and `retry`."""

import io
import re

import pytest
from django.core.management import CommandError, call_command

from django_mqlite.models import DeadLetter, Message
from tests.support.operations import reap

from .calls import answer, mqlite, parser_of, start


@pytest.fixture
def failed(make_queue, clock):
    """The failed tasks #1 to #4, in two of three queues."""
    for queue in ("default", "media", "bulk"):
        make_queue(queue, max_attempts=1)
    for number, queue in enumerate(("media", "bulk", "media"), 1):
        start(queue, "transcode", unique_key=str(number)).abandon(error=KeyError("id"))
        clock.advance(1)
    start("media", "resize").abandon(error=OSError())


def still_failed():
    return sorted(DeadLetter.objects.values_list("pk", flat=True))


@pytest.mark.parametrize("command", ["retry", "redrive"])
@pytest.mark.parametrize(
    ("selection", "left"),
    [
        ("--task transcode", [4]),
        ("--task transcode --limit 2", [3, 4]),
        ("--error OSError", [1, 2, 3]),
        ("--error-class OSError --task transcode", [1, 2, 3, 4]),
        ("--id 2 4", [1, 3]),
    ],
)
def test_retry_without_a_queue_selects_in_all_queues(failed, command, selection, left):
    document = answer(command, *selection.split())

    assert document == {"queue": None, "redriven": 4 - len(left), "kept": []}
    assert still_failed() == left


def test_rate_of_a_retry_holds_across_queues(failed):
    assert mqlite("retry", "--task", "transcode", "--rate", 1) == "3 failed tasks retried.\n"

    first, *later = Message.objects.filter(pk__lte=3).order_by("pk")
    assert [(call.visible_at - first.visible_at).seconds for call in later] == [1, 2]


@pytest.mark.parametrize("limit", [-1, 0])
def test_invalid_limit_from_code_retries_nothing(failed, limit):
    with pytest.raises(CommandError, match="limit"):
        call_command("mqlite", "retry", "media", "--task", "transcode", limit=limit)

    assert still_failed() == [1, 2, 3, 4]


def test_limit_of_a_retry_does_not_count_kept_tasks(failed):
    start("media", "transcode", unique_key="1")

    assert answer("retry", "--task", "transcode", "--limit", 1)["kept"] == [1]
    assert still_failed() == [1, 3, 4]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("retry",), "pass a QUEUE, --id, or a filter"),
        (("retry", "--limit", 1), "Nothing is selected"),
        (("retry", "--task", ""), "--task must"),
        (("purge", "--group", ""), "--group must"),
        (("retry", "", "--task", "transcode"), "(?i)queue"),
        (("retry", 3), "pass --id 3"),
        (("retry", "#3"), "pass --id 3"),
        (("retry", "transcode"), "pass --task transcode"),
        (("retry", "--id", 1, 9), "Not among the failed tasks: #9"),
        (("purge", "--task", "transcode"), "Pass a QUEUE"),
        (("purge", "", "--id", 1), "(?i)queue"),
        (("discard", "--queue", "media", "--state", "Failed"), "not apply to the state"),
    ],
)
def test_unclear_selection_changes_nothing(failed, arguments, error):
    with pytest.raises(CommandError, match=error):
        mqlite(*arguments, "--yes")

    assert still_failed() == [1, 2, 3, 4]


@pytest.mark.parametrize(("command", "done"), [("retry", "retried"), ("purge", "deleted")])
def test_result_of_zero_names_the_queues_with_matches(failed, command, done):
    stderr = io.StringIO()

    text = mqlite(command, "default", "--task", "transcode", "--yes", stderr=stderr)

    assert text == f"0 failed tasks of queue default {done}.\n"
    assert stderr.getvalue().splitlines() == [
        "Queue bulk has 1 matching failed task.",
        "Queue media has 2 matching failed tasks.",
    ]
    assert still_failed() == [1, 2, 3, 4]


def test_list_accepts_the_states_of_the_admin_and_of_django(failed):
    for state in ("failed", "FAILED", "dead", "dead-lettered", "dead_lettered"):
        assert len(answer("list", "--state", state)["messages"]) == 4
    for state in ("Ready", "Running", "Retrying", "Scheduled", "Waiting", "SUCCESSFUL"):
        assert answer("list", "--state", state)["messages"] == []


@pytest.mark.parametrize(
    "command", ["stats", "list", "errors", "peek media --failed", "show 1", "why 1", "health"]
)
def test_output_has_the_words_of_tasks(failed, healthy_machine, command):
    text = mqlite(*command.split())

    assert "failed" in text
    assert re.findall("dead|redriv|message|lease", text) == []


def test_why_explains_an_expired_lease_as_a_lost_worker(failed, clock):
    call = start("default", "transcode")
    clock.advance(3_600)
    reap()

    assert "last attempt: worker not responding" in mqlite("why", call.pk)


@pytest.mark.parametrize("typo", ["emtpy", "purg", "schedules nightly delet", "keys revok ci"])
def test_typo_gets_no_suggestion_that_deletes(typo):
    with pytest.raises(CommandError, match=r"invalid choice: '\w+'( \(choose from|\. `manage)"):
        mqlite(*typo.split())


@pytest.mark.parametrize(
    ("typo", "command"), [("retyr", "retry"), ("STATS", "stats"), ("failed", "list --state failed")]
)
def test_unknown_command_gets_one_suggestion(typo, command):
    with pytest.raises(CommandError, match=f"'. Did you mean `{command}`. .*--help.* commands.$"):
        mqlite(typo)


def test_help_starts_with_the_everyday_commands_and_those_that_remove_work():
    groups = parser_of("mqlite").description.split("\n\n")[1:3]

    everyday, removing = (set(re.findall(r"\n  (\w+)", group)) for group in groups)
    assert everyday >= {"stats", "list", "show", "why", "retry"}
    assert removing == {"cancel", "discard", "purge", "prune", "empty"}


def test_help_of_runworker_starts_with_the_usual_options():
    text = parser_of("runworker").format_help()

    assert re.findall(r"\n  --(\w+)", text)[:4] == ["queues", "threads", "processes", "burst"]
    assert re.findall(r"\smessage|\(\d", text.partition("--queues")[2]) == []
