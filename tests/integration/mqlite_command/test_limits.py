"""mqlite limit, pause and resume, and what the other commands show of limits, costs and pauses."""

import io
import shlex

import pytest
from django.core.management import CommandError

from django_mqlite import Retry, enqueue, enqueue_many
from django_mqlite.handlers.retries import outcome_of
from django_mqlite.http.metrics import render
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.settle import settle_message
from tests.support.operations import claim_ids, claim_one

from .calls import answer, mqlite

pytestmark = pytest.mark.usefixtures("queue", "clock")

MIDNIGHT, TEN_PAST = "2026-01-01T00:00:00+00:00", "2026-01-01T00:10:00+00:00"


def run(command):
    return mqlite(*shlex.split(command)).splitlines()


def request_pause(scope):
    message = claim_one("jobs")
    settle_message("default", message, outcome_of(Retry(delay=1_800, pause=scope)))
    return message.pk


@pytest.mark.rule("17.13")
@pytest.mark.parametrize(("scope", "free"), [("key", [2, 3]), ("group", [1, 3])])
def test_pause_holds_one_key_or_group_until_its_end(clock, scope, free):
    for options in ({"limit_key": "a"}, {"group_id": "a"}, {}):
        enqueue("jobs", None, **options)

    (text,) = run(f"pause jobs --{scope} a --until 10m --reason unpaid")

    assert text == f"{scope.title()} a of queue jobs paused until 00:10:00 (in 10 min): unpaid."
    assert sorted(claim_ids("jobs")) == free
    clock.advance(600)
    assert {1, 2} - set(free) <= set(claim_ids("jobs"))


def test_pause_takes_a_time_and_reports_a_repetition():
    command = ("pause", "jobs", "--key", "a", "--until", "2026-01-01T00:10", "--reason", "unpaid")

    first, second = (answer(*command)["queues"] for _ in range(2))

    pause = {
        "scope": "key", "key": "a", "group": None, "since": MIDNIGHT, "until": TEN_PAST,
        "reason": "unpaid", "requested_by": None,
    }  # fmt: skip
    facts = {"queue": "jobs", "paused": True, "key": "a", "group": None, "pauses": [pause]}
    assert (first, second) == ([facts | {"changed": True}], [facts | {"changed": False}])


def test_pause_names_a_request_that_lasts_longer():
    enqueue("jobs", None)
    request_pause("queue")

    assert run("pause jobs --until 60") == [
        "Queue jobs paused until 00:01:00 (in 1 min).",
        "  also paused until 00:30:00 (in 30 min) at the request of #1",
    ]


@pytest.mark.parametrize(
    ("arguments", "lines"),
    [
        ("", ["Queue jobs resumed.", "group g paused", "key a paused", "key b paused"]),
        ("--key a", ["Key a of queue jobs resumed.", "queue paused: outage", "group g paused"]),
        (
            "--key c",
            ["Key c of queue jobs was not paused.", "queue paused: outage", "group g paused"],
        ),
    ],
)
def test_resume_names_the_pauses_that_may_still_hold_the_work(queue, arguments, lines):
    for scope in ({"reason": "outage"}, {"key": "a"}, {"key": "b"}, {"group": "g"}):
        queue.pause(**scope)

    first, *others = run(f"resume jobs {arguments}")

    assert [first, *others] == [lines[0], *(f"  still in effect: {line}" for line in lines[1:])]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("pause jobs --key a --group b", "either --key or --group"),
        ("pause jobs --key ''", "^--key "),
        ("pause jobs --group ''", "^--group "),
        ("pause jobs --until 2020-01-01T00:00", "^--until must be in the future"),
        ("pause jobs --until 0", "^--until "),
        ("pause jobs --until soon", "Invalid time 'soon'"),
        (f"pause jobs --reason {'x' * 201}", "^--reason "),
        ("pause jobs missing --key a", "missing"),
        ("limit missing --rate 1/s", "missing"),
        ("limit jobs --key '' --rate 1/s", "^--key "),
        ("limit jobs --rate often", "A rate must be .* The word none"),
        ("limit jobs --rate 2000000/s", "A rate must be 1 to 1,000,000"),
        ("limit jobs --max-in-flight 0", "The word none"),
        ("limit jobs --rate 1/s --rate none", "either rates or none to --rate"),
        ("limit jobs --key a --rate 1/s --no-fair", "--fair applies to the whole queue"),
        ("limit jobs --key a --rate-per-key none", "--rate-per-key applies to the whole queue"),
        ("queues --after a", "--after needs the name of a queue"),
    ],
)
def test_invalid_command_changes_nothing(command, error):
    before = list(Queue.objects.values())

    with pytest.raises(CommandError, match=error):
        run(command)

    assert list(Queue.objects.values()) == before


