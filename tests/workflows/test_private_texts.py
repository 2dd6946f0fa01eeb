"""No page shows a text that derives from arguments to a user who may not see those arguments."""

import json
import re
from html import unescape
from urllib.parse import urlsplit

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission
from django.core.exceptions import ImproperlyConfigured
from django.urls import resolve, reverse

from django_mqlite.admin.messages.masking import MASK
from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.handlers import Handler
from django_mqlite.models import Message, Schedule
from django_mqlite.monitoring.health.failures import task_fails
from django_mqlite.monitoring.health.survey import Survey
from django_mqlite.monitoring.inspection import privacy
from django_mqlite.monitoring.statistics.task_counter import TaskCounter
from django_mqlite.monitoring.store.health import FailedMessage
from django_mqlite.timing import now_ms
from django_mqlite.workflows import send
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.store import STATE
from tests.integration.admin.conftest import make_staff  # noqa: F401 - a fixture
from tests.integration.admin.messages.test_dead_letter_actions import answer, ask
from tests.integration.admin.pages import (
    ACROSS,
    DEAD_LETTERS,
    MESSAGES,
    QUEUES,
    action_of,
    groups,
    hidden_in,
    listed,
    page_of,
    text_of,
    words_of,
)
from tests.integration.admin.test_links import links_of
from tests.support import task_runs
from tests.support.operations import claim_one, state_of
from tests.support.runs import mqlite
from tests.support.schedulable import dispatch

from . import marked
from .shown import message_of
from .test_admin import url_of

# ruff: noqa: F811 - the fixture above

MARK = "q_7"
"""Too short for a mask to find it in a text, unlike EMAIL. No CSRF token has an underscore."""
EMAIL = f"{MARK}mail"


@pytest.fixture(autouse=True)
def _project(default_queue, make_queue, settings):
    settings.MQLITE = {**marked.SETTINGS, "QUEUES": {"default": {}, "limited": {}, "ids": {}}}
    make_queue("limited", max_in_flight_per_key=1)
    make_queue("ids", dedup_window=60)


@pytest.fixture
def unmarked(monkeypatch):
    """The tasks mark no name."""
    monkeypatch.setattr(privacy, "_marks", lambda function: ())


@pytest.fixture
def staff(make_staff):
    """A user with every permission but `view_body`."""
    own = Permission.objects.filter(content_type__app_label="django_mqlite")
    return make_staff(*own.exclude(codename="view_body").values_list("codename", flat=True))


def in_doubt():
    """Return a run whose child was discarded while it ran."""
    result = marked.gathering.enqueue(EMAIL)
    marked.run()
    Message.objects.discard(claim_one("limited").pk)
    marked.run()
    return message_of(result)


def plant():
    in_doubt()
    Schedule.objects.create_schedule("s", every=60, task=marked.echo.module_path, args=[EMAIL])
    for flow in (
        marked.sleeping,
        marked.gathering,
        marked.failing,
        marked.undone,
        marked.reopenable,
    ):
        flow.enqueue(EMAIL)
    send(marked.waiting.enqueue(EMAIL), f"payed-{EMAIL}", EMAIL)
    marked.grouped.enqueue(EMAIL)
    marked.retried.enqueue(EMAIL)
    marked.grouped.enqueue(EMAIL)  # it waits behind the retry
    marked.run()
    marked.echo.enqueue(EMAIL)
    (letter := claim_one("default")).reject(EMAIL)  # without an error, its task shows the reason
    counter = TaskCounter()
    counter.add(letter.subject, "default", (now_ms(), letter.pk, "dead_lettered", 5, 5))
    task_runs.write(counter)
    marked.limited.enqueue(email=EMAIL)
    claim_one("limited", lock_duration=36_000)
    marked.echo.using(queue_name="ids", message_id=EMAIL, group_id=EMAIL).enqueue(EMAIL)


def pages(client):
    """Yield the URL and the text of each page that links lead to, and of the confirmations."""
    seen = {"/admin/", f"{MESSAGES}?runs=all"}
    for url in (pending := sorted(seen)):
        text = client.get(url).content.decode()
        yield url, text
        links = {*links_of(url, text), *(url + q for q in re.findall(r'"(\?step=[^"&]*)"', text))}
        links = {link for link in links - seen if link.count("?") < 2}
        seen |= links
        pending += sorted(links)
    for action in ("redrive", "purge"):
        yield action, text_of(client.post(DEAD_LETTERS, {"action": action, "index": 0} | ACROSS))


