"""Arguments: converted as by Django's backends, or refused with an error that names one."""

import datetime as dt
import enum
import json
import math
from collections import OrderedDict, defaultdict, deque
from decimal import Decimal
from types import MappingProxyType
from urllib.parse import urlsplit
from uuid import UUID

import pytest
from django.contrib.auth.models import Group
from django.core.files.storage import default_storage
from django.db import models
from django.http import QueryDict
from django.tasks import task, task_backends
from django.utils.functional import SimpleLazyObject
from django.utils.json import normalize_json
from django.utils.safestring import mark_safe
from django.utils.translation import gettext_lazy
from hypothesis import given
from hypothesis import strategies as st

from django_mqlite import MessageTooLarge, enqueue
from django_mqlite.extensions.tasks import get_known_tasks
from django_mqlite.models import Message
from django_mqlite.task_backend import catalog
from django_mqlite.task_backend.codec import encoded_call
from django_mqlite.task_backend.values import MAX_DEPTH, Conversion, decoded

from . import calls

pytestmark = pytest.mark.django_db

BACKEND = task_backends["default"]


@pytest.fixture
def strict(set_tasks):
    set_tasks(OPTIONS={"STRICT_ARGUMENTS": True})


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 1


class Status(models.TextChoices):
    PAID = "paid"


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


def endless():
    value = {}
    value["self"] = value
    return value


UNCHANGED = {
    "None": None,
    "bool": True,
    "int": 2**70,
    "float": 0.1,
    "tiny": 5e-324,
    "text": "é\0\u2028😀",
    "empty": ["", [], {}],
    "dict": {"": 1, "queue": {"a": [1, "2", None]}},
    "deep": nested(MAX_DEPTH - 1),
    "large": "x" * 500_000,
    "many": list(range(50_000)),
}

UNSUPPORTED = {
    "datetime": (dt.datetime(2026, 1, 1, tzinfo=dt.UTC), r"pass \.isoformat\(\)"),
    "date": (dt.date(2026, 1, 1), r"pass \.isoformat\(\)"),
    "time": (dt.time(12), r"pass \.isoformat\(\)"),
    "timedelta": (dt.timedelta(1), r"pass \.total_seconds\(\)"),
    "Decimal": (Decimal("1.10"), r"pass str\(…\)"),
    "UUID": (UUID(int=7), r"pass str\(…\)"),
    "model": (Group(pk=7, name="staff"), r"pass \.pk"),
    "queryset": (Group.objects.none(), "pass the primary keys"),
    "tuple": ((1, 2), "pass a list"),
    "set": ({1}, "pass a list"),
    "bytes": (b"x", "pass text"),
    "lazy": (gettext_lazy("hello"), r"a lazy string: pass str\(…\)"),
    "enum": (Colour.RED, r"pass \.value"),
    "int enum": (Level.HIGH, r"pass \.value"),
    "choice": (Status.PAID, r"pass \.value"),
    "ordered": (OrderedDict(a=1), "change or reject <class"),
    "default": (defaultdict(list), "change or reject <class"),
    "query": (QueryDict("a=1"), r"pass \.dict\(\)"),
    "object": (object(), "change or reject <class"),
    "function": (print, "change or reject <class"),
}

BAD_VALUES = {
    "nan": (math.nan, "nan, which JSON cannot represent"),
    "infinity": (-math.inf, "-inf, which JSON cannot represent"),
    "surrogate": ("\ud800", r"'\\ud800', which JSON cannot represent"),
    "digits": (10**5_000, "too many digits"),
    "deep": (nested(MAX_DEPTH + 1), f"nested more than {MAX_DEPTH} levels deep"),
    "endless": (endless(), f"nested more than {MAX_DEPTH} levels deep, or contains itself"),
}


@pytest.mark.parametrize("name", UNCHANGED)
def test_json_value_reaches_the_task_unchanged(tasks_queue, finish, name):
    value = UNCHANGED[name]
    result = finish(calls.note, value, key=value)

    assert calls.seen == [((value,), {"key": value})]
    assert type(calls.seen[0][0][0]) is type(value)
    stored = calls.note.get_result(result.id)
    assert (stored.args, stored.kwargs) == ([value], {"key": value})