@pytest.mark.rule("17.11")
def test_limit_changes_only_the_given_limits_and_shows_their_use():
    run("limit jobs --rate 50/s --rate 3000/min --cost-rate '5000000/min, 9000000/h' --fair")
    run("limit jobs --max-in-flight 3 --max-in-flight-per-key 2 --rate-per-key 5/s")
    run("limit jobs --cost-rate-per-key 900/s --max-in-flight none --no-fair")
    enqueue("jobs", None, cost=700)
    claim_one("jobs")

    assert run("limit jobs")[:9] == [
        "jobs",
        "  max in flight: unlimited",
        "  rate: 50/s, 3000/min",
        "  cost rate: 5000000/min, 9000000/h",
        "  max in flight per key: 2",
        "  rate per key: 5/s",
        "  cost rate per key: 900/s",
        "  fair: no",
        "  now: rate 50/s: 49 left",
    ]
    use = {"rate": "5000000/min", "of_cost": True, "used": 700, "left": 4_999_300}
    assert answer("limit", "jobs")["rate_use"][2] == use
    assert answer("stats")["queues"][0]["rate_use"] == answer("queues", "jobs")["rate_use"]
    assert answer("limit", "jobs", "--rate", "none")["rate"] is None


@pytest.mark.parametrize(
    ("arguments", "reverted"),
    [
        ("--rate 9/s --max-in-flight 3", ["rate"]),
        ("--rate 100/min --rate 5/s", []),
        ("--max-in-flight none --cost-rate 1/s", ["max_in_flight", "cost_rate"]),
        ("--key a --rate 9/s", None),
    ],
)
def test_limit_names_the_changes_that_migrate_reverts(settings, arguments, reverted):
    settings.MQLITE = {"QUEUES": {"jobs": {"rate": ["5/s", "100/min"], "max_in_flight": 3}}}
    command, notes = ["limit", "jobs", *arguments.split()], io.StringIO()

    mqlite(*command, stderr=notes)

    assert answer(*command).get("reverted_by_migrate") == reverted
    expected = f"The next `migrate` will revert {', '.join(reverted)}" if reverted else ""
    assert notes.getvalue().partition(".")[0] == expected


@pytest.mark.rule("27.13")
def test_limit_of_a_key_replaces_the_default_until_it_is_restored():
    run("limit jobs --max-in-flight-per-key 1")
    enqueue_many("jobs", range(5), limit_key="a")

    run("limit jobs --key a --max-in-flight 3 --rate 9/min")

    assert claim_ids("jobs") == [1, 2, 3]
    assert run("limit jobs --key a --max-in-flight none") == [
        "key a of queue jobs",
        "  max in flight: 1 (the default)",
        "  rate: 9/min (its own)",
        "  cost rate: unlimited (the default)",
        "  now: rate 9/min: 6 left",
    ]


