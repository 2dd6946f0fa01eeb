"""The pages of a project that has only tasks: its words, tabs, errors and attempts."""

import html
import re

import pytest
from django.contrib.admin.models import LogEntry

from django_mqlite.admin import MessageAdmin
from django_mqlite.admin.messages import filters
from django_mqlite.admin.messages import tabs as tabs_module
from django_mqlite.admin.messages.attempts import emphasized
from django_mqlite.message import CELERY, TASK
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.statistics import queues
from django_mqlite.queue.upkeep.sweeps import expire, release_worker
from tests.integration.admin.pages import (
    ACROSS,
    DEAD_LETTERS,
    MAKERS,
    MESSAGES,
    QUEUES,
    act,
    action_of,
    completed,
    groups,
    hidden_in,
    listed,
    page_of,
    tabs,
    text_of,
    texts,
    words_of,
)
from tests.support.operations import (
    claim_one,
    dead_letter,
    enqueue_and_claim,
    give_back,
    reap,
    state_of,
)
from tests.support.task_runs import enqueue_call, json_call

pytestmark = pytest.mark.usefixtures("queue")

BROKER_WORDS = re.compile(
    r".{0,30}(?:message(?!s[/\\])|dead.letter|redriv|purge|\blease|deliver|claim|consumer|settle|`)",
    re.IGNORECASE,
)


def fail(*errors, call=None):
    """Return a call after a failed attempt for each error, on two workers in turn."""
    call = call or enqueue_call("shop.bill", order=7)
    for number, error in enumerate(errors):
        try:
            raise error
        except type(error):
            claim_one("jobs", worker=f"w{number % 2}").abandon(delay=0, error=error)
    return call


def attempts(client, call):
    rows = re.findall(r'class="mqlite-step">.*?(<strong>.*)', text_of(client.get(page_of(call))))
    return list(map(texts, rows))


def test_no_page_has_the_words_of_a_broker(admin_client, only_tasks):
    failed, running = fail(*[KeyError()] * 10), enqueue_call("shop.bill")
    claim_one("jobs")
    urls = [QUEUES, MESSAGES, f"{MESSAGES}?queue=jobs", DEAD_LETTERS, action_of(failed, "edit")]
    urls += [f"{QUEUES}jobs/change/", action_of(failed, "history")]
    actions = [(failed, "purge"), (running, "release"), (running, "discard")]

    pages = [admin_client.get(url) for url in (*urls, page_of(failed), page_of(running))]
    pages += [admin_client.post(action_of(*action)) for action in actions]
    pages += [admin_client.post(action_of(failed, "redrive"), follow=True)]

    assert BROKER_WORDS.findall(" ".join(map(words_of, pages))) == []


