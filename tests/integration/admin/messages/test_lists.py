"""The lists of queues, messages and dead letters."""

import html
import re

import pytest
from django.db import connection
from django.utils import timezone

from django_mqlite import Reject
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection import find
from tests.integration.admin.pages import (
    DEAD_LETTERS,
    LISTS,
    MESSAGES,
    confirmation,
    groups,
    listed,
    page_of,
    text_of,
    texts,
    words_of,
)
from tests.support.operations import (
    claim_one,
    dead_letter,
    deferred,
    enqueue_and_claim,
    overwrite,
    state_of,
)

NEXT = re.compile(r'<a href="([^"]*)" rel="next"')


@pytest.mark.parametrize("url", LISTS)
def test_lists_of_an_empty_database_are_empty(viewer, url):
    assert "errornote" not in text_of(viewer.get(url))


@pytest.fixture
def messages(queue, make_queue, clock):
    """Messages of several queues, states and reasons, by name."""
    make_queue("others")
    messages = {
        "order": Message.objects.enqueue(
            "jobs", 1, message_id="order-4711", correlation_id="trace-9", subject="order shipped"
        ),
        "urgent": Message.objects.enqueue("jobs", 2, priority=5),
        "later": Message.objects.enqueue("jobs", 3, delay=5),
        "other": Message.objects.enqueue("others", 4),
    }
    make_queue("dead")
    for name, reason, group in (("stock", "NoStock", "a"), ("card", "NoCard", "b")):
        clock.advance(1)
        messages[name] = enqueue_and_claim("dead", 5, group_id=group)
        messages[name].reject(reason)
    return messages


MESSAGE_LISTS = [
    ("", "card stock other later urgent order"),
    ("queue=jobs&state=active", "urgent order"),
    ("queue=jobs&state=scheduled", "later"),
    ("queue=jobs&state=locked", ""),
    ("queue=nowhere", ""),
    ("state=active", "urgent order other"),
    ("group=a", "stock"),
    *((f"q={term}", "order") for term in ("{id}", "order-4711", "trace-9", "order sh")),
    *((f"q={term}", "") for term in ("9" * 19, "9" * 30, "9" * 5_000, "²", "%25", "'; --", "%00")),
]
DEAD_LETTER_LISTS = [
    ("", "card stock"),
    ("queue=dead&reason=NoStock", "stock"),
    ("reason=NoStock&group=a", "stock"),
    ("reason=NoStock&group=b", ""),
    ("reason=No", ""),
    ("queue=jobs&queue=", "card stock"),
]


ROWS = [
    *((MESSAGES, *row) for row in MESSAGE_LISTS),
    *((DEAD_LETTERS, *row) for row in DEAD_LETTER_LISTS),
]


@pytest.mark.parametrize(("url", "query", "names"), ROWS, ids=range(len(ROWS)))
def test_list_has_matching_messages_in_order(viewer, messages, url, query, names):
    query = query.format(id=messages["order"].pk)

    assert listed(viewer.get(f"{url}?{query}")) == [messages[name].pk for name in names.split()]


@pytest.mark.parametrize("name", ["task", "reason"])
def test_filter_with_a_nul_character_is_refused(viewer, name):
    assert viewer.get(f"{DEAD_LETTERS}?{name}=%00").status_code == 400


@pytest.mark.parametrize("query", ["", "queue=jobs", "state=active", "group=g", "q=same"])
def test_pages_continue_without_counting_rows(viewer, queue, django_assert_max_num_queries, query):
    for number in range(120):
        Message.objects.enqueue("jobs", number, subject="same", group_id="g")

    url, pages, ids = f"{MESSAGES}?{query}", [], []
    with django_assert_max_num_queries(42) as queries:
        while url:
            response = viewer.get(url)
            pages.append(text_of(response))
            ids += listed(response)
            following = NEXT.search(pages[-1])
            url = following and MESSAGES + html.unescape(following[1])

    assert (len(pages), len(ids), len(set(ids))) == (3, 120, 120)
    assert not any("COUNT(" in query["sql"] for query in queries)
    assert ['rel="first"' in page for page in pages] == [False, True, True]
    assert "End of list" in pages[-1]


@pytest.mark.parametrize("place", ["0", "-3", "9" * 25, "x", "1-", "99-1"])
@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS, DEAD_LETTERS + "?reason=x"])
def test_invalid_position_leads_back_to_the_list(viewer, queue, url, place):
    separator = "&" if "?" in url else "?"

    assert viewer.get(f"{url}{separator}p={place}", follow=True).status_code == 200


