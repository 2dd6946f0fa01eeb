"""TYPED_ARGUMENTS: values that JSON lacks reach the task, and come back, as they were."""

import datetime as dt
import enum
import json
import sys
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, Permission, User
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, models
from django.tasks import task
from django.utils.functional import SimpleLazyObject
from hypothesis import given
from hypothesis import strategies as st

from django_mqlite.message import FROM_OUTSIDE, ORIGIN, TASK
from django_mqlite.message.typed_json import TYPES
from django_mqlite.models import Dedup, Message
from django_mqlite.task_backend import (
    Draft,
    InstanceDoesNotExist,
    register_type,
    task_options,
    value_types,
)
from django_mqlite.task_backend.values import Conversion, Encoder, decoded
from django_mqlite.task_facts import task_facts
from django_mqlite.testing import assert_enqueued
from tests.support.pages import python_block

from . import calls

pytestmark = pytest.mark.django_db

BERLIN = ZoneInfo("Europe/Berlin")
DAY = dt.date(2026, 1, 31)


@pytest.fixture(autouse=True)
def typed(tasks_queue, set_tasks, monkeypatch):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    monkeypatch.setattr(value_types, "_by_name", dict(value_types._by_name))
    monkeypatch.setattr(value_types, "_registered", {})


class Order:
    class Status(models.TextChoices):
        PAID = "paid"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Holiday(enum.Enum):
    NEW_YEAR = (dt.date(2026, 1, 1), "New Year")


@dataclass(frozen=True)
class Money:
    amount: Decimal
    currency: str


def register_money():
    register_type(
        Money, "money", encode=lambda m: [m.amount, m.currency], decode=lambda parts: Money(*parts)
    )


def enqueue_document(document, **options):
    """Store a call of `note` that enqueue() would not write."""
    body, subject = json.dumps(document).encode(), calls.note.module_path
    return Message.objects.enqueue("default", body, content_type=TASK, subject=subject, **options)


VALUES = {
    "aware": dt.datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=dt.UTC),
    "repeated hour": dt.datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN),
    "skipped hour": dt.datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN),
    "first moment": dt.datetime.min.replace(tzinfo=BERLIN),
    "naive": dt.datetime(2026, 1, 2),  # noqa: DTZ001
    "date": DAY,
    "time": [dt.time(12, 0, 0, 1), dt.time(8, tzinfo=BERLIN), dt.time(8, tzinfo=dt.UTC)],
    "timedelta": [dt.timedelta(microseconds=-1), dt.timedelta.max, dt.timedelta.min],
    "Decimal": [Decimal("1.10"), Decimal("-Infinity"), Decimal("1E+30")],
    "UUID": UUID(int=7),
    "bytes": [b"\xff\x00", b"text", b""],
    "sets": [set(), {DAY}, frozenset({(1, frozenset({DAY}))})],
    "tuple": (1, (DAY,), ()),
    "frozendict": [frozendict(a=DAY), {frozendict({DAY: (1,)})}, {frozendict(a=frozendict()): 1}],
    "enums": [Order.Status.PAID, Access.READ | Access.WRITE, Holiday.NEW_YEAR],
    "keys": {DAY: {(1, 2): DAY}, DAY.isoformat(): 1, Order.Status.PAID: 2},
    "like a document": {TYPES: [[[], "date", None]], "value": "2026-01-31"},
    "like a document, beside a type": [{TYPES: [], "value": DAY}, {"$type": "date"}],
}


@pytest.mark.parametrize("name", VALUES)
def test_value_reaches_the_task_and_comes_back_unchanged(finish, name):
    value = VALUES[name]

    enqueued = calls.note.enqueue(value, key=value)
    result = calls.echo.get_result(finish(calls.echo, value).id)

    assert repr(calls.seen) == repr([((value,), {"key": value})])
    assert repr([enqueued.args, enqueued.kwargs]) == repr([[value], {"key": value}])
    assert repr([result.args, result.return_value]) == repr([[value], value])


@pytest.mark.parametrize(
    ("value", "typed"),
    [
        ({frozendict(a=1): 1}, False),
        ({frozendict(a=1)}, False),
        ({range(2)}, True),
        ({(range(2),): 1}, True),
        ({frozendict(a=range(2))}, True),
    ],
    ids=repr,
)
def test_key_or_item_that_would_be_unhashable_is_refused(tasks_queue, set_tasks, value, typed):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": typed})

    with pytest.raises(TypeError, match=r"args\[0\]"):
        calls.note.enqueue(value)

    assert not Message.objects.exists()


