"""The commands through `tenant_command`. Each tenant's calls and errors mention its name."""

import json
from pathlib import Path

from django_mqlite.exceptions import QueueNotDeletable
from django_mqlite.models import DeadLetter, Message, Queue
from tests.neighbors.isolation.steps import (
    assert_equal,
    assert_in,
    assert_not_in,
    assert_raises,
    finished,
    in_each_tenant,
    message_of,
    mqlite,
    only_in_acme,
    pause,
)
from tests.neighbors.isolation.tasks import echo, fail, load


def calls_in_every_state():
    """Return a failed, a completed, a scheduled and a ready message of each tenant."""
    ended = in_each_tenant(lambda name: [finished(task.enqueue(name)) for task in (fail, echo)])
    pause()
    waiting = in_each_tenant(
        lambda name: [echo.using(run_after="1d").enqueue(name), echo.enqueue(name)]
    )
    return {name: [*map(message_of, ended[name] + waiting[name])] for name in ended}


def ids_of(messages):
    return [id for message in messages for id in (message.pk, message.message_id)]


def check_show():
    calls = calls_in_every_state()

    with only_in_acme():
        for id in ids_of(calls["acme"]):
            assert_in("acme", mqlite("show", id).text)
        for id in ids_of(calls["globex"]):
            output = mqlite("show", id)
            assert_not_in("globex", output.text)
            assert_equal(output.code, 1, output.text)

    assert_in("globex", mqlite("show", calls["globex"][0].pk).text)


def check_why():
    calls = calls_in_every_state()
    codes = ["dead_lettered", "completed", "not_due", "paused"]

    def code_of(id):
        output = mqlite("why", id, "--json")
        return json.loads(output.text)["code"] if output.code == 0 else None

    with only_in_acme():
        assert_equal([code_of(message.pk) for message in calls["acme"]], codes)
        for id in ids_of(calls["globex"]):
            assert_in(code_of(id), (None, "gone", "never_enqueued"))
            assert_not_in("globex", mqlite("why", id).text)

    assert_equal([code_of(message.pk) for message in calls["globex"]], codes)


def check_listings():
    calls = calls_in_every_state()
    listings = {
        ("list", "--json"): [0, 1, 2, 3],
        ("list", "default", "--state=failed", "--json"): [0],
        ("list", "--task=echo", "--json"): [1, 2, 3],
        ("peek", "default", "--json"): [3],
        ("peek", "default", "--failed", "--json"): [0],
        ("export",): [0],
        ("export", "default"): [0],
    }

    def listed(command, name):
        text = mqlite(*command).text
        return [index for index, call in enumerate(calls[name]) if call.message_id in text]

    with only_in_acme():
        assert_equal({command: listed(command, "acme") for command in listings}, listings)
        assert_equal([command for command in listings if listed(command, "globex")], [])

    assert_equal({command: listed(command, "globex") for command in listings}, listings)


def check_search_and_export_by_id():
    failed = calls_in_every_state()["globex"][0]

    with only_in_acme():
        for option in (f"--search={failed.message_id}", "--argument=text=globex"):
            assert_not_in("OverflowError", mqlite("list", option, "--json").text)
        for id in ids_of([failed]):
            assert_not_in("globex", mqlite("export", "--id", id).text)


def check_errors():
    calls_in_every_state()

    for options in ([], ["default"], ["--json"]):
        with only_in_acme():
            text = mqlite("errors", *options).text
            assert_in("KeyError", text)
            assert_not_in("OverflowError", text)
        assert_in("OverflowError", mqlite("errors", *options).text)


def check_export_and_import():
    calls_in_every_state()

    with only_in_acme():
        Path("failed.jsonl").write_text(mqlite("export").text.splitlines()[0])
        assert_equal(mqlite("purge", "default", "--all", "--yes").code, 0)
        assert_equal(mqlite("import", "failed.jsonl").code, 0)
        assert_equal([result.args for result in DeadLetter.objects.results()], [["acme"]])


def check_changes_by_id():
    failed, _, scheduled, ready = calls_in_every_state()["globex"]
    commands = {
        ("run-now",): scheduled,
        ("cancel",): scheduled,
        ("reschedule", "--yes", "--priority=9"): ready,
        ("discard", "--yes"): ready,
        ("retry", "--yes", "--id"): failed,
        ("purge", "default", "--yes", "--id"): failed,
    }

    for command, message in commands.items():
        with only_in_acme():
            for id in ids_of([message]):
                mqlite(*command, id)


def check_changes_of_a_whole_queue():
    calls_in_every_state()
    counts = {
        ("retry", "default"): 4,
        ("discard", "--queue=default"): 4,
        ("purge", "default", "--all"): 1,
        ("prune", "default", "--all"): 0,
    }

    for command, count in counts.items():
        with only_in_acme():
            output = mqlite(*command, "--yes")
            assert_equal((output.code, Message.objects.count()), (0, count), output.text)


def check_summaries_have_no_keys_or_errors():
    """Queues and workers are shared, but keys and errors come from arguments."""
    pause("imports")
    in_each_tenant(load.enqueue)
    calls_in_every_state()
    commands = [("stats",), ("tasks",), ("workers",), ("queues", "imports")]
    commands += [(*command, "--json") for command in commands]

    with only_in_acme():
        texts = {command: mqlite(*command).text for command in commands}

    assert_equal({c: t for c, t in texts.items() if "globex" in t or "OverflowError" in t}, {})


def check_empty():
    calls_in_every_state()

    with only_in_acme():
        output = mqlite("empty", "default", "--yes")
        assert_equal([*Message.objects.values_list("state")], [("completed",)], output.text)


def check_deletion_of_a_queue():
    Queue.objects.create_queue("old")
    in_each_tenant(lambda name: Message.objects.enqueue("old", name))

    with only_in_acme():
        assert_in("other tenants", mqlite("queues", "old", "--delete", "--yes").text)
        assert_raises(QueueNotDeletable, Queue.objects.filter(name="old").delete)
        assert_raises(QueueNotDeletable, Queue.objects.named("old").delete)