def test_queues_pages_through_keys_and_bounds_the_pauses(queue):
    keys = ["-a", "-b c", "d"]
    for key in keys:
        Queue.objects.configure_key("jobs", key, max_in_flight=2)
        queue.pause(key=key)

    first = run("queues jobs --limit 2")
    second = run(f"queues jobs --limit 2 {first[-1].partition('add ')[2]}")

    assert first[-6:-1] == [
        "  now: key -a paused",
        "  now: key -b c paused",
        "  More keys or groups are paused: raise --limit.",
        "  own limits of key -a: max in flight 2",
        "  own limits of key -b c: max in flight 2",
    ]
    assert second[-2:] == [first[-4], "  own limits of key d: max in flight 2"]
    pages = [answer("queues", "jobs", "--limit", limit) for limit in (2, 3)]
    assert [(page["more_pauses"], page["next_key"]) for page in pages] == [
        (True, "-b c"),
        (False, None),
    ]


def test_stats_lists_pauses_and_own_limits(queue):
    Queue.objects.configure_key("jobs", "a", max_in_flight=7, cost_rate="9/min")
    enqueue_many("jobs", range(2), limit_key="a")
    request_pause("key")
    queue.pause(reason="outage")

    *_, busiest, pauses, own = (
        [" ".join(line.split()) for line in table.splitlines()[1:]]
        for table in mqlite("stats").split("\n\n")
    )

    assert busiest[0].endswith(" 7 yes")
    assert pauses == ["jobs whole queue no end outage -", "jobs key a 00:30:00 (in 30 min) - #1"]
    assert own[0].startswith("jobs a 7 9/min cost rate 9/min: 8 left, paused until 00:30:00")
    (document,) = answer("stats")["queues"]
    assert [pause["requested_by"] for pause in document["pauses"]] == [None, 1]
    assert document["configured_keys"][0]["own"]["max_in_flight"] == 7


def test_stats_bounds_the_keys():
    for number in range(11):
        Queue.objects.configure_key("jobs", f"key-{number:02}", max_in_flight=2)

    text = mqlite("stats")

    assert ("key-09" in text, "key-10" in text, "`mqlite limit jobs`" in text) == (
        True,
        False,
        True,
    )


def test_keys_and_reasons_stay_text():
    text = "a\x1b[2J"
    commands = [
        ("pause", "jobs", "--key", text, "--reason", text),
        ("limit", "jobs", "--key", text, "--rate", "1/s"),
        ("queues", "jobs"),
        ("stats",),
        ("resume", "jobs"),
    ]

    for output in (mqlite(*command) for command in commands):
        assert ("\x1b" in output, "a\\x1b[2J" in output) == (False, True)


def test_queues_has_no_internal_columns():
    assert {name for name in answer("queues")["queues"][0] if "rate" in name} == {
        "rate", "cost_rate", "rate_per_key", "cost_rate_per_key",
    }  # fmt: skip


def test_ended_pause_is_not_shown_before_a_sweep_removes_it(queue, clock):
    queue.pause(until=600)
    assert answer("queues", "jobs")["paused_until"] == TEN_PAST
    assert b'django_mqlite_queue_paused{queue="jobs"} 1.0' in render("default")

    clock.advance(600)

    assert b'django_mqlite_queue_paused{queue="jobs"} 0.0' in render("default")
    for document in (answer("queues", "jobs"), answer("stats")["queues"][0]):
        assert (document["paused"], document["pauses"]) == (False, [])


@pytest.mark.rule("17.12")
@pytest.mark.parametrize(("cost", "lines"), [(0, ["  cost: 0"]), (1, []), (9, ["  cost: 9"])])
def test_show_has_the_cost_of_enqueue_unless_it_is_one(cost, lines):
    run(f"enqueue jobs 1 --cost {cost}")

    assert [line for line in run("show 1") if "cost" in line] == lines
    assert answer("show", 1)["cost"] == cost


def test_enqueue_refuses_a_cost_above_the_limit():
    run("limit jobs --cost-rate 10/min")

    with pytest.raises(CommandError, match="10/min"):
        run("enqueue jobs 1 --cost 11")

    assert not Message.objects.exists()