def test_result_like_a_document_is_not_decoded_without_the_option(finish, set_tasks):
    set_tasks(OPTIONS={})
    value = VALUES["like a document"]

    assert finish(calls.echo, value).return_value == value


HASHABLE = st.recursive(
    st.none()
    | st.integers()
    | st.floats(allow_nan=False)
    | st.text(st.characters())
    | st.sampled_from([TYPES, "value", "1", "null"])
    | st.binary()
    | st.dates()
    | st.datetimes(timezones=st.sampled_from([None, dt.UTC]))
    | st.timedeltas()
    | st.decimals(allow_nan=False),
    lambda inner: (
        st.tuples(inner, inner)
        | st.frozensets(inner, max_size=3)
        | st.dictionaries(inner, inner, max_size=1).map(frozendict)
    ),
    max_leaves=4,
)


@given(
    st.recursive(
        HASHABLE | st.sets(HASHABLE, max_size=3),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(HASHABLE, inner, max_size=3),
        max_leaves=6,
    )
)
def test_any_typed_value_survives_strict_json(value):
    document = Encoder(Conversion(typed=True), "value").document(value)

    stored = json.dumps(document, allow_nan=False, ensure_ascii=False).encode()

    assert decoded(json.loads(stored)) == value


def test_facts_have_plain_values(finish, message_of):
    group = Group.objects.create(name="staff")

    facts = task_facts(message_of(finish(calls.echo, {"day": DAY, "groups": {group}})))

    plain = {"day": "2026-01-31", "groups": [group.pk]}
    assert (facts.args, facts.return_value) == ([plain], plain)


def test_call_without_typed_values_is_stored_as_plain_json(message_of):
    assert message_of(calls.note.enqueue([1], a={})).data == {"args": [[1]], "kwargs": {"a": {}}}


def test_typed_call_runs_after_the_option_is_turned_off(set_tasks, run_all):
    calls.note.enqueue_many([Draft(DAY)])
    set_tasks(OPTIONS={})

    run_all()

    assert calls.seen == [((DAY,), {})]


@pytest.mark.parametrize("value", [object(), Group.objects.none()], ids=["object", "query set"])
def test_error_for_another_type_names_the_registry(value):
    with pytest.raises(TypeError, match=r"^args\[0\]\[0\] is (?s:.*)register_type\(\)"):
        calls.note.enqueue((value,))


def test_option_must_be_true_or_false(set_tasks):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": "sometimes"})

    (error,) = [check for check in run_checks() if check.id == "mqlite.E005"]

    assert "['TYPED_ARGUMENTS'] must be True or False, not 'sometimes'" in error.msg


def test_option_in_the_wrong_setting_is_reported_with_the_right_one(settings):
    settings.MQLITE = {"TYPED_ARGUMENTS": True}

    with pytest.raises(ImproperlyConfigured, match="put it in the OPTIONS of the backend in TASKS"):
        calls.note.enqueue()


# Model instances


@pytest.mark.sample
@pytest.mark.parametrize("task", [calls.note, calls.note_async], ids=["thread", "coroutine"])
def test_instance_is_loaded_when_the_task_runs(run_all, task):
    group = Group.objects.create(name="before")
    task.enqueue(group, lazy=SimpleLazyObject(lambda: group))
    Group.objects.update(name="after")

    run_all()

    (((loaded,), kwargs),) = calls.seen
    assert (loaded, vars(loaded)["name"], kwargs["lazy"].name) == (group, "after", "after")


def test_soft_deleted_instance_is_loaded(run_all, monkeypatch):
    class ActiveUsers(models.Manager):
        def get_queryset(self):
            return super().get_queryset().filter(is_active=True)

    manager = ActiveUsers()
    manager.model = User
    monkeypatch.setattr(User._meta, "default_manager", manager)
    user = User.objects.create(username="ann", is_active=False)
    assert not User._default_manager.exists()
    calls.note.enqueue(user)

    run_all()

    assert calls.seen == [((user,), {})]


def test_instance_with_a_composite_key_is_loaded(finish):
    row = Dedup.objects.create(
        queue="default", key="k", message=1, expires_at=dt.datetime.now(dt.UTC)
    )

    result = finish(calls.echo, row)

    assert (result.args, result.return_value.message) == ([row], 1)