ENDINGS = {
    "expired lease": lambda call, clock: (clock.advance(3_600), reap()),
    "dead worker": lambda call, clock: release_worker(
        "default", "w", reason="its worker process is dead", limit=9
    ),
    "release": lambda call, clock: Message.objects.release(call.pk, seen=call.lease_fingerprint),
    "discard": lambda call, clock: Message.objects.discard(call.pk),
    "expiry": lambda call, clock: (give_back(call), clock.advance(9e5), expire("default", limit=9)),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_failure_without_an_exception_has_the_words_of_tasks(
    admin_client, only_tasks, make_queue, clock, ending
):
    make_queue("default", max_attempts=1)
    options = {"content_type": TASK, "subject": "shop.bill", "message_id": "a", "ttl": "1d"}
    call = Message.objects.enqueue("default", json_call(), **options)
    ENDINGS[ending](claim_one("default", worker="w"), clock)
    assert state_of(call) == "dead_lettered"
    matching = f"{DEAD_LETTERS}?reason={DeadLetter.objects.get().dead_letter_reason}"

    pages = [admin_client.get(url) for url in (QUEUES, MESSAGES, DEAD_LETTERS, page_of(call))]
    for url in re.findall('href="([^"]*)">All with', text_of(pages[-1])):
        assert listed(admin_client.get(url)) == [call.pk]
    pages += [admin_client.post(matching, {"action": "redrive", **ACROSS})]
    pages += [admin_client.post(matching, hidden_in(text_of(pages[-1])), follow=True)]

    logged = LogEntry.objects.values_list("object_repr", "change_message").get()
    assert BROKER_WORDS.findall(" ".join([*map(words_of, pages), *logged])) == []


def test_celery_task_counts_its_own_attempts(viewer):
    body = b'{"args": [], "kwargs": {}, "headers": {"retries": 3}}'
    call = enqueue_and_claim("jobs", body, content_type=CELERY, subject="shop.bill")
    call.reject("TaskFailed", error=KeyError())

    words = words_of(viewer.get(page_of(call)))

    assert "Celery did not retry" in words
    assert "Attempts used 4 Finished" in words


def test_commands_are_code_but_the_text_of_an_error_is_not(viewer, clock):
    head, behind = (Message.objects.enqueue("jobs", 1, group_id="a") for _ in range(2))
    claim_one("jobs").abandon(delay=60, error=OSError("no `<b>` in `users"))
    ready = Message.objects.enqueue(Queue.objects.create_queue("other").name, 1)

    for message in (head, behind):
        facts = text_of(viewer.get(page_of(message))).partition("</section>")[0]
        assert "no `&lt;b&gt;` in `users" in facts
    assert "<code>manage.py runworker</code>" in text_of(viewer.get(page_of(ready)))


def test_task_is_retried_even_where_messages_are_redriven(admin_client):
    task, letter = fail(*[KeyError()] * 10), dead_letter("jobs")

    assert "Retry Edit and retry… Delete…" in words_of(admin_client.get(page_of(task)))
    assert "Redrive Edit and redrive… Purge…" in words_of(admin_client.get(page_of(letter)))
    assert "Delete 1 failed task" in words_of(admin_client.post(action_of(task, "purge")))


def test_page_has_the_call_the_last_traceback_and_grouped_attempts(viewer):
    call = fail(TimeoutError("slow"), *(ConnectionError("503") for _ in range(9)))

    unfolded = texts(text_of(viewer.get(page_of(call))).partition("<details")[0])

    assert "bill(order=7) Failed 0 s ago, after using all 10 attempts" in unfolded
    assert (unfolded.count("order"), unfolded.count("raise error")) == (1, 1)
    assert attempts(viewer, call) == [
        "Attempt 10 ConnectionError, shown above 0 ms on w1",
        "Attempts 2–9 ConnectionError: 503 on 2 workers",
        "Attempt 1 TimeoutError: slow 0 ms on w0",
        "Enqueued",
    ]


def test_attempts_before_and_after_a_retry_have_their_own_rows(viewer):
    call = fail(*[KeyError()] * 10)
    DeadLetter.objects.redrive([call.pk])
    fail(KeyError(), KeyError(), call=call)
    claim_one("jobs", worker="w7")

    assert attempts(viewer, call)[:3] == [
        "Attempt 3 Running on w7",
        "Attempts 1–2 KeyError on 2 workers",
        "Attempts 1–10 KeyError on 2 workers",
    ]


@pytest.mark.parametrize(
    ("file", "is_own"),
    [
        ("/srv/shop/lib/<b>.py", True),
        ("/srv/.venv/lib/python3.13/site-packages/requests/api.py", False),
        ("/usr/lib/python3.13/contextlib.py", False),
        (r"C:\Python313\Lib\contextlib.py", False),
        ("<frozen runpy>", False),
    ],
)
def test_only_frames_outside_libraries_are_emphasized(file, is_own):
    traceback = f'Traceback:\n  File "{file}", line 1, in f\n    a < b\nKeyError: <i>'

    shown = emphasized(traceback)

    assert ("<b>    a &lt; b\n</b>" in shown) == is_own
    assert html.unescape(re.sub("<.*?>", "", shown)) == traceback


@pytest.mark.parametrize(("row", "retried"), [(0, [0, 1]), (1, [2])])
def test_button_retries_exactly_the_calls_of_its_row(
    operator, only_tasks, make_queue, row, retried
):
    make_queue("other")
    calls = [enqueue_and_claim(queue) for queue in ("jobs", "jobs", "jobs", "other")]
    for call, error in zip(calls, (KeyError(), KeyError(), None, KeyError()), strict=True):
        call.reject("Broken", error=error)
    page = operator.get(DEAD_LETTERS, {"queue": "jobs", "q": "", "since": ""})
    url = DEAD_LETTERS + html.unescape(re.findall('formaction="(.*?)"', text_of(page))[row])

    question = operator.post(url, {"action": "redrive", "select_across": 1, "_selected_action": 0})
    done = operator.post(url, hidden_in(text_of(question)))

    assert "Cause: Queue jobs · Broken" in words_of(question)
    assert done.url == f"{DEAD_LETTERS}?queue=jobs"
    assert groups(page) == ["2 × Broken · KeyError", "1 × Broken"]
    assert "Retry all 3… Delete all 3…" in words_of(page)
    assert [n for n, call in enumerate(calls) if state_of(call) == "active"] == retried


def test_discarded_call_is_named_in_its_row_and_before_a_retry(operator):
    call = fail(KeyError())
    Message.objects.discard(call.pk)

    assert "Discarded · KeyError" in words_of(operator.get(DEAD_LETTERS))
    assert "discarded on purpose" in words_of(act(operator, DEAD_LETTERS, "redrive", call))


@pytest.mark.parametrize("body", ['{"order": 8}', '{"args": 1, "kwargs": {}}', "[]", "order=8"])
def test_edit_that_is_no_call_keeps_the_failed_task(admin_client, body):
    call = fail(*[KeyError()] * 10)

    refused = admin_client.post(action_of(call, "edit"), {"format": "text", "body": body})
    assert "errorlist" in text_of(refused)
    assert state_of(call) == "dead_lettered"

    admin_client.post(action_of(call, "edit"), {"body": '{"args": [8], "kwargs": {}}'})
    assert claim_one("jobs").data["args"] == [8]


def test_retry_from_the_failed_task_is_in_its_history(admin_client):
    call = fail(*[KeyError()] * 10)

    admin_client.post(action_of(call, "redrive", "deadletter"))

    assert "Retried." in words_of(admin_client.get(action_of(call, "history")))


def test_task_cannot_be_retried_into_the_mail_queue(operator, make_queue):
    make_queue("other")
    make_queue("mqlite-mail")

    question = act(operator, DEAD_LETTERS, "redrive", fail(*[KeyError()] * 10))

    assert re.findall('<option value="(.*?)"', text_of(question)) == ["", "other"]


def test_error_without_a_class_is_listed_with_its_text(viewer):
    enqueue_and_claim("jobs").reject("Refused", error="card declined")

    assert "Refused: card declined" in words_of(viewer.get(DEAD_LETTERS))


def test_retrying_call_names_its_error_and_attempt(viewer):
    call = fail(OSError())
    claim_one("jobs").abandon(delay=4, error=KeyError())

    for url in (MESSAGES, page_of(call)):
        assert "Retrying in 4 s · KeyError in attempt 2 of 10" in words_of(viewer.get(url))


def test_subclass_without_the_body_shows_no_content(viewer, monkeypatch):
    call = fail(KeyError("secret"))
    monkeypatch.setattr(MessageAdmin, "get_fieldsets", lambda *_: [(None, {"fields": ["queue"]})])

    words = words_of(viewer.get(page_of(call)))

    assert ("bill(…)" in words, "secret" in words) == (True, False)


def test_filter_names_tasks_only_with_view_task(make_staff, monkeypatch):
    monkeypatch.setattr(filters, "defined_tasks", lambda: ["shop.bill"])

    assert "shop.bill" in words_of(make_staff("view_message", "view_task").get(MESSAGES))
    assert "shop.bill" not in words_of(make_staff("view_message").get(MESSAGES))


def test_eight_errors_are_shown_with_their_latest_call(viewer, django_assert_max_num_queries):
    for text in ("older", "latest"):
        for number in range(9):
            enqueue_and_claim("jobs").reject(
                "Broken", error=type(f"E{number}", (OSError,), {})(text)
            )

    with django_assert_max_num_queries(11):
        page = viewer.get(DEAD_LETTERS)

    assert len(groups(page)) == text_of(page).count("<span>latest</span>") == 9
    assert text_of(page).partition("1 more group<")[0].count("<span>latest</span>") == 8


def test_tabs_count_the_chosen_queue(viewer, only_tasks, make_queue):
    make_queue("other")
    for make in reversed(MAKERS.values()):
        make("jobs")
    enqueue_and_claim("other").abandon(delay=60)

    page = viewer.get(MESSAGES, {"queue": "jobs", "state": "locked"})

    assert " ".join(tabs(page)) == (
        "All Ready 1 Running 1 Retrying 0 Scheduled 1 Waiting 1 Completed 1 Failed 1"
    )
    assert f'href="{DEAD_LETTERS}?queue=jobs">Failed' in text_of(page)
    assert "Retrying 1" in tabs(viewer.get(MESSAGES))


def test_tabs_have_no_counts_that_ignore_a_filter_or_a_restriction(viewer, monkeypatch):
    assert tabs(viewer.get(MESSAGES, {"q": "a"}))[1] == "Ready"

    own = Message.objects.filter(queue="own")
    monkeypatch.setattr(MessageAdmin, "get_queryset", lambda self, request: own)

    assert tabs(viewer.get(MESSAGES))[1] == "Ready"


def test_pages_stop_counting_kept_results(viewer, monkeypatch):
    for module in (queues, tabs_module):
        monkeypatch.setattr(module, "MAX_FINISHED", 2)
    for _ in range(5):
        completed()
        dead_letter("jobs")

    (stats,) = queues.bounded_stats("default")

    assert (stats.counts["completed"], stats.counts["dead_lettered"]) == (3, 3)
    assert Queue.objects.stats_of("jobs").counts["completed"] == 5
    for url in (MESSAGES, f"{QUEUES}jobs/change/"):
        assert "Completed 2+ Dead letters 2+" in words_of(viewer.get(url))