CONVERTED = {
    "tuple": ((1, (2,)), [1, [2]]),
    "named tuple": (urlsplit("//a/b"), ["", "a", "/b", "", ""]),
    "storage": (default_storage.deconstruct(), [default_storage.deconstruct()[0], [], {}]),
    "sequences": ([range(2), deque("a"), bytearray(b"a")], [[0, 1], ["a"], [97]]),
    "bytes": ("é".encode(), "é"),
    "mappings": ([OrderedDict(a=1), MappingProxyType({"b": ()})], [{"a": 1}, {"b": []}]),
    "query": (QueryDict("a=1&b=2"), {"a": "1", "b": "2"}),
    "choices": ({Status.PAID: Level.HIGH, b"k": Status.PAID}, {"paid": 1, "k": "paid"}),
    "lazy object": (SimpleLazyObject(lambda: "text"), "text"),
    "keys": ({1: "a", "1": "b", None: (), 1.5: 0}, {1: "a", "1": "b", None: [], 1.5: 0}),
    "not finite": ([math.nan, -math.inf], [math.nan, -math.inf]),
    "infinity": (math.inf, math.inf),
    "file name": ({"\udcff": "é\\u\udcff"}, {"\udcff": "é\\u\udcff"}),
}


@pytest.mark.parametrize("name", CONVERTED)
def test_argument_and_result_are_converted_as_by_django(tasks_queue, finish, name):
    value, expected = CONVERTED[name]

    finish(calls.note, value, key=value)
    result = finish(calls.echo, value)

    assert normalize_json(value) == expected or name == "not finite"
    assert repr(calls.seen) == repr([((expected,), {"key": expected})])
    assert repr([result.args, result.return_value]) == repr([[expected], expected])


FORM = QueryDict("size=m&color=red&color=blue")


@pytest.mark.parametrize("options", [{}, {"TYPED_ARGUMENTS": True}, {"STRICT_ARGUMENTS": True}])
def test_form_with_several_values_for_a_key_is_refused(tasks_queue, set_tasks, options):
    set_tasks(OPTIONS=options)
    advice = r"has 2 values for 'color', .* pass dict\(request\.POST\.lists\(\)\)"

    with pytest.raises(TypeError, match=rf"^args\[0\] {advice}"):
        calls.note.enqueue(FORM)
    with pytest.raises(TypeError, match=rf"^argument 'forms'\[0\] {advice}"):
        calls.note.enqueue(forms=[FORM])
    with pytest.raises(TypeError, match=rf"^data\['form'\] {advice}"):
        enqueue("default", {"form": FORM})

    assert not Message.objects.exists()
    assert calls.note.enqueue(dict(FORM.lists())).args == [
        {"size": ["m"], "color": ["red", "blue"]}
    ]
    assert enqueue("default", QueryDict("size=m")).data == {"size": "m"}


def test_dict_with_its_own_lists_is_not_a_form(tasks_queue):
    class Board(dict):
        lists = property(lambda self: self["lists"])

    assert calls.note.enqueue(Board(lists=[1, 2])).args == [{"lists": [1, 2]}]


def test_converted_arguments_are_stored_as_plain_json(tasks_queue, message_of):
    result = calls.note.enqueue((1, b"a"), key=Status.PAID)

    assert message_of(result).data == {"args": [[1, "a"]], "kwargs": {"key": "paid"}}


@pytest.mark.parametrize(
    "value",
    [*(UNSUPPORTED[name][0] for name in ("date", "UUID", "model", "set", "enum")), b"\xff"],
    ids=repr,
)
def test_error_for_a_typed_value_names_the_option(tasks_queue, value):
    with pytest.raises(TypeError, match=r"^args\[0\]\[0\] is .* as it is, set TYPED_ARGUMENTS"):
        calls.note.enqueue((value,))


def test_unique_format_gives_the_text_of_earlier_releases(tasks_queue, message_of):
    result = calls.note.using(unique="{0} {args}").enqueue([1])

    assert message_of(result).unique_key == f"{calls.note.module_path}: [1] ([1],)"


def test_annotation_may_need_a_name_that_only_type_checkers_import(tasks_queue, monkeypatch):
    exec("def ship(order: Order): ...", names := {"__name__": calls.__name__})
    monkeypatch.setattr(calls, "ship", task()(names["ship"]), raising=False)
    monkeypatch.setattr(catalog, "task_modules", lambda: [calls])

    assert calls.ship.module_path in get_known_tasks()
    assert calls.ship.enqueue(7).args == [7]


@pytest.mark.parametrize("name", ["digits", "deep", "endless"])
def test_limits_apply_without_strictness(tasks_queue, name):
    value, reason = BAD_VALUES[name]

    with pytest.raises(ValueError, match=rf"^argument 'when'.* {reason}"):
        calls.note.enqueue(1, when=value)


def test_key_that_would_become_a_list_is_refused(tasks_queue):
    with pytest.raises(TypeError, match=r"^args\[0\] has the key \(1, 2\), which would become a"):
        calls.note.enqueue({(1, 2): 1})


def test_rendered_template_reaches_the_task_as_plain_str(tasks_queue, finish):
    finish(calls.note, mark_safe("<b>"))

    (((text,), _),) = calls.seen
    assert (text, type(text)) == ("<b>", str)