def test_filter_form_keeps_the_other_filters(viewer, queue):
    page = text_of(viewer.get(f"{MESSAGES}?queue=jobs&state=active&q=x&since=1h&p=0-1"))

    form = page[page.index('id="mqlite-find"') : page.index('id="changelist"')]
    assert '<option value="jobs" selected>' in form
    assert re.findall(r'type="(\w+)" name="(\w+)" value="(\w+)"', form) == [
        ("search", "q", "x"), ("hidden", "state", "active"), ("text", "since", "1h"),
    ]  # fmt: skip
    summary = re.search("<details><summary>(.*?)</summary>", form)[1]  # closed, to show the rows
    assert re.sub("<[^>]*>", "", summary) == "More filters Enqueued since: 1h"
    assert 'name="p"' not in form


def test_lists_read_no_body_and_no_lock_token(viewer, queue, django_assert_max_num_queries):
    enqueue_and_claim("jobs", "secret body")
    dead_letter("jobs")

    with django_assert_max_num_queries(20) as queries:
        viewer.get(MESSAGES)
        viewer.get(DEAD_LETTERS)

    sql = " ".join(query["sql"] for query in queries)
    assert '"mqlite_messages"."subject"' in sql
    assert '"mqlite_messages"."body"' not in sql
    assert '"mqlite_messages"."lock_token"' not in sql


@pytest.mark.parametrize("url", LISTS)
@pytest.mark.parametrize(
    "query", ["", "queue=jobs", "state=active", "state=locked", "group=a", "q=x", "queue=jobs&q=1"]
)
def test_list_needs_no_query_per_row(
    operator, queue, make_queue, url, query, django_assert_max_num_queries
):
    for number in range(12):
        make_queue(f"queue-{number}")
        dead_letter(f"queue-{number}")
    Message.objects.enqueue("jobs", 1)

    # The overview also looks for problems, and reads the counts of tasks.
    for_problems = 15 + 6 * (connection.vendor == "postgresql") if url.endswith("/queue/") else 0

    for_errors = url == DEAD_LETTERS  # their groups, or the search for a class

    with django_assert_max_num_queries(10 + for_problems + for_errors):
        operator.get(f"{url}?{query}")


def test_dead_letters_are_listed_with_their_last_error(viewer, queue):
    message = enqueue_and_claim("jobs", 1)
    message.abandon(delay=0, error=ValueError("the first error"))
    claim_one("jobs").reject("NoStock", "article 17 is out", error=ValueError("the last error"))

    page = text_of(viewer.get(DEAD_LETTERS))

    assert "NoStock · ValueError: the last error" in texts(page)
    assert "the first error" not in page
    own_page = words_of(viewer.get(page_of(message))).partition("Stored fields")[0]
    assert re.search("with the reason NoStock .* article 17 is out", own_page)


def test_dead_letters_are_counted_and_filtered_by_error_class(viewer, queue, make_queue):
    make_queue("other")
    for error in (KeyError("id"), ConnectionRefusedError(111, "refused"), KeyError("name")):
        enqueue_and_claim("jobs", 1).reject("Broken", error=error)
    enqueue_and_claim("other", 1).reject("Invalid")

    page, of_queue = viewer.get(DEAD_LETTERS), viewer.get(DEAD_LETTERS, {"queue": "jobs"})

    assert "KeyError: 'id'" in words_of(page)
    assert groups(page) == [
        "2 × Broken · KeyError",
        "1 × Invalid",
        "1 × Broken · ConnectionRefusedError",
    ]
    assert groups(of_queue) == ["2 × Broken · KeyError", "1 × Broken · ConnectionRefusedError"]
    assert re.search(r'<a href="\?cause=\w+&amp;queue=jobs">', text_of(of_queue))
    filtered = viewer.get(DEAD_LETTERS, {"error_class": "KeyError"})
    assert len(listed(filtered)) == 2
    assert groups(filtered) == []
    assert listed(viewer.get(DEAD_LETTERS, {"error_class": "Key"})) == []


def test_error_counts_of_an_unknown_queue_are_left_out(viewer, queue):
    enqueue_and_claim("jobs", 1).reject("Broken", error=KeyError("id"))

    assert groups(viewer.get(DEAD_LETTERS, {"queue": "nope"})) == []