@pytest.mark.usefixtures("unmarked")
def test_no_page_has_the_mark_without_view_body(staff, admin_client, clock):
    plant()
    clock.advance(900)  # the overview has problems and warnings
    run = Message.objects.get(subject=marked.waiting.module_path)
    admin_client.post(url_of(run, "send"), {"name": f"other-{EMAIL}"})

    found = dict(pages(staff))

    assert [url for url, text in found.items() if MARK in url + text] == []
    views = {resolve(urlsplit(url).path).url_name for url in found if "/" in url}
    names = ("message_history", "message_extension", "deadletter_change", "queue_change")
    assert views >= {f"django_mqlite_{name}" for name in names}
    assert all(page_of(message) in found for message in Message.objects.all())
    assert any("?step=" in url for url in found)
    assert MARK not in str([*LogEntry.objects.values_list("change_message")])


@pytest.mark.parametrize(
    "masks", [None, pytest.param({"ADMIN_MASKED_KEYS": ["email"]}, marks=pytest.mark.exhaustive)]
)
def test_no_page_has_a_masked_argument(admin_client, settings, request, clock, masks):
    if masks:
        request.getfixturevalue("unmarked")
        settings.MQLITE = settings.MQLITE | masks
    plant()
    clock.advance(900)

    assert [url for url, text in pages(admin_client) if MARK in url + text] == []


@pytest.mark.usefixtures("unmarked")
@pytest.mark.parametrize("masks", [{}, {"ADMIN_MASKED_KEYS": ["password"]}])
def test_call_without_masked_values_has_its_keys_and_names(admin_client, settings, masks):
    settings.MQLITE = settings.MQLITE | masks
    letter, run = marked.grouped.enqueue(EMAIL), marked.waiting.enqueue(EMAIL)
    marked.run()

    page = words_of(admin_client.get(page_of(message_of(letter))))

    for text in (f"Group id inbox-{EMAIL}", f"id user-{EMAIL}", f"reason No account for {EMAIL}"):
        assert text in page
    assert f"load-{EMAIL}" in words_of(admin_client.get(page_of(message_of(run))))
    assert f"event “paid-{EMAIL}”" in words_of(admin_client.get(MESSAGES))
    response = admin_client.get(DEAD_LETTERS)
    assert groups(response) == [f"1 × No account for {EMAIL}"]
    cause = re.search(r'href="(\?cause=\w+)"', response.text)[1]
    asked = admin_client.post(f"{DEAD_LETTERS}{cause}&queue=default", {"action": "purge"} | ACROSS)
    assert words_of(asked).count(f"No account for {EMAIL}") == 2  # the filter, and the table


def mask_emails(text, message, part):
    return text.replace(f'"{EMAIL}"', '"…"')


@pytest.mark.usefixtures("unmarked")
@pytest.mark.parametrize(("email", "is_shown"), [(EMAIL, False), ("ann", True)])
def test_keys_are_hidden_if_admin_body_changes_the_body(admin_client, settings, email, is_shown):
    settings.MQLITE = settings.MQLITE | {"ADMIN_BODY": f"{__name__}.mask_emails"}

    page = text_of(admin_client.get(page_of(message_of(marked.grouped.enqueue(email)))))

    assert (f"inbox-{email}" in page) == is_shown


def test_keys_are_hidden_if_the_value_is_too_short_to_mask(admin_client):
    result = marked.grouped.using(correlation_id=f"c-{MARK}").enqueue(MARK)

    assert MARK not in text_of(admin_client.get(page_of(message_of(result))))


def test_keys_and_properties_of_a_plain_message_are_hidden(staff):
    keys = dict.fromkeys(("group_id", "message_id", "correlation_id", "reply_to"), EMAIL)
    Message.objects.enqueue("ids", 1, properties={"to": EMAIL}, **keys)
    claim_one("ids").reject(EMAIL)
    Message.objects.enqueue("ids", 2, unique_key=EMAIL)

    for url in (MESSAGES, DEAD_LETTERS, *map(page_of, Message.objects.all())):
        assert MARK not in text_of(staff.get(url))


def test_literals_and_random_ids_are_shown_to_everyone(staff):
    letter, run = marked.unmarked.enqueue("other"), marked.waiting.enqueue(EMAIL)
    marked.unmarked.enqueue("diagnosis")  # a literal, but not as a reason
    marked.deciding.enqueue()
    marked.run()

    assert sorted(groups(staff.get(DEAD_LETTERS))) == ["1 × (hidden) · Reject", "1 × NoAddress"]
    assert "“approved” or “rejected”" in words_of(staff.get(MESSAGES))
    assert letter.id in words_of(staff.get(page_of(message_of(letter))))
    steps = re.findall("<strong>(.*?)</strong>", text_of(staff.get(page_of(message_of(run)))))
    assert steps[-4:-1] == ["charge", "(hidden)", "(hidden)"]


