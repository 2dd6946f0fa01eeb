"""A retry runs what its row and its confirmation show, and nothing else."""

import html
import re

import pytest
from django.contrib.admin.models import LogEntry
from django.tasks import task

from django_mqlite.admin.messages.actions import RETRY
from django_mqlite.exceptions import Reject
from django_mqlite.message import CELERY, TASK
from django_mqlite.message.mail import MAIL
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from tests.integration.admin.pages import (
    ACROSS,
    DEAD_LETTERS,
    MAKERS,
    MESSAGES,
    STATE_OF_ACTION,
    act,
    groups,
    hidden_in,
    listed,
    page_of,
    text_of,
    texts,
    words_of,
)
from tests.support.operations import claim_ids, dead_letter, overwrite

pytestmark = pytest.mark.usefixtures("queue", "only_tasks", "clock")

ran = []


@task
def thumbnail(reason):
    ran.append(("thumbnail", reason))
    raise Reject(reason)


@task
def charge_card(reason):
    ran.append(("charge_card", reason))
    raise Reject(reason)


def failed(subject="shop.bill", reason="Bad", *, kind=TASK, error=None, text="", queue="jobs"):
    """Return the id of a dead letter with any values, as another program could write them."""
    id = dead_letter(queue).pk
    values = {"dead_letter_reason": reason, "dead_letter_description": text}
    values |= {"errors": [{"class": error}]} if error else {}
    overwrite(Message.objects.filter(pk=id), subject=subject, content_type=kind, **values)
    return id


def buttons(client):
    """Return the task and the cause of each group, with the URL of its button."""
    pattern = r'id="mqlite-group-\d+">(.*?)</th>.*?formaction="(.*?)"'
    rows = re.findall(pattern, text_of(client.get(DEAD_LETTERS)), re.DOTALL)
    return [(texts(label), DEAD_LETTERS + html.unescape(url)) for label, url in rows]


def ask(client, url=DEAD_LETTERS, action="redrive"):
    return client.post(url, {"action": action, **ACROSS}, follow=True)


def answer(client, question, url=DEAD_LETTERS, **options):
    return client.post(url, hidden_in(text_of(question)) | options, follow=True)


def counted(question):
    return list(map(texts, re.findall('<tr><td class="n mqlite-total">.*', text_of(question))))


def test_button_runs_no_other_task_and_no_other_reason(operator, make_queue):
    make_queue("default")
    for function, reason in [*[(thumbnail, "Bad")] * 2, (thumbnail, "Fraud"), (charge_card, "Bad")]:
        function.enqueue(reason)
    drain("default", raise_errors=False)
    ran.clear()
    label, url = buttons(operator)[0]

    answer(operator, ask(operator, url), url)
    drain("default", raise_errors=False)

    assert ran == [("thumbnail", "Bad")] * 2
    assert label == f"{__name__}.thumbnail Bad"


CAUSES = {
    "tasks": [{"subject": name} for name in ("a.bill", "b.bill", "bill", " bill", "", None)],
    "reasons": [{"reason": text} for text in ("-", "", None, "a&b=<", "x" * 900, "x" * 901)],
    "errors": [{}, {"error": "Bad"}, {"error": "E"}, {"error": "E", "reason": "Discarded"}],
    "kinds": [{"kind": kind} for kind in (TASK, CELERY, MAIL, None)],
    "handlers": [{"kind": "text/plain", "queue": name} for name in ("jobs", "other")],
    "celery": [{"kind": CELERY, "reason": "Rejected", "text": t} for t in ("a", "b", "", None)],
}


@pytest.mark.parametrize("name", CAUSES)
def test_each_cause_is_listed_and_retried_alone(operator, make_queue, name):
    make_queue("other")
    ids = [failed(**options) for options in CAUSES[name]]
    urls = [url for _, url in reversed(buttons(operator))]

    assert [listed(operator.get(url)) for url in urls] == [[id] for id in ids]
    answer(operator, ask(operator, urls[0]), urls[0])
    assert claim_ids("jobs") == ids[:1]
    assert "Nothing was retried" in words_of(ask(operator, urls[0]))