def test_error_equal_to_the_description_is_listed_once(viewer, make_queue, clock):
    make_queue("jobs", max_attempts=1)
    enqueue_and_claim("jobs", 1).abandon(error=ValueError("the stock is out"))

    assert (
        text_of(viewer.get(DEAD_LETTERS)).partition("result_list")[2].count("the stock is out") == 1
    )


@pytest.fixture
def one_of_each(make_queue, clock):
    """A message of each state, the oldest 10 s old, and one that waits behind another."""
    make_queue("jobs", retain_completed=60)
    message = enqueue_and_claim("jobs", 1)
    message.complete()
    overwrite(Message.objects.filter(pk=message.pk), result={"rows": 7})
    dead_letter("jobs")
    enqueue_and_claim("jobs", 1).abandon(delay=60, error=KeyError("template_id"))
    Message.objects.enqueue("jobs", 1, group_id="a")
    held = claim_one("jobs", worker="host-a:7")
    Message.objects.enqueue("jobs", 2, group_id="a")
    clock.advance(10)
    return held


@pytest.mark.parametrize(
    ("state", "phrase"),
    [
        ("active", "Blocked behind #{head}"),
        ("locked", "Running for 10 s"),
        ("retrying", "Retrying in 50 s · KeyError"),
        ("not_due", "Scheduled in 7 d"),
        ("waiting", "Waiting to be activated"),
        ("completed", "Completed 10 s ago"),
        ("dead_lettered", "Dead-lettered 10 s ago · Broken"),
    ],
)
def test_one_phrase_continues_the_state(viewer, one_of_each, state, phrase):
    deferred("jobs")
    Message.objects.enqueue("jobs", 1, delay=7 * 86_400 - 5)

    for query in ({}, {"state": state}):
        words = words_of(viewer.get(MESSAGES, query))
        assert "Message State Queue Enqueued Id" in words
        assert f"{phrase.format(head=one_of_each.pk)} jobs" in words


@pytest.fixture
def of_three_times(queue, clock):
    """A message and a dead letter of each of three hours, the last hour last."""
    messages = []
    for _ in range(3):
        messages.append((Message.objects.enqueue("jobs", 1, priority=-1), dead_letter("jobs")))
        clock.advance(3600)
    return messages


@pytest.mark.parametrize(
    ("query", "hours"),
    [
        ({"since": "1h"}, {2}),
        ({"since": "2h"}, {1, 2}),
        ({"until": "2h"}, {0}),
        ({"since": "3h", "until": "1h"}, {0, 1}),
        ({"since": "3h", "until": "1h", "queue": "jobs"}, {0, 1}),
    ],
)
@pytest.mark.parametrize("place", [0, 1])
def test_list_is_filtered_by_time(viewer, of_three_times, query, hours, place):
    url = (MESSAGES, DEAD_LETTERS)[place]
    states = {"state": "active"} if place == 0 else {}

    ids = listed(viewer.get(url, query | states))

    assert set(ids) == {of_three_times[hour][place].pk for hour in hours}


def test_local_time_of_a_filter_is_in_the_current_time_zone(viewer, queue, clock, settings):
    settings.TIME_ZONE = "Europe/Berlin"
    first = Message.objects.enqueue("jobs", 1)
    clock.advance(60)
    second = Message.objects.enqueue("jobs", 1)
    local = timezone.localtime(clock.now).strftime("%Y-%m-%dT%H:%M")

    assert listed(viewer.get(MESSAGES, {"since": local})) == [second.pk]
    assert listed(viewer.get(MESSAGES, {"until": local})) == [first.pk]


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
@pytest.mark.parametrize(
    "value", ["yesterday", "5w", "9" * 30, "2024-13-01T00:00", "0001-01-01T00:00"]
)
def test_invalid_time_leads_back_to_the_list(viewer, queue, url, value):
    assert viewer.get(url, {"since": value}, follow=True).status_code == 200


def test_actions_on_all_matching_keep_to_the_time(operator, of_three_times):
    url = f"{MESSAGES}?state=active&since=1h"
    fields = {"action": "discard", "select_across": "1", "_selected_action": "0"}

    assert "Discard 1 message?" in text_of(operator.post(url, fields))


def test_list_is_filtered_by_worker(viewer, queue):
    first = enqueue_and_claim("jobs", 1)
    overwrite(Message.objects.filter(pk=first.pk), locked_by="host-a:7")
    enqueue_and_claim("jobs", 1)

    page = text_of(viewer.get(page_of(first)))

    url = f"{MESSAGES}?state=locked&amp;worker=host-a%3A7"
    assert url in page
    assert listed(viewer.get(html.unescape(url))) == [first.pk]