def test_step_with_a_hidden_name_has_a_page_but_no_guessable_address(staff):
    result = marked.waiting.enqueue(EMAIL)
    marked.run()
    url = page_of(message_of(result))
    address = re.search(r'"(\?step=[^"]*)"', text_of(staff.get(url)))[1]

    assert "All steps" in words_of(staff.get(url + address))
    assert "All steps" not in words_of(staff.get(f"{url}?step=load-{EMAIL}"))


def test_step_with_a_hidden_name_can_be_resumed(staff):
    url = url_of(run := in_doubt(), "resume")
    page = text_of(staff.get(url))
    doubt = unescape(re.search(r'<option value="([^"]+)" selected', page)[1])

    staff.post(url, hidden_in(page) | {"doubts": doubt, "outcome": "done"})
    marked.run()

    assert MARK not in page + LogEntry.objects.get().change_message
    assert state_of(run) == "completed"


@pytest.mark.parametrize(
    "query", [f"group=inbox-{EMAIL}", f"correlation_id=user-{EMAIL}", "event=a"]
)
def test_filters_by_keys_need_view_body(staff, admin_client, query):
    marked.grouped.enqueue(EMAIL)

    assert "You may not use this filter" in text_of(staff.get(f"{MESSAGES}?{query}"))
    assert "You may not use" not in text_of(admin_client.get(f"{MESSAGES}?{query}"))


@pytest.mark.parametrize("task", [marked.unlock, marked.unlock_async])
def test_sensitive_variables_masks_whole_names(admin_client, task):
    by_position, by_name = task.enqueue("ann", MARK, True), task.enqueue("ann", pin=MARK)

    bodies = [admin_client.get(action_of(message_of(r), "body")) for r in (by_position, by_name)]

    assert [json.loads(body.content) for body in bodies] == [
        {"args": ["ann", MASK, True], "kwargs": {}},
        {"args": ["ann"], "kwargs": {"pin": MASK}},
    ]


def test_sensitive_variables_without_names_masks_every_argument(admin_client):
    marked.all_marked.enqueue(MARK, MARK, MARK, other=MARK)
    marked.all_marked_async.enqueue(MARK, pin=MARK)
    marked.wrapped.enqueue(MARK)

    for url in (MESSAGES, *map(page_of, Message.objects.all())):
        assert MARK not in text_of(admin_client.get(url))


def test_marked_argument_is_not_searched_or_edited_but_the_others_are(admin_client):
    secret, plain = map(
        message_of, (marked.unlock.enqueue("ann", MARK), marked.unmarked.enqueue(1))
    )
    Message.objects.all().discard()

    def found(**query):
        return listed(admin_client.get(MESSAGES, query))

    marked.all_marked.enqueue("bob", other=MARK)

    assert found(argument=f"other={MARK}") == []
    assert found(contains=MARK) == found(argument=f"pin={MARK}") == []
    assert found(contains="ann") == found(contains="user='ann'") == [secret.pk]
    assert found(argument="user=ann") == [secret.pk]
    assert admin_client.get(action_of(secret, "edit")).status_code == 403
    assert admin_client.get(action_of(plain, "edit")).status_code == 200


def test_list_command_omits_the_arguments_of_a_task_that_marks_names():
    marked.unlock.enqueue("ann", MARK)
    marked.unmarked.enqueue("seen")

    text = mqlite("list")

    assert "unlock(…)" in text
    assert "unmarked(kind='seen')" in text


@pytest.mark.parametrize("is_marked", [False, True])
def test_error_of_a_schedule_is_hidden_with_its_arguments(
    staff, admin_client, monkeypatch, request, clock, is_marked
):
    def refuse(*args, **options):
        raise ValueError(f"no address {EMAIL}")

    if not is_marked:
        request.getfixturevalue("unmarked")
    Schedule.objects.create_schedule("s", every=60, task=marked.echo.module_path, args=[EMAIL])
    monkeypatch.setattr(type(Message.objects), "enqueue", refuse)
    for _ in range(5):
        dispatch()
        clock.advance(60)
    url = reverse("admin:django_mqlite_schedule_changelist")

    def texts(client):
        refusal = client.post(url, {"action": "run", "schedule": "s"}, follow=True)
        return [
            words_of(refusal).partition("Nothing was")[2][:80],
            *map(text_of, map(client.get, (url, QUEUES))),
        ]

    assert [MARK in text for text in texts(staff)] == [False] * 3
    assert [MARK in text for text in texts(admin_client)] == [not is_marked] * 3