def test_deleted_row_fails_the_task_without_a_retry(run_all, message_of):
    group = Group.objects.create(name="staff")
    result, key = calls.note.enqueue(group), group.pk
    group.delete()

    assert run_all() == 1

    result.refresh()
    assert (result.status, calls.seen, result.args[0].pk) == ("FAILED", [], key)
    assert result.errors[-1].exception_class is InstanceDoesNotExist
    assert message_of(result).dead_letter_description == (
        f"auth.Group with the key {key} no longer exists."
    )


def test_missing_row_of_another_database_is_retried(run_once, run_all, monkeypatch):
    """The call was committed in the queue's database before the row in its own."""
    monkeypatch.setattr(connections._connections, "shop", connections["default"], raising=False)
    group = Group.objects.create(name="staff")
    group._state.db = "shop"
    result = calls.note.enqueue(group)
    Group.objects.all().delete()

    run_once()
    group.save()
    run_all()

    result.refresh()
    assert "not committed yet" in result.errors[0].traceback
    assert calls.seen == [((group,), {})]


@pytest.mark.parametrize("group", [Group(), Group(pk=7)], ids=["no key", "key"])
def test_unsaved_instance_is_refused(group):
    with pytest.raises(ValueError, match=r"^argument 'group' is <Group.*: save it first"):
        calls.note.enqueue(group=group)


def test_enqueue_and_result_load_no_arguments(django_assert_num_queries, monkeypatch):
    def track_changes(self, *args):
        models.Model.__init__(self, *args)
        self.loaded = self.name, self.codename

    monkeypatch.setattr(Permission, "__init__", track_changes)
    permissions = list(Permission.objects.all()[:3])
    result = calls.note.enqueue(permissions)

    with django_assert_num_queries(1):
        assert calls.note.get_result(result.id).args == result.args == [permissions]


def test_returned_instance_can_be_read_in_a_coroutine(finish):
    id = finish(calls.echo, Group.objects.create(name="staff")).id

    async def name():
        return (await calls.echo.aget_result(id)).return_value.name

    assert async_to_sync(name)() == "staff"


def test_returned_instance_that_was_deleted_raises_when_it_is_read(
    finish, django_assert_num_queries
):
    result = finish(calls.echo, Group.objects.create(name="staff"))
    Group.objects.all().delete()

    result.refresh()

    assert result.status == "SUCCESSFUL"
    with django_assert_num_queries(0), pytest.raises(InstanceDoesNotExist):  # as in a coroutine
        _ = result.return_value


def test_instance_is_loaded_from_the_database_for_writing(settings, run_all):
    class Replicas:
        def db_for_read(self, model, **hints):
            return "missing replica" if model is Group else None

        def db_for_write(self, model, **hints):
            return connection.alias

    group = Group.objects.create(name="staff")
    group._state.db = "missing replica"
    settings.DATABASE_ROUTERS = [Replicas()]
    calls.note.enqueue(group)

    run_all()

    assert calls.seen == [((group,), {})]


def test_assert_enqueued_compares_types():
    group = Group.objects.create(pk=7, name="staff")
    calls.note.enqueue(group, day=DAY)

    assert_enqueued(task=calls.note, args=[group], kwargs={"day": DAY}, count=1)
    assert_enqueued(task=calls.note, args=[User(pk=7)], count=0)
    calls.one_or_two.enqueue(group, second=DAY)
    assert_enqueued(calls.one_or_two, kwargs={"first": group, "second": DAY}, count=1)
    assert_enqueued(calls.one_or_two, args=[group, DAY.isoformat()], count=0)


# Unique calls


def test_unique_compares_values_and_types():
    unique = calls.note.using(unique=True)

    first = unique.enqueue({"a": DAY, "b": {8, 0}})

    assert unique.enqueue({"b": {0, 8}, "a": DAY}).id == first.id
    assert unique.enqueue({"a": DAY.isoformat(), "b": {8, 0}}).id != first.id


def test_unique_format_uses_the_key_of_an_instance(message_of):
    group = Group.objects.create(name="staff")

    result = calls.note.using(unique="{0}-{0.name}-{day:%Y}").enqueue(group, day=DAY)

    key = f"{calls.note.module_path}: {group.pk}-staff-2026 (models: auth.Group)"
    assert message_of(result).unique_key == key


@task()
@task_options(unique="{user}-{access}")
def grant(user, access=Access.READ):
    pass


def test_unique_format_treats_a_default_like_an_argument():
    assert grant.enqueue(1).id == grant.enqueue(1, Access.READ).id