def test_long_reason_is_shown_in_full_but_is_not_in_the_url(operator):
    failed(reason="é" * 900 + "fraud")

    ((label, url),) = buttons(operator)

    assert label.endswith("éfraud")
    assert len(url) < 100
    assert "éfraud" in counted(ask(operator, url))[0]


def test_reason_of_celerys_reject_needs_the_permission_for_errors(operator, make_staff):
    failed(kind=CELERY, reason="Rejected", text="card 4242")
    clerk = make_staff("view_deadletter", "redrive_message")

    for client, shown in ((operator, "card 4242"), (clerk, "hidden")):
        assert groups(client.get(DEAD_LETTERS)) == [f"1 × Rejected · {shown}"]
        assert counted(ask(client)) == [f"1 shop.bill 1 × Rejected · {shown} jobs: 1"]


def test_list_and_confirmation_count_what_they_omit(operator, monkeypatch):
    monkeypatch.setattr("django_mqlite.operations.causes.IDS_PER_QUERY", 4)
    for number in range(22):
        failed(f"shop.task_{number}")
    for reason in "AABCDEFG":
        failed(reason=reason)

    first, *others, last = counted(ask(operator))

    assert "21 more groups" in words_of(operator.get(DEAD_LETTERS))
    assert first == "8 shop.bill 2 × A 1 × B 1 × C 1 × D 1 × E 2 more causes 1 × F 1 × G jobs: 8"
    assert (len(others), last) == (19, "3 of 3 other tasks")


def test_rare_reason_is_reachable_and_confirmed_first(operator, monkeypatch):
    monkeypatch.setattr("django_mqlite.admin.dead_letters.MAX_GROUPS", 9)
    monkeypatch.setattr("django_mqlite.admin.messages.task_counts.MAX_CAUSES", 6)
    failed("shop.other", "NotRetried", error="E")
    fraud = failed(reason="Fraud")
    for error in "ABCDEFGH" * 2:
        failed(reason="NotRetried", error=error)

    row, of_task = counted(ask(operator))[0], operator.get(DEAD_LETTERS, {"task": "shop.other"})

    assert listed(operator.get(dict(buttons(operator))["shop.bill Fraud"])) == [fraud]
    assert "1 more group is not shown. Filter by task" in words_of(operator.get(DEAD_LETTERS))
    assert groups(of_task) == ["1 × E · not retried"]
    assert "Retry all matching…" in words_of(of_task)
    assert row.startswith("17 shop.bill 1 × Fraud 2 × A")
    assert "4 more causes 2 × E · not retried Only the first 6 causes are listed." in row


@pytest.mark.parametrize(
    ("term", "options"),
    [
        ("stolen card", {"reason": "stolen card"}),
        ("no attempts left", {"reason": "MaxDeliveryCountExceeded"}),
        ("not retried", {"reason": "NotRetried"}),
        ("worker not responding", {"error": "LeaseExpired"}),
        ("stolen", {"kind": CELERY, "reason": "Rejected", "text": "stolen"}),
    ],
)
def test_search_finds_the_cause_that_a_row_shows(operator, term, options):
    id, _other = failed(**options), failed()

    assert listed(operator.get(DEAD_LETTERS, {"q": term}, follow=True)) == [id]


@pytest.mark.parametrize("logged", ["cause=shop.bill · Reject", "reason=…"])
def test_log_names_the_action_but_not_the_reason(operator, logged):
    failed(reason="card4242", error="Reject")
    url = buttons(operator)[0][1] if "cause" in logged else f"{DEAD_LETTERS}?reason=card4242"

    answer(operator, ask(operator, url), url)

    assert LogEntry.objects.get().object_repr == f"Retried: 1 failed task with {logged}"


def test_page_names_a_discard_and_shows_an_error_without_frames_once(operator):
    call = Message(pk=failed(reason="Discarded", text="while it was active"))
    error = {"class": "a.Timeout", "message": "too slow", "traceback": "a.Timeout: too slow\n"}
    overwrite(Message.objects.filter(pk=call.pk), errors=[error], message_id="abc")

    page = words_of(operator.get(page_of(call)))

    assert "Discarded while it was ready" in page
    assert "Result id abc" in page
    assert page.count("too slow") == 1