@pytest.mark.parametrize("name", UNSUPPORTED)
@pytest.mark.parametrize("inside", [False, True])
def test_strict_backend_refuses_a_value_with_its_place_and_a_hint(
    tasks_queue, strict, name, inside
):
    value, hint = UNSUPPORTED[name]
    value, place = ({"a": [0, value]}, r"\['a'\]\[1\]") if inside else (value, "")

    with pytest.raises(TypeError, match=rf"^args\[1\]{place} is (?s:.*){hint}"):
        calls.note.enqueue(1, value)
    with pytest.raises(TypeError, match=rf"^argument 'when'{place} is (?s:.*){hint}"):
        calls.note.enqueue(1, when=value)

    assert not Message.objects.exists()


@pytest.mark.parametrize("name", BAD_VALUES)
def test_value_that_json_lacks_is_refused_by_name(tasks_queue, strict, name):
    value, reason = BAD_VALUES[name]

    with pytest.raises(ValueError, match=rf"^argument 'when'.* {reason}"):
        calls.note.enqueue(1, when=value)

    assert not Message.objects.exists()


@pytest.mark.parametrize("key", [1, None, True, 1.5, (1, 2), Status.PAID], ids=repr)
def test_key_that_is_not_a_str_is_refused_with_its_place(tasks_queue, strict, key):
    with pytest.raises(TypeError, match=r"^args\[0\]\['a'\] has the key .*not a str"):
        calls.note.enqueue({"a": {key: 1}})


def test_call_that_is_too_large_names_its_largest_argument(tasks_queue):
    with pytest.raises(MessageTooLarge) as error:
        calls.note.enqueue("x" * 1_000, page="x" * 2**20, title="x")

    assert error.value.__notes__ == ["The largest of the arguments is argument 'page'."]
    assert not Message.objects.exists()


@pytest.mark.parametrize(
    ("task", "args", "kwargs"),
    [
        (calls.one_or_two, (), {}),
        (calls.one_or_two, (1, 2, 3), {}),
        (calls.one_or_two, (1,), {"third": 3}),
        (calls.one_or_two, (1,), {"first": 1}),
        (calls.attempt, ("x",), {"context": 1}),
    ],
    ids=["too few", "too many", "unknown name", "given twice", "context"],
)
def test_call_that_does_not_match_the_signature_is_refused(tasks_queue, task, args, kwargs):
    with pytest.raises(TypeError, match=rf"{task.name}\(\) does not take these arguments: "):
        task.enqueue(*args, **kwargs)


def test_decorated_task_has_the_signature_of_its_decorator(tasks_queue, finish):
    assert finish(calls.greet, "Ada").return_value == "hello Ada"


def test_name_of_an_argument_must_be_a_str(tasks_queue):
    with pytest.raises(TypeError, match="kwargs has the key 1"):
        BACKEND.enqueue(calls.note, [], {1: 2})


def test_arguments_may_have_any_names(tasks_queue, finish):
    assert finish(calls.named, queue=1, task=2, delay=3, self=4).return_value == [1, 2, 3, 4]


JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=20,
)
ANYTHING = st.recursive(
    JSON | st.floats() | st.binary() | st.decimals() | st.dates() | st.tuples(st.integers()),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.text() | st.integers(), inner, max_size=3)
        | st.tuples(inner, inner)
    ),
    max_leaves=8,
)


def encoded(value, *, strict=True):
    conversion = Conversion(strict=strict)
    return encoded_call(calls.note, [value], {}, conversion=conversion, max_bytes=2**20)


@given(JSON)
def test_json_value_is_always_accepted(value):
    assert json.loads(encoded(value)) == {"args": [value], "kwargs": {}}


@given(ANYTHING)
def test_any_value_is_encoded_without_loss_or_refused_by_name(value):
    try:
        body = encoded(value)
    except (TypeError, ValueError) as error:
        assert "args[0]" in str(error)  # noqa: PT017 - both outcomes are right
    else:
        assert json.loads(body) == {"args": [value], "kwargs": {}}


@given(ANYTHING)
def test_any_value_is_converted_or_refused_as_by_django(value):
    try:
        expected = normalize_json(value)
    except TypeError, ValueError:
        with pytest.raises(TypeError, match=r"^args\[0\]"):
            encoded(value, strict=False)
    else:
        (stored,) = decoded(json.loads(encoded(value, strict=False)))["args"]
        assert repr(stored) == repr(expected)  # NaN is not equal to itself


@pytest.mark.rule("1.5")
def test_encoder_of_the_settings_does_not_change_tasks(tasks_queue, settings):
    encoder = "django.core.serializers.json.DjangoJSONEncoder"
    settings.MQLITE = {"ENCODER": encoder}

    with pytest.raises(TypeError, match=r"pass \.isoformat\(\)"):
        calls.note.enqueue(dt.datetime(2026, 1, 2, tzinfo=dt.UTC))
