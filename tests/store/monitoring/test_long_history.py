"""The shortcuts for a long history give the same answers as reading all of it."""

from functools import partial

import pytest

from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection import find
from django_mqlite.monitoring.store.find import common, lists
from tests.support.reads import work_of


@pytest.fixture
def history(clock, make_queue):
    for queue in ("jobs", "mail"):
        make_queue(queue)
    calls = [("jobs", "shop.old", 12), ("mail", "shop.old", 1), ("mail", "shop.send", 12)]
    for queue, path, count in [*calls, ("jobs", "blog.post", 12)]:
        Message.objects.enqueue_many(queue, [b"{}"] * count, subject=path, content_type=TASK)
    Message.objects.filter(pk__in=[1, 2, 14, 30]).discard()


def shrink_limits(monkeypatch):
    for name, rows in (("FREQUENT", 6), ("MAX_CANDIDATES", 6), ("DENSE", 2)):
        monkeypatch.setattr(lists, name, rows)
    for name in ("MAX_SEARCHED", "MIN_SEARCH_BATCH"):
        monkeypatch.setattr(find, name, 5)


def all_pages(**criteria):
    pages = [Message.objects.find(limit=2, **criteria)]
    while pages[-1].next:
        pages.append(Message.objects.find(limit=2, after=pages[-1].next, **criteria))
    return sorted(id for page in pages for id in page.ids)


def test_search_for_frequent_subjects_lists_each_match_once(history, monkeypatch):
    texts = [{"text": text} for text in ("shop.", "shop.o", "shop.old", "old", "blog")]
    filters = [{"queue": "jobs"}, {"queue": "mail"}, {"state": "dead_lettered"}]
    searches = [
        search | others
        for search in (*texts, {"task": "shop.old"}, {"task": "shop.old", "text": "shop."})
        for others in (*filters, {}, {"state": "active"}, {"containing": "{"})
    ]
    expected = [all_pages(**search) for search in searches]

    shrink_limits(monkeypatch)

    assert [all_pages(**search) for search in searches] == expected


def test_search_stops_early_only_if_both_lists_are_long_and_disjoint(history, monkeypatch):
    shrink_limits(monkeypatch)

    assert Message.objects.find(text="blog", queue="mail", limit=2).searched == 5
    assert Message.objects.find(text="shop.", queue="mail", limit=2).ids == (13, 15)
    assert Message.objects.find(text="shop.o", limit=2).ids == (1, 2)
    assert Message.objects.find(text="shop.", state="dead_lettered").ids == (1, 2, 14)


def test_first_page_has_the_matches_that_are_far_down_the_list(history, clock, monkeypatch):
    clock.advance(60)
    since = Message.objects.enqueue_many("jobs", range(10))[0].enqueued_at
    sent = Message.objects.enqueue("jobs", b"{}", subject="shop.send", content_type=TASK).pk
    Message.objects.enqueue_many("jobs", range(10))
    first_page = partial(Message.objects.find, limit=2)

    shrink_limits(monkeypatch)

    assert first_page(task="shop.send", queue="jobs", state="active").ids == (sent,)
    assert first_page(text="shop.", since=since).ids == (sent,)
    assert first_page(text="shop.o", containing="{").ids == (1, 2)
    assert first_page(text="shop.o", among=Message.objects.values("pk")).ids == (1, 2)


@pytest.mark.parametrize("nearby", [1, 13, 14, 100])
def test_browse_finds_messages_behind_those_of_other_queues(history, monkeypatch, nearby):
    monkeypatch.setattr(common, "NEARBY", nearby)

    assert [message.pk for message in Message.objects.browse("mail", limit=2)] == [13, 14]


@pytest.mark.sqlite_only("PostgreSQL reads the rows anyway until the next vacuum")
def test_list_of_retries_reads_no_rows_without_celery(queue, monkeypatch):
    Message.objects.enqueue_many("jobs", range(1_000), delay=60)
    with_celery = work_of(lambda: Message.objects.find(state="retrying"))

    monkeypatch.setattr(find, "extension_for", lambda _: None)

    assert work_of(lambda: Message.objects.find(state="retrying")) < with_celery - 100