def test_question_groups_the_digits_of_its_count():
    assert (RETRY.question % {"count": 100_002}).startswith("Retry 100,002 failed tasks?")


def test_groups_admit_that_older_failures_are_not_counted(operator, monkeypatch):
    for module in ("operations.causes", "admin.messages.causes", "admin.dead_letters"):
        monkeypatch.setattr(f"django_mqlite.{module}.MAX_COUNTED", 2)
    for _ in range(3):
        failed()

    page = operator.get(DEAD_LETTERS)

    assert groups(page) == ["2+ × Bad"]
    assert "Only the newest 2 are grouped." in words_of(page)


@pytest.mark.parametrize(("action", "state"), [*STATE_OF_ACTION.items(), ("empty", "active")])
def test_every_confirmation_counts_by_task(operator, action, state):
    calls, url = [MAKERS[state]() for _ in range(3)], f"{MESSAGES}?queue=jobs"
    for call, name in zip(calls, ("a.bill", "b.bill", "b.bill"), strict=True):
        overwrite(Message.objects.filter(pk=call.pk), content_type=TASK, subject=name)

    matching, selected = ask(operator, url, action), act(operator, url, action, *calls[:2])

    assert [row[:8] for row in counted(matching)] == ["2 b.bill", "1 a.bill"]
    assert [row[:8] for row in counted(selected)] == ["1 a.bill", "1 b.bill"]


@pytest.mark.parametrize(
    "url", [DEAD_LETTERS, f"{DEAD_LETTERS}?error_class=E", f"{MESSAGES}?task=shop.bill"]
)
def test_retry_of_all_leaves_discarded_calls_alone(operator, url):
    *others, _discarded = (failed(reason=text, error="E") for text in ("Bad", None, "Discarded"))
    assert "Retry all 2… Delete all 3…" in words_of(operator.get(DEAD_LETTERS))

    question = ask(operator, url)
    pages = [question, answer(operator, question, url), ask(operator, url)]

    assert claim_ids("jobs") == others
    assert all("1 discarded call left alone" in words_of(page) for page in pages)


@pytest.mark.parametrize("way", ["selection", "group", "filter"])
def test_discarded_call_is_retried_deliberately(operator, way):
    id = failed(reason="Discarded")
    urls = {"group": buttons(operator)[0][1], "filter": f"{DEAD_LETTERS}?reason=Discarded"}
    url = urls.get(way, DEAD_LETTERS)

    question = ask(operator, url) if way in urls else act(operator, url, "redrive", Message(pk=id))
    answer(operator, question, url)

    assert "discarded on purpose" in words_of(question)
    assert claim_ids("jobs") == [id]


@pytest.mark.parametrize(
    ("kinds", "offered", "refused"),
    [
        ([MAIL], ["mqlite-mail", "mqlite-mail-bulk"], "jobs"),
        ([TASK, CELERY], ["other"], "mqlite-mail"),
        ([MAIL, None], [], "mqlite-mail"),
    ],
)
def test_unsuitable_queue_is_neither_offered_nor_accepted(
    operator, make_queue, group_queue, kinds, offered, refused
):
    make_queue("other")
    make_queue("mqlite-mail")
    make_queue("mqlite-mail-bulk")
    for kind in kinds:
        failed(kind=kind)

    question = ask(operator)
    refusal = answer(operator, question, into=refused)

    assert re.findall('<option value="([^"]+)"', text_of(question)) == offered
    assert f"Queue {refused} cannot run" in words_of(refusal)
    assert DeadLetter.objects.count() == len(kinds)


def test_mail_that_fails_after_the_question_does_not_affect_it(operator, make_queue, clock):
    make_queue("other")
    failed()
    question = ask(operator)
    clock.advance(1)
    mail = failed(kind=MAIL)

    answer(operator, question, into="other")

    assert (len(claim_ids("other")), DeadLetter.objects.get().pk) == (1, mail)


def test_group_of_dead_letters_without_a_time_is_shown(operator):
    failed(reason="Dated")
    overwrite(Message.objects.filter(pk=failed(reason="Undated")), finished_at=None)

    assert len(groups(operator.get(DEAD_LETTERS))) == 2