def test_text_is_found_in_bodies_and_errors(viewer, queue):
    body = Message.objects.enqueue("jobs", {"to": "ada@example.com"}, priority=-1)
    letter = enqueue_and_claim("jobs", 1)
    letter.reject("Refused", error=ValueError("ada@example.com"))
    Message.objects.enqueue("jobs", 1)

    assert listed(viewer.get(MESSAGES, {"contains": "ada@"})) == [letter.pk, body.pk]
    assert listed(viewer.get(MESSAGES, {"contains": "ada@", "state": "active"})) == [body.pk]
    assert listed(viewer.get(DEAD_LETTERS, {"contains": "ada@"})) == [letter.pk]
    query = {"contains": "ada@", "error_class": "ValueError", "since": "1h"}
    assert listed(viewer.get(DEAD_LETTERS, query)) == [letter.pk]
    assert listed(viewer.get(DEAD_LETTERS, query | {"error_class": "KeyError"})) == []


def test_search_in_contents_says_where_it_stopped(viewer, queue, monkeypatch):
    monkeypatch.setattr(find, "MAX_SEARCHED", 100)
    rare = Message.objects.enqueue("jobs", "rare")
    Message.objects.enqueue_many("jobs", [1] * 150)

    page = text_of(viewer.get(MESSAGES, {"contains": "rare"}))
    assert "The search stopped after 100 rows." in page
    (url,) = re.findall(r'<a href="([^"]*)">Continue the search', page)

    assert listed(viewer.get(MESSAGES + html.unescape(url))) == [rare.pk]


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
def test_contents_are_searched_only_by_users_who_may_see_them(
    make_staff, viewer, queue, url, settings, caplog
):
    dead_letter("jobs", "secret")
    blind = make_staff("view_message", "view_deadletter")

    assert 'name="contains"' in text_of(viewer.get(url))
    assert 'name="contains"' not in text_of(blind.get(url))
    assert listed(blind.get(url, {"contains": "secret"})) == []
    settings.MQLITE = {"ADMIN_BODY": "tests.integration.admin.masking.mask"}
    assert listed(viewer.get(url, {"contains": "secret"})) == []


def test_search_in_contents_offers_no_action_on_all_that_match(operator, queue):
    """Such an action would ignore the text."""
    letter = dead_letter("jobs", "secret")
    url = f"{DEAD_LETTERS}?contains=secret"
    fields = {"action": "purge", "select_across": "1", "_selected_action": "0"}

    assert "Purge all" in text_of(operator.get(DEAD_LETTERS))
    assert "Purge all" not in text_of(operator.get(url))
    operator.post(url, fields | confirmation())

    assert state_of(letter) == "dead_lettered"


def test_empty_list_names_what_was_looked_for(viewer, queue):
    query = {"queue": "jobs", "state": "dead_lettered", "group": "<a>", "q": "order"}

    page = text_of(viewer.get(MESSAGES, query))

    for text in ("Queue: <strong>jobs", "State: <strong>Dead letters", "Group: <strong>&lt;a&gt;"):
        assert text in page
    assert "Search: <strong>order" in page
    assert "There is nothing in this list." in text_of(viewer.get(MESSAGES))


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
def test_search_for_a_deleted_message_says_what_why_says(viewer, queue, url):
    message = enqueue_and_claim("jobs", 1)
    message.complete()

    page = text_of(viewer.get(url, {"q": message.pk}))

    assert f"#{message.pk}: {Message.objects.explain(message.pk).text}" in page


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
@pytest.mark.parametrize("lookup", ["lock_token__startswith", "body__contains", "state__in"])
def test_query_string_cannot_probe_hidden_columns(viewer, queue, url, lookup, caplog):
    enqueue_and_claim("jobs", 1)

    assert viewer.get(url, {lookup: "a"}).status_code == 400


def test_query_string_cannot_change_the_order(viewer, queue, django_assert_max_num_queries):
    with django_assert_max_num_queries(10) as queries:
        viewer.get(MESSAGES, {"o": "4.-3"})

    (ids,) = [query["sql"] for query in queries if "mqlite_messages" in query["sql"]]
    assert "ORDER BY id DESC" in ids


def test_description_of_a_rejection_is_shown_once(viewer, queue):
    error = Reject("Unknown", "no article 17")
    enqueue_and_claim("jobs").reject(error.reason, error.description, error=error)

    assert text_of(viewer.get(DEAD_LETTERS)).partition("result_list")[2].count("no article 17") == 1