def test_health_names_only_a_fixed_reason():
    call = FailedMessage(**dict.fromkeys(FailedMessage._fields) | {"id": 1, "queue": "ids"})

    with privacy.reader_sees(lambda content_type, task: False):
        texts = [
            task_fails(Survey("default"), call._replace(reason=r), 3, 1).text
            for r in (EMAIL, "Rejected")
        ]

    assert [text.rpartition(" with ")[2] for text in texts] == ["(hidden).", "Rejected."]


@pytest.mark.usefixtures("unmarked")
@pytest.mark.parametrize(
    ("query", "logged"),
    [
        (f"q=user-{EMAIL}", "search=…"),
        (f"group=inbox-{EMAIL}", "group=…"),
    ],
)
def test_log_has_no_filter_that_can_derive_from_arguments(admin_client, query, logged):
    marked.grouped.enqueue(EMAIL)
    marked.run()

    answer(admin_client, ask(admin_client, "purge", query), query)

    assert LogEntry.objects.get().object_repr.endswith(logged)


def test_call_does_not_quote_the_error_of_a_masked_one_before_it(admin_client):
    marked.retried.using(group_id="both").enqueue(EMAIL)
    marked.run()
    result = marked.follower.using(group_id="both").enqueue("ann")

    page = words_of(admin_client.get(page_of(message_of(result))))

    assert "failed with OSError" in page
    assert MARK not in page


def test_warning_of_a_run_is_hidden_because_it_names_a_step(staff):
    result = marked.sleeping.enqueue(EMAIL)
    marked.run()
    state = Step.objects.filter(name=STATE)
    state.update(value=json.dumps(json.loads(state.get().value) | {"warning": EMAIL}))

    page = text_of(staff.get(page_of(message_of(result))))

    assert "postponed. (hidden)" in page
    assert MARK not in page


@pytest.mark.usefixtures("unmarked")
def test_advice_follows_a_project_that_hides_the_body_of_one_run(admin_client, monkeypatch):
    result = marked.reopenable.enqueue(EMAIL)
    marked.run()
    url = page_of(message_of(result))
    assert f"--step=pay-{EMAIL}" in text_of(admin_client.get(url))

    monkeypatch.setattr(
        MessageAdmin, "has_view_body_permission", lambda self, request, obj=None: not obj
    )

    assert MARK not in text_of(admin_client.get(url))


def test_literal_reason_of_a_handler_is_shown(staff, monkeypatch):
    handlers = {"ids": Handler(queue="ids", function=marked.handle)}
    monkeypatch.setattr("django_mqlite.handlers._handlers", handlers)
    Message.objects.enqueue("ids", 1)
    claim_one("ids").reject("NoAddress")

    assert groups(staff.get(DEAD_LETTERS)) == ["1 × NoAddress"]


def test_key_that_matches_a_mask_is_hidden(admin_client, settings):
    settings.MQLITE = settings.MQLITE | {"ADMIN_MASKED_KEYS": ["token"]}
    result = marked.follower.using(group_id=f"token={EMAIL}").enqueue("ann")

    assert MARK not in text_of(admin_client.get(page_of(message_of(result))))


def test_parent_and_child_do_not_reveal_each_others_arguments(admin_client):
    marked.delegating.enqueue(EMAIL)
    marked.looking_up.enqueue(list(EMAIL))
    marked.run()

    for url in (DEAD_LETTERS, *map(page_of, Message.objects.all())):
        assert MARK not in text_of(admin_client.get(url))
    assert "failed: NoAddress in #" in words_of(admin_client.get(DEAD_LETTERS))


def test_pages_open_if_the_tasks_of_the_project_cannot_be_listed(admin_client, monkeypatch):
    def fail():
        raise ImproperlyConfigured("a module is broken")

    marked.delegating.enqueue(EMAIL)
    marked.run()
    monkeypatch.setattr("django_mqlite.task_backend.catalog.defined_tasks", fail)

    for url in (f"{QUEUES}limited/change/", *map(page_of, Message.objects.all())):
        assert admin_client.get(url).status_code == 200
