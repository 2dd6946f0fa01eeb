"""The lists, the reports of actions and the commands say what has happened, and what has not."""

import io

import pytest
from django.contrib.messages import get_messages

from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.queue.delivery.cancellation_leases import end_cancellations
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    MESSAGES,
    act,
    action_of,
    groups,
    hidden_in,
    listed,
    page_of,
    text_of,
    words_of,
)
from tests.integration.mqlite_command.calls import mqlite
from tests.integration.tasks import calls
from tests.support.operations import claim_as_worker, deferred, enqueue_and_claim
from tests.support.task_runs import enqueue_call

pytestmark = pytest.mark.usefixtures("queue", "clock")


def press(client, message, action, **fields):
    """Press a button of a call's page; return the level and the text of each report."""
    response = client.post(action_of(message, action), {"confirmed": "yes", **fields})
    reports = [f"{note.level_tag}: {note}" for note in get_messages(response.wsgi_request)]
    client.get(response.url)
    return reports


def running(**options):
    Message.objects.enqueue("jobs", 1, **options)
    return claim_as_worker("jobs")[0]


def waits(call, discarded):
    reason = f"waits until the code of the discarded #{discarded.pk} has stopped on w1"
    return f"#{call.pk} cannot start yet: {reason}."


@pytest.fixture
def retried():
    """A call that a worker has put back, because its discarded attempt is still running."""
    call = running()
    Message.objects.discard(call.pk)
    Message.objects.filter(pk=call.pk).retry(discarded=True)
    assert claim_as_worker("jobs") == []
    return call


# Code that has not stopped


def test_discarded_call_is_shown_as_running_until_its_code_stops(operator):
    call = running()
    urls = (MESSAGES, DEAD_LETTERS, page_of(call))

    reports = press(operator, call, "discard")

    assert reports[1] == f"warning: The code of #{call.pk} is still running on w1."
    assert all("its code is still running" in words_of(operator.get(url)) for url in urls)
    assert "its code is still running on w1" in mqlite("why", call.pk)
    end_cancellations("default", [call.claimed_token])
    assert not any("still running" in words_of(operator.get(url)) for url in urls)
    assert "still running" not in mqlite("why", call.pk)


def test_run_now_names_the_attempt_that_a_call_waits_for(operator, retried):
    assert "when its previous attempt has stopped" in words_of(operator.get(MESSAGES))

    assert press(operator, retried, "run_now") == [f"warning: {waits(retried, retried)}"]

    assert "when its previous attempt has stopped" in words_of(operator.get(MESSAGES))
    assert Message.objects.explain(retried.pk).code == "behind_discarded"


def test_bulk_run_now_names_only_the_calls_that_wait(operator, retried):
    other = Message.objects.enqueue("jobs", 1, delay=60)
    question = text_of(act(operator, MESSAGES, "run_now", retried, other))

    words = words_of(operator.post(MESSAGES, hidden_in(question), follow=True))

    assert waits(retried, retried) in words
    assert words.count("cannot start yet") == 1


@pytest.mark.parametrize("place", [{"group_id": "g"}, {"unique_key": "k"}])
def test_successor_names_the_discarded_call_before_any_claim(operator, place):
    discarded = running(**place)
    Message.objects.discard(discarded.pk)
    call = Message.objects.enqueue("jobs", 1, delay=60, **place)

    assert waits(call, discarded) in mqlite("run-now", call.pk)

    assert f"when the code of #{discarded.pk} has stopped" in words_of(operator.get(MESSAGES))


def test_commands_name_the_code_that_is_still_running(clock):
    first, second, notes = running(), running(), io.StringIO()
    text = "The code of #{} is still running on w1."

    assert text.format(first.pk) in mqlite("discard", first.pk, "--yes")
    clock.advance(1)  # a retry waits for every call of its worker that was discarded with it
    Message.objects.enqueue("jobs", 1)
    assert text.format(second.pk) in mqlite("discard", "--queue", "jobs", "--yes")
    mqlite("retry", "--id", first.pk, stderr=notes)
    assert waits(first, first) in notes.getvalue()


def test_activation_names_a_paused_queue(operator, queue):
    first, second = deferred("jobs"), deferred("jobs")
    queue.pause()
    text = "#{} cannot start yet: its queue jobs is paused."

    assert text.format(first.pk) in mqlite("activate", first.pk)
    assert press(operator, second, "activate")[1] == f"warning: {text.format(second.pk)}"


# Skipped calls


def test_skipped_running_call_is_reported_as_running(operator):
    selected = [running(), Message.objects.enqueue("jobs", 1)]

    question = act(operator, MESSAGES, "reschedule", *selected)
    fields = hidden_in(text_of(question)) | {"run_after": "1h"}

    for words in map(words_of, (question, operator.post(MESSAGES, fields, follow=True))):
        assert "1 message skipped: it is running." in words
        assert words.count("skipped") == 1


def test_refused_move_says_that_nothing_has_moved(operator, make_queue):
    make_queue("other")
    make_queue("grouped", ordering_mode="group_fifo")
    call, _duplicate = (Message.objects.enqueue(q, 1, unique_key="k") for q in ("jobs", "other"))
    other = Message.objects.enqueue("jobs", 1, group_id="g", priority=0)

    assert press(operator, call, "reschedule", into="other")[0] == "error: Nothing was changed."
    refused = operator.post(action_of(other, "reschedule"), {"confirmed": "yes", "priority": 1})
    assert "Nothing was changed: " in words_of(refused)


def test_discarded_calls_of_a_task_are_one_group(viewer):
    options = {"content_type": TASK, "subject": "shop.send_webhook"}
    discarded = [enqueue_and_claim("jobs", 1, **options), enqueue_call("shop.send_webhook")]
    Message.objects.all().discard()

    page = viewer.get(DEAD_LETTERS)

    assert groups(page) == ["2 × Discarded"]
    url = DEAD_LETTERS + page.context["groups"][0]["url"]
    assert sorted(listed(viewer.get(url))) == [call.pk for call in discarded]


# Text in body or errors


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
def test_search_finds_what_the_pages_show(viewer, url):
    task, name = calls.echo.module_path, 'The "Best" Shop'
    call = Message.objects.enqueue(
        "jobs",
        {"args": [], "kwargs": {"order_id": 17, "shop": name, "paid": True}},
        content_type=TASK,
        subject="shop.bill",
    )
    by_position = enqueue_call(task, 17)
    enqueue_call("shop.bill", order_id=18, total=17, note="order_id")
    Message.objects.all().discard()

    def found(text):
        return listed(viewer.get(url, {"contains": text}))

    texts = ["order_id=17", " order_id=17\t", f" {name} ", f"shop='{name}'", "paid=True"]
    for text in (*texts, "bill(order_id=17, shop=", '"order_id": 17'):
        assert found(text) == [call.pk], text
    assert found("echo(value=17)") == [by_position.pk]
    assert found("order_id=19") == []
    assert len(found("  ")) == 3


def test_search_ignores_the_timestamps_of_errors(viewer, clock):
    enqueue_and_claim("jobs", 1).reject("Broken", error=ValueError("no"))

    assert listed(viewer.get(DEAD_LETTERS, {"contains": str(clock.ms)[:4]})) == []
