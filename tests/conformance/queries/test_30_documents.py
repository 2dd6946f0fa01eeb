"""30.4 JSON lookups select the same rows on both databases."""

import json

import pytest
from django.db import connection
from django.db.models import F, IntegerField, OuterRef, Q, Subquery, Sum
from django.db.models.fields.json import KT
from django.db.models.functions import Cast

from django_mqlite import enqueue
from django_mqlite.models import AccessKey, Message
from tests.support.engines import execute
from tests.support.operations import enqueue_and_claim

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.4")]

RESULTS = {
    "small": {"total": 3, "tags": ["größer"], "maße": {"höhe": 1}, "paid": True, "note": None},
    "large": {"total": 10, "path": "C:\\u0000\\", "a\\b": 1},
    "odd": {"z": "\ud800 \udc00", "total": 9, "name": "acme\0", "face": "😀"},
}


@pytest.fixture
def messages(queue):
    made = {
        "small": enqueue_and_claim("jobs", properties={"customer": "acme"}),
        "large": enqueue_and_claim("jobs", properties={"customer": "Müller"}),
        "odd": enqueue("jobs", None),
        "empty": enqueue("jobs", None),
    }
    made["small"].set_progress(1, "done")
    made["large"].reject("Broken", error=KeyError("sku"))
    for name, result in RESULTS.items():
        text = json.dumps(result, ensure_ascii=name == "odd")
        sql = "UPDATE mqlite_messages SET result = %s WHERE id = %s"
        execute(connection, sql, [text, made[name].pk])
    return made


LOOKUPS = [
    ("properties__customer", "acme", {"small"}),
    ("properties__customer", "Müller", {"large"}),
    ("properties__customer__in", ["acme", "other"], {"small"}),
    ("properties__customer__icontains", "CM", {"small"}),
    ("properties__has_key", "customer", {"small", "large"}),
    ("properties", {"customer": "Müller"}, {"large"}),
    ("properties__isnull", True, {"odd", "empty"}),
    ("result", RESULTS["small"], {"small"}),
    ("result__total__gt", 3, {"large", "odd"}),
    ("result__tags", ["größer"], {"small"}),
    ("result__tags__0", "größer", {"small"}),
    ("result__maße__höhe", 1, {"small"}),
    ("result__maße__has_key", "höhe", {"small"}),
    ("result__maße__isnull", False, {"small"}),
    ("result__has_any_keys", ["maße", "path"], {"small", "large"}),
    ("result__has_keys", ["total", "name"], {"odd"}),
    ("result__paid", True, {"small"}),
    ("result__note", None, {"small"}),
    ("result__note__isnull", True, {"large", "odd", "empty"}),
    ("result__path", "C:\\u0000\\", {"large"}),
    ("result__a\\b", 1, {"large"}),
    ("result__name", "acme", set()),
    ("result__name", "acme\ufffd", {"odd"}),
    ("result__face", "😀", {"odd"}),
    ("errors__0__class", "builtins.KeyError", {"large"}),
    ("progress__text", "done", {"small"}),
]


def test_lookups_select_the_same_rows_on_both_databases(names, orders):
    for lookup, value, selected in LOOKUPS:
        assert names(Message.objects.filter(Q((lookup, value)))) == selected, lookup
        joined = orders.filter(Q((f"message__{lookup}", value)))
        assert names(joined) - {"none"} == selected, lookup


def test_exclude_keeps_the_rows_without_a_document(messages, names):
    assert names(Message.objects.exclude(properties__customer="acme")) == {*messages} - {"small"}


def test_keys_are_read_sorted_and_summed(messages):
    ended = Message.objects.filter(result__isnull=False)
    totals = ended.values_list("result__total", flat=True)

    assert list(totals.order_by("result__total")) == [3, 9, 10]
    assert ended.order_by("-result__total")[0].pk == messages["large"].pk
    assert ended.aggregate(sum=Sum(Cast(KT("result__total"), IntegerField()))) == {"sum": 22}
    assert {*ended.values_list("properties__customer", flat=True)} == {"acme", "Müller", None}


def test_documents_compare_with_columns_and_in_subqueries(messages, names):
    result = Subquery(Message.objects.filter(pk=OuterRef("pk")).values("result"))

    assert names(Message.objects.filter(result=F("result"))) == {*RESULTS}
    assert names(Message.objects.annotate(own=result).filter(own__total=10)) == {"large"}


def test_whole_document_is_read_as_it_was_stored(messages):
    row = Message.objects.filter(pk=messages["odd"].pk)

    for result in (row.get().result, row.distinct().values_list("result", flat=True).get()):
        assert list(result.items()) == list(RESULTS["odd"].items())


@pytest.mark.postgresql_only("Django has no containment on SQLite")
def test_containment_works_on_postgresql(names):
    assert names(Message.objects.filter(result__contains={"total": 9})) == {"odd"}


def test_rights_of_an_access_key_take_lookups(queue):
    AccessKey.objects.create_key("shop", send=["jobs"])

    assert AccessKey.objects.filter(rights__send=["jobs"]).count() == 1
