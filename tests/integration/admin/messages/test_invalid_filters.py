"""A filter that is invalid or hidden from the user selects nothing, and the list explains it."""

import re
from html import unescape

import pytest
from django.urls import reverse

from django_mqlite.models import DeadLetter
from tests.integration.admin.pages import (
    ACROSS,
    DEAD_LETTERS,
    MESSAGES,
    confirmation,
    listed,
    text_of,
    words_of,
)
from tests.support.operations import dead_letter

INVALID = [
    (DEAD_LETTERS, "since=soon", "Failed since: Enter a duration with a unit"),
    (DEAD_LETTERS, "until=2024-13-01T00:00", "Failed until: Enter a duration with a unit"),
    (DEAD_LETTERS, "until=2020", "Failed until: Enter a duration with a unit"),
    (DEAD_LETTERS, "argument=42", "Write an argument as name=value."),
    (DEAD_LETTERS, "q=%00", "Search: This value is not valid."),
    (DEAD_LETTERS, "p=x", "This page of the list does not exist."),
    (DEAD_LETTERS, "contains=" + "x" * 5_000, "5,000 characters"),
    (MESSAGES, "until=1h30", "Enqueued until: Enter a duration with a unit"),
    (MESSAGES, "state=broken", "State: This value is not valid."),
    (MESSAGES, "runs=broken", "Workflow runs: This value is not valid."),
]
invalid_filters = pytest.mark.parametrize(
    ("url", "query", "error"), INVALID, ids=[query[:15] for _, query, _ in INVALID]
)


@pytest.fixture
def letter(queue):
    return dead_letter("jobs", group_id="g")


def link_in(page, label):
    return unescape(re.search(f'<a href="([^"]*)">{label}</a>', page)[1])


@pytest.mark.parametrize("url", [DEAD_LETTERS, MESSAGES])
def test_field_of_a_time_accepts_a_typed_duration(operator, letter, url):
    types = re.findall(r'type="([^"]*)" name="(?:since|until)"', operator.get(url).text)

    assert types == ["text", "text"]


@invalid_filters
def test_invalid_filter_keeps_the_others_and_shows_no_rows(operator, letter, url, query, error):
    response = operator.get(f"{url}?queue=jobs&{query}")

    assert error in words_of(response)
    assert listed(response) == []
    assert '<option value="jobs" selected>' in response.text
    assert 'name="action"' not in response.text
    assert link_in(response.text, "Show the list without it") == "?queue=jobs"


@invalid_filters
@pytest.mark.parametrize("is_across", [False, True])
def test_action_with_an_invalid_filter_changes_nothing(
    operator, letter, url, query, error, is_across
):
    rows = ACROSS if is_across else {"_selected_action": letter.pk}

    response = operator.post(
        f"{url}?{query}", {"action": "purge", **rows, **confirmation()}, follow=True
    )

    assert DeadLetter.objects.get() == letter
    assert response.redirect_chain == [(f"{url}?{query}", 302)]
    assert "Nothing was changed, because a filter is not valid." in response.text


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
@pytest.mark.parametrize("ago", ["1h30m", "90 min", "1.5h", "5400s", " 1h30m "])
def test_time_filter_accepts_every_duration(viewer, queue, clock, url, ago):
    old = dead_letter("jobs")
    clock.advance(120)
    new = dead_letter("jobs")
    clock.advance(89 * 60)

    assert listed(viewer.get(url, {"since": ago})) == [new.pk]
    assert listed(viewer.get(url, {"until": ago})) == [old.pk]


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
def test_time_before_1970_is_not_ignored(viewer, letter, url):
    assert listed(viewer.get(url, {"until": "5000w"})) == []


@pytest.mark.parametrize("query", [{"queue": " jobs"}, {"group": "g\t"}, {"reason": " Broken "}])
def test_text_of_a_filter_is_trimmed(viewer, letter, query):
    assert listed(viewer.get(DEAD_LETTERS, query)) == [letter.pk]


def test_spaces_that_are_part_of_a_stored_name_are_kept(viewer, letter):
    spaced = dead_letter("jobs", group_id="g ")

    assert listed(viewer.get(DEAD_LETTERS, {"group": "g "})) == [spaced.pk]


@pytest.mark.parametrize("model", ["accesskey", "subscription"])
def test_invalid_page_of_another_list_keeps_the_search(admin_client, model):
    page = text_of(
        admin_client.get(reverse(f"admin:django_mqlite_{model}_changelist") + "?q=a&p=x")
    )

    assert link_in(page, "Show the list without it") == "?q=a"


@pytest.mark.parametrize("url", [MESSAGES, DEAD_LETTERS])
@pytest.mark.parametrize("name", ["group", "correlation_id", "limit_key", "argument", "contains"])
def test_hidden_filter_is_explained_and_selects_nothing(make_staff, letter, url, name):
    client = make_staff("view_message", "view_deadletter", "purge_message")
    url += f"?queue=jobs&{name}=g"

    response = client.get(url)
    client.post(url, {"action": "purge", **ACROSS, **confirmation()})

    assert "You may not use this filter" in words_of(response)
    assert listed(response) == []
    assert link_in(response.text, "Show the list without it") == "?queue=jobs"
    assert DeadLetter.objects.get() == letter
