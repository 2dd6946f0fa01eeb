"""9.6 The cost of a running filter."""

import json
import logging
import sys
from itertools import count

import pytest
from django.db import connection

from django_mqlite import publish
from django_mqlite.http.expr.parser import translate
from django_mqlite.models import Message, Subscription
from django_mqlite.topics import filter_costs, routing
from django_mqlite.topics import filters as topic_filters

pytestmark = [pytest.mark.django_db, pytest.mark.rule("9.6")]


@pytest.fixture(autouse=True)
def no_compiled_patterns(monkeypatch):
    monkeypatch.setattr(filter_costs, "_large_patterns", set())
    filter_costs.compiled_search.cache_clear()
    yield
    filter_costs.compiled_search.cache_clear()


@pytest.fixture
def uncompiled(monkeypatch):
    """The searches for which the CEL library has compiled the pattern."""
    searches, search_once = [], topic_filters.search_once
    monkeypatch.setattr(
        topic_filters,
        "search_once",
        lambda *search: searches.append(search) or search_once(*search),
    )
    return searches


def store_filter(filter):
    """Subscribe with a filter that an earlier release may have stored."""
    Subscription.objects.subscribe("orders", "everything")
    Subscription.objects.subscribe("orders", "filtered")
    with connection.cursor() as cursor:
        cursor.execute(
            "UPDATE mqlite_subscriptions SET filter = %s WHERE subscription = 'filtered'", [filter]
        )


def is_copied(data=None, **options):
    return len(publish("orders", data, **options)) == 2


def test_pattern_is_compiled_once_for_all_elements_and_messages(clock, uncompiled):
    store_filter(translate(r'any(body_json.items, # matches "\\w{100}x")'))
    items = [str(number) for number in range(1_000)]

    assert not is_copied({"items": items})
    assert is_copied({"items": [*items, "é" * 100 + "x"]})

    assert (filter_costs.compiled_search.cache_info().misses, uncompiled) == (1, [])


def test_only_some_large_patterns_stay_compiled(clock, uncompiled, monkeypatch):
    monkeypatch.setattr(filter_costs, "MAX_LARGE_PATTERNS", 1)
    store_filter("subject.matches(reply_to)")

    for pattern in (r"\w{11}", r"\w{12}", r"\w", r"\w{11}"):
        assert is_copied(subject="a" * 12, reply_to=pattern)

    assert [pattern for _, pattern in uncompiled] == [r"\w{12}"]


def test_pattern_works_without_pydantic_core(clock, monkeypatch):
    monkeypatch.setitem(sys.modules, "pydantic_core", None)
    store_filter('subject.matches("^a+$")')

    assert [is_copied(subject="aa"), is_copied(subject="ab")] == [True, False]


@pytest.mark.parametrize(
    "filter",
    [
        r'subject.matches("^\\w+\\.\\pL\\b")',
        r"subject . matches // a comment ( " + '\n ("(?x) ^ c [a-z&&[^b]] {2}")',
        'subject_parts.map(p, p == "x", p + ".matches(") == ["x.matches("]',
        "subject_parts.exists(a, subject_parts.all(b, a == b ? true : b.matches('é')))",
    ],
)
def test_stored_filter_keeps_its_meaning(clock, filter):
    store_filter(filter)

    assert is_copied(subject="café.x")


@pytest.mark.parametrize(
    "loop",
    ["exists(p, false)", "all(p, true)", "exists_one(p, false)", "filter(p, true) == []"],
)
def test_filter_that_takes_too_long_refuses_the_publish(clock, monkeypatch, caplog, loop):
    ticks = count()
    monkeypatch.setattr(filter_costs, "thread_time", lambda: next(ticks) / 10)
    store_filter(f"subject_parts.{loop} || true")

    with pytest.raises(ValueError, match="at most 1 s for a message"):
        publish("orders", None, subject="." * 199)

    assert "subscription filtered was stopped" in caplog.text
    assert not Message.objects.exists()
    assert is_copied(subject="a.b")


@pytest.mark.parametrize(
    "pattern",
    ["(a?){20000}b", "((a{99}){99}){99}", "(?x)(a|b) {9000}", "(?i)" + r"\p{Any}" * 101],
    ids=["optional", "nested", "spaced", "folded"],
)
def test_search_that_may_take_too_long_refuses_the_publish(clock, pattern):
    store_filter(f"body_text.matches({json.dumps(pattern)}) || true")

    with pytest.raises(ValueError, match="regular expression of a filter is too large"):
        publish("orders", "a" * 5_000)


def test_usual_pattern_searches_the_largest_body(clock):
    store_filter(translate('body_text matches "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"'))

    assert is_copied("00000000-0000-0000-0000-000000000000".rjust(1024 * 1024))


def test_filter_has_few_lists_with_copies_of_the_body():
    assert translate(f"1 in [{', '.join(['body_json.a'] * 8)}, 'item']")

    with pytest.raises(ValueError, match="more than 8 list elements"):
        translate(f"1 in [{', '.join(['body_json'] * 9)}]")


@pytest.mark.parametrize(("depth", "size"), [(256, 1), (257, 0)])
def test_body_that_is_nested_too_deeply_is_empty(clock, depth, size):
    store_filter(f"size(body_json) == {size}")

    assert is_copied(b'{"a":' * depth + b"1" + b"}" * depth)


def test_failing_filter_is_logged_once_for_many_messages(clock, caplog):
    store_filter("body_text.matches(body_text)")

    Message.objects.publish_many("orders", ["secret("] * 3)

    assert caplog.messages == ["The filter of subscription filtered failed: RuntimeError"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("many", [False, True])
def test_filters_run_outside_the_transaction_and_may_change(monkeypatch, many):
    store_filter("true")
    in_transaction, evaluate = [], routing.evaluate

    def evaluate_and_change(filter, variables):
        in_transaction.append(connection.in_atomic_block)
        Subscription.objects.subscribe("orders", "filtered", filter="false")
        return evaluate(filter, variables)

    monkeypatch.setattr(routing, "evaluate", evaluate_and_change)

    copies = Message.objects.publish_many("orders", [1])[0] if many else publish("orders", 1)

    assert [copy.queue for copy in copies] == ["everything"]
    assert in_transaction == [False, False]


def test_escaped_bracket_before_a_set_does_not_make_a_pattern_large():
    assert filter_costs.pattern_size(r"^\[[A-Z]{4,5}\]") == 8


def test_broken_log_filter_does_not_fail_the_publish(clock, monkeypatch):
    store_filter("body_text.matches(body_text)")
    monkeypatch.setattr(logging.getLogger("django_mqlite"), "filters", [lambda record: 1 / 0])

    assert not is_copied(b"secret(")