# Types by name


def test_registered_type_reaches_the_task_and_comes_back(finish):
    register_money()
    prices = {Money(Decimal("1.10"), "EUR")}

    assert finish(calls.echo, prices).return_value == prices


def test_type_of_the_manual_reaches_the_task_and_comes_back(finish):
    exec(python_block("reference/tasks.md", "register_type("), {})

    assert repr(finish(calls.echo, Fraction(1, 3)).return_value) == "Fraction(1, 3)"


def test_call_waits_for_a_worker_that_knows_its_type(run_once, run_all, message_of, caplog):
    register_money()
    result = calls.note.enqueue(Money(Decimal(1), "EUR"))
    del value_types._by_name["project.money"]

    run_once()
    result = calls.note.get_result(result.id)
    assert (result.args, message_of(result).delivery_count) == ([["1", "EUR"]], 0)
    assert "'money': call register_type()" in caplog.text

    register_money()
    run_all()
    assert calls.seen == [((Money(Decimal(1), "EUR"),), {})]


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ((str, "text"), TypeError, "takes a class that JSON lacks"),
        (("Money", "money"), TypeError, "takes a class that JSON lacks"),
        ((Money, "a b"), ValueError, "Invalid type name"),
        ((complex, "money"), ValueError, "'money' is registered for"),
    ],
)
def test_invalid_registration_is_refused(arguments, error, text):
    register_money()

    with pytest.raises(error, match=text):
        register_type(*arguments, encode=str, decode=str)


def test_type_that_encodes_to_itself_is_refused():
    register_type(Money, "money", encode=lambda money: money, decode=str)

    with pytest.raises(ValueError, match="contains itself"):
        calls.note.enqueue(Money(Decimal(1), "EUR"))


def test_enum_that_a_worker_cannot_find_is_refused():
    with pytest.raises(ValueError, match="define the enum in a module of an app"):
        calls.note.enqueue(enum.Enum("Local", "A").A)


def test_choices_that_a_worker_cannot_find_are_converted_as_without_the_option(finish):
    assert finish(calls.echo, models.TextChoices("Medal", "GOLD").GOLD).return_value == "GOLD"


@pytest.mark.parametrize(
    "note",
    [
        ["enum", "this:Zen"],
        ["enum", "pathlib:Path"],
        ["this.Zen", None],
        ["model", ["this.Zen", None]],
    ],
)
def test_message_cannot_import_or_call_a_class(run_once, caplog, note):
    enqueue_document({TYPES: [[["args", 0], *note]], "value": {"args": ["x"], "kwargs": {}}})

    run_once()

    assert "UnknownType: Cannot restore" in caplog.text
    assert ("this" in sys.modules, calls.seen) == (False, [])


def test_message_from_outside_cannot_load_an_instance(run_once, caplog):
    call = {"args": [Group.objects.create(name="staff").pk], "kwargs": {}}
    document = {TYPES: [[["args", 0], "model", ["auth.Group", None]]], "value": call}
    enqueue_document(document, properties={ORIGIN: FROM_OUTSIDE})

    run_once()

    assert ("takes only plain JSON" in caplog.text, calls.seen) == (True, [])


def test_datetime_keeps_its_moment_if_the_rules_of_its_zone_change(run_once):
    call = {"args": ["2026-01-31T12:00:00+03:00"], "kwargs": {}}
    enqueue_document({TYPES: [[["args", 0], "datetime", BERLIN.key]], "value": call})

    run_once()

    [((value,), _)] = calls.seen
    assert (value.isoformat(), value.tzinfo) == ("2026-01-31T10:00:00+01:00", BERLIN)


def test_call_with_an_unknown_member_of_an_enum_is_postponed(run_once, caplog):
    calls.note.using(run_after=60).enqueue(Order.Status.PAID)
    body = bytes(Message.objects.get().body).replace(b"paid", b"refunded")
    message = enqueue_document(json.loads(body))

    run_once()

    message.refresh_from_db()
    assert (message.state, message.delivery_count, calls.seen) == ("scheduled", 0, [])
    assert "the enum lacks the member" in caplog.text


@pytest.mark.parametrize(("encode", "decode"), [(None, str), (str, None)])
def test_registered_type_needs_two_functions(encode, decode):
    with pytest.raises(TypeError, match="encode and decode must be functions"):
        register_type(Money, "money", encode=encode, decode=decode)
