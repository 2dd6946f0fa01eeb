"""The commands that list and change calls select them with the same filters."""

import pytest
from django.core.management import CommandError
from django.utils.timezone import localtime

from django_mqlite import timing
from django_mqlite.message.mail import MAIL
from django_mqlite.models import Message
from tests.integration.tasks.calls import one_or_two
from tests.support.operations import dead_letter, enqueue_and_claim, state_of

from .calls import answer, failed, mqlite

pytestmark = pytest.mark.django_db

COMMANDS = {
    "list": (),
    "discard": ("--yes",),
    "reschedule": ("--yes", "--run-after", "1h"),
    "retry": ("--yes",),
    "purge": ("--yes",),
}
FILTERS = {
    "--group g": [1],
    "--limit-key k": [2],
    "--correlation-id c": [3],
    "--task one_or_two --argument first=42": [1, 3],
    "--task one_or_two --argument first=42 --argument second=x": [3],
    "--since 90m": [2, 3],
    "--until 90m": [1],
    "--since {middle} --older-than 30m": [2],
}


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("filters", FILTERS)
def test_filter_selects_the_same_calls_in_each_command(make_queue, clock, command, filters):
    make_queue("default")
    times = []
    for options, arguments in (
        ({"group_id": "g"}, [42]),
        ({"limit_key": "k"}, [420]),
        ({"correlation_id": "c"}, ["42", "x"]),
    ):
        clock.advance(3_600)
        times.append(localtime(timing.moment(timing.now_ms())).replace(tzinfo=None))
        one_or_two.using(**options).enqueue(*arguments)
        if command in ("retry", "purge"):
            Message.objects.claim("default")[0].reject("Broken")
    before = dict(Message.objects.values_list("pk", "state"))
    words = filters.format(middle=times[1].isoformat()).split()

    document = answer(command, "--queue", "default", *words, *COMMANDS[command])

    after = dict(Message.objects.values_list("pk", "state"))
    changed = [id for id in before if after.get(id) != before[id]]
    listed = [message["id"] for message in document.get("messages", ())]
    assert sorted(changed + listed) == FILTERS[filters]


def test_retrying_calls_are_discarded_without_those_that_are_not_due(queue):
    enqueue_and_claim("jobs").abandon(delay=60)
    later = Message.objects.enqueue("jobs", None, delay=60)

    assert answer("discard", "--queue", "jobs", "--state", "retrying", "--yes")["discarded"] == 1

    assert Message.objects.get(state="scheduled") == later


def test_reschedule_brings_calls_forward_only_on_request(queue, make_queue):
    make_queue("slow")
    enqueue_and_claim("jobs").defer()
    Message.objects.enqueue("jobs", None)
    next_week = Message.objects.enqueue("jobs", None, delay=7 * 86_400).visible_at
    postpone = ("reschedule", "--run-after", "1h", "--yes", "--queue")

    assert mqlite(*postpone, "jobs").splitlines()[:3] == [
        "1 call of queue jobs rescheduled.",
        "Kept because they are due later (--earlier brings them forward): #3",
        "Kept because their wait can end at any time (`mqlite pause` holds their queue back): #1",
    ]
    mqlite(*postpone, "jobs", "--into", "slow")
    assert Message.objects.get(queue="slow", visible_at=next_week).pk == 3
    mqlite(*postpone, "slow", "--earlier")
    assert Message.objects.get(pk=3).visible_at == Message.objects.get(pk=2).visible_at < next_week


def test_reschedule_reports_what_it_has_kept(queue, make_queue):
    make_queue("slow")
    enqueue_and_claim("jobs", group_id="a")
    Message.objects.enqueue("jobs", None, group_id="a")
    Message.objects.enqueue("jobs", None)

    text = failed("reschedule", 1, 2, 3, 9, "--into", "slow", "--yes")

    assert text.splitlines() == [
        "1 call rescheduled.",
        "Kept because a call of their group is running or stays behind: #2",
        "Kept because they are running: #1",
        "Finished or deleted: #9",
    ]
    assert Message.objects.get(queue="slow").pk == 3


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--queue default", "Nothing would change"),
        ("--priority 1", "Nothing is selected"),
        ("--queue default --priority 101", "#1 cannot be rescheduled: priority must be"),
        ("--queue default --into slw", "no queue 'slw'"),
        ("--queue default --run-after 2001-01-31T09:00", "is in the past"),
        ("--queue default --run-after 2001-01-31T09:00 --earlier", "is in the past"),
        ("--queue default --priority 1 --earlier", "needs --run-after"),
        ("--queue default --run-after soon", "Invalid time 'soon'"),
        ("--task one_or_two --argument frist=1 --priority 1", "did you mean 'first'"),
    ],
)
def test_invalid_reschedule_changes_nothing(make_queue, arguments, error):
    make_queue("default")
    one_or_two.enqueue(1)

    with pytest.raises(CommandError, match=f"(?i){error}"):
        mqlite("reschedule", *arguments.split(), "--yes")

    assert Message.objects.filter(state="ready", priority=0, queue="default").exists()


def test_retry_with_a_limit_moves_no_mail_in_place_of_a_kept_call(queue, make_queue):
    make_queue("slow")
    dead_letter("jobs", unique_key="taken")
    mail = dead_letter("jobs", b"{}", content_type=MAIL)
    Message.objects.enqueue("slow", None, unique_key="taken")

    with pytest.raises(CommandError, match="mail is sent only from"):
        mqlite("retry", "jobs", "--into", "slow", "--limit", 1)

    assert state_of(mail) == "dead_lettered"
