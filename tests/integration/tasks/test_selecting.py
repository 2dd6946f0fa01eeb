"""Select calls by their task and their arguments, and read their results."""

import json
from datetime import date
from decimal import Decimal
from functools import wraps
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, User
from django.db import connection
from django.tasks.exceptions import InvalidTask
from django.template import Context, Engine

from django_mqlite import task
from django_mqlite.message import TASK
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.selection import results as reading
from django_mqlite.queue.selection.arguments import with_argument_texts
from django_mqlite.workflows import Call, batch, workflow
from tests.support.engines import execute
from tests.support.reads import work_of

from . import calls

pytestmark = [pytest.mark.usefixtures("tasks_queue"), pytest.mark.sample]


@pytest.fixture(autouse=True)
def _task_modules(settings):
    settings.MQLITE = {"TASK_MODULES": [__name__]}


@task(former_names=["bill"])
def charge(customer_id, amount=10, *, currency="EUR"):
    return amount


@task(takes_context=True)
def refund(context, amount, customer_id, **details):
    pass


@workflow
def onboard(flow, customer_id):
    flow.gather("first", [Call(charge, customer_id)])


def connected(function):
    @wraps(function)
    def call(*args, **kwargs):
        return function("connection", *args, **kwargs)

    return call


@task
@connected
def export(connection, customer_id, pages):
    pass


@task(correlation_id="order-{order_id}")
def ship(order_id):
    pass


@task(takes_context=True)
def split(context):
    context.batch.add([Call(charge, 2)])


def ids(messages):
    return list(messages.order_by("pk").values_list("message_id", flat=True))


def stored(body, path=charge.module_path):
    """Store a call as another program might; return its id."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    id = f"stored-{Message.objects.count()}"
    Message.objects.enqueue("default", body, content_type=TASK, subject=path, message_id=id)
    return id


def test_calls_include_former_names_and_children_but_no_plain_messages(run_all):
    own = charge.enqueue(1).id
    former = stored({"args": [1], "kwargs": {}}, f"{__name__}.bill")
    batch([Call(charge, 2)])
    onboard.enqueue(3)
    refund.enqueue(1, 1)
    run_all()
    Message.objects.enqueue("default", {"args": [1], "kwargs": {}}, subject=charge.module_path)

    assert [result.args for result in charge.calls.results()] == [[1], [1], [2], [3]]
    assert ids(charge.calls.with_arguments(customer_id=1)) == [own, former]
    assert charge.calls is not charge.calls
    assert set(Message.objects.find(task=charge).ids) == {call.pk for call in charge.calls}


def test_argument_matches_by_position_by_name_and_as_default():
    default, by_position, by_name, other = (
        result.id
        for result in (
            charge.enqueue(1),
            charge.enqueue(2, 10),
            charge.enqueue(amount=10, customer_id=1, currency="USD"),
            charge.enqueue(10, 1),
        )
    )

    assert ids(charge.calls.with_arguments(amount=10)) == [default, by_position, by_name]
    assert ids(charge.calls.with_arguments(customer_id=1)) == [default, by_name]
    assert ids(charge.calls.with_arguments(customer_id=1, currency="EUR")) == [default]
    assert ids(charge.calls.with_arguments(amount=1).with_arguments(currency="EUR")) == [other]
    assert ids(Message.objects.exclude(pk__in=charge.calls.with_arguments(amount=10))) == [other]


VALUES = [
    *(42, 420, "42", -42, 4.2, 1, 0, True, False, None, "null", "", 2**70, 2**70 + 1),
    *(
        "a",
        "A",
        "a\0",
        "a\0b",
        'The "Best" Shop',
        "Müller",
        "😀",
        "\\u0000",
        "50%s",
        "$1",
        "\ud800",
    ),
    *([], {}, [42], [[42]], [42, 1], [1, 42], [True], [1], "[42]"),
    *({"a": 1}, {"a": 1, "b": [None]}, {"a": True}, {"a": {}}, {'ü"': 1}),
]


def test_each_value_matches_only_itself():
    results = [charge.enqueue(value).id for value in VALUES]

    for value, id in zip(VALUES, results, strict=True):
        assert ids(charge.calls.with_arguments(customer_id=value)) == [id], repr(value)


def test_equal_values_match_in_another_spelling():
    id = stored({"args": [{"b": [1.0, 2], "ä": "Müller 😀"}], "kwargs": {}})

    assert ids(charge.calls.with_arguments(customer_id={"ä": "Müller 😀", "b": (1, 2.0)})) == [id]


def test_typed_arguments_match(set_tasks):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    user, group = User.objects.create(pk=7), Group.objects.create(pk=7)
    values = [user, group, date(2026, 1, 31), Decimal("1.50"), UUID(int=1), b"\xff", {1: {2, 3}}]
    results = [charge.enqueue(value).id for value in values]

    for value, id in zip(values, results, strict=True):
        assert ids(charge.calls.with_arguments(customer_id=value, amount=10)) == [id], value
    assert ids(charge.calls.with_arguments(customer_id=7)) == results[:2]


def test_all_messages_are_searched_with_the_parameters_of_each_task():
    matching = [
        charge.enqueue(42).id,
        refund.enqueue(1, 42).id,
        onboard.enqueue(42).id,
        export.enqueue(42, 1).id,
        export.enqueue(42, pages=1).id,
        stored({"args": [], "kwargs": {"customer_id": 42}}, "gone.task"),
    ]
    charge.enqueue(1, 42)
    refund.enqueue(42, 1, größe=42)
    export.enqueue(1, 42)
    stored({"args": [42], "kwargs": {}}, "gone.task")
    Message.objects.enqueue("default", {"args": [], "kwargs": {"customer_id": 42}})

    assert ids(Message.objects.with_arguments(customer_id=42)) == matching
    assert refund.calls.with_arguments(größe=42).count() == 1
    assert not DeadLetter.objects.with_arguments(customer_id=42).exists()


@pytest.mark.parametrize(
    ("selected", "values", "text"),
    [
        (charge, {"customer": 1}, "no parameter 'customer'.*'customer_id'"),
        (onboard, {"flow": 1}, "no parameter 'flow'"),
        (calls.bare, {"anything": 1}, "no parameter 'anything'"),
        (charge, {}, "needs an argument"),
        (charge, {"amount": object()}, "amount is <object"),
    ],
)
def test_mistake_raises_instead_of_selecting_nothing(selected, values, text):
    with pytest.raises(TypeError, match=text):
        selected.calls.filter(queue="default").with_arguments(**values)


def test_damaged_bodies_do_not_fail_the_query():
    call = b'{"args":[42,%s],"kwargs":{}}'
    for part in (b"", b"01", b"1 2", b"tru", b"[}", b'"\\x"', b'"\0"', b"\x02", b"NaN", b"{1:2}"):
        stored(call % part)
    for body in (b"", b"42", b"[42]", b'{"args":[42', b"\xff42", b"[" * 20_000 + b"]" * 20_000):
        stored(body)
    odd = [stored(call % part) for part in (b'"\xff"', b'"\\u0000"', b'"\\uD800"', b" 1 ")]
    huge = stored(call % b"1e999999")

    for values in ({"customer_id": 42}, {"currency": "EUR"}):
        assert ids(charge.calls.with_arguments(**values).exclude(message_id=huge)) == odd
        assert charge.calls.with_arguments(**values).count() >= len(odd)


def test_typed_text_matches_the_string_and_the_json_value():
    number, text, true, none, _ = (charge.enqueue(v).id for v in (42, "42", True, None, 420))

    def matching(value, path=None):
        return ids(Message.objects.filter(with_argument_texts({"customer_id": value}, path)))

    assert matching("42") == matching("42", charge.module_path) == [number, text]
    assert [matching(value) for value in ('"42"', "true", "null", "NaN")] == [
        [text], [true], [none], [],
    ]  # fmt: skip
    with pytest.raises(TypeError, match="no parameter 'customer'"):
        with_argument_texts({"customer": "42"}, charge.module_path)
    with pytest.raises(ValueError, match="not a valid name"):
        with_argument_texts({'a"b': "42"})


def test_results_are_those_of_get_result(run_all, monkeypatch, django_assert_num_queries):
    enqueued = [charge.enqueue(1, amount) for amount in range(5)]
    monkeypatch.setattr(reading, "CHUNK", 4)
    Message.objects.discard(enqueued[0].id)
    run_all()
    Message.objects.enqueue("default", "plain")
    stored(b"damaged")

    with django_assert_num_queries(3):
        results = list(Message.objects.results())

    assert [result.id for result in results] == [result.id for result in enqueued]
    assert results[:2] == [charge.get_result(result.id) for result in enqueued[:2]]
    newest = charge.calls.filter(state="completed").only("pk").order_by("-pk")[:2]
    assert [result.return_value for result in newest.results()] == [4, 3]


def test_results_work_in_templates_and_coroutines():
    result = charge.enqueue(1)
    template = Engine().from_string("{% for r in task.calls.results %}{{ r.id }}{% endfor %}")

    assert template.render(Context({"task": charge})) == result.id
    assert [r.id for r in async_to_sync(charge.calls.aresults)()] == [result.id]


def test_correlation_id_is_a_format_string_only_in_the_decorator(run_all):
    ship.enqueue(17)
    literal = ship.using(correlation_id="{order_id}{").enqueue(17)
    charge.enqueue(17)
    run_all()

    labels = Message.objects.order_by("pk").values_list("correlation_id", flat=True)
    assert list(labels) == ["order-17", "{order_id}{", None]
    assert ship.get_result(literal.id).status == "SUCCESSFUL"


@pytest.mark.parametrize("pattern", ["order-{id}", "order-{", "", 17])
def test_invalid_correlation_id_is_refused(pattern):
    def deliver(order_id):
        pass

    deliver.__qualname__ = "deliver"

    with pytest.raises(InvalidTask, match="correlation_id"):
        task(correlation_id=pattern)(deliver)


def test_children_inherit_the_correlation_id_unless_they_have_one(run_all):
    onboard.using(correlation_id="run").enqueue(1)
    batch([Call(split), Call(ship, 17)], then=Call(calls.bare.using(correlation_id="batch")))
    run_all()

    def names(label):
        return [r.task.name for r in Message.objects.filter(correlation_id=label).results()]

    assert names("run") == ["onboard", "charge"]
    assert names("batch") == ["bare", "split", "charge"]
    assert names("order-17") == ["ship"]


@pytest.mark.parametrize("has_statistics", [False, True])
@pytest.mark.not_on_libsql("counts SQLite's steps")
def test_selections_do_not_read_the_kept_results(has_statistics):
    execute(
        connection,
        f"""WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
            INSERT INTO mqlite_messages
                   (queue, state, enqueued_at, finished_at, subject, content_type, body)
            SELECT 'default', 'completed', 1, 1, '{charge.module_path}', '{TASK}', %s FROM n""",
        [b""],
    )
    Message.objects.discard(charge.enqueue(42).id)
    charge.using(group_id="7").enqueue(42)
    refund.enqueue(1, 42)
    if has_statistics:
        execute(connection, "ANALYZE mqlite_messages")

    # Until autovacuum has analyzed the table, PostgreSQL intersects the two indexes.
    state = "completed" if has_statistics or connection.vendor == "sqlite" else "active"

    for selection in (
        refund.calls.with_arguments(customer_id=42),
        refund.calls.with_arguments(customer_id=42).filter(state=state),
        charge.calls.filter(state="failed"),
        charge.calls.filter(state="retrying"),
        charge.calls.with_arguments(customer_id=42).filter(state="active"),
        charge.calls.filter(group_id="7"),
    ):
        assert work_of(selection.count) < 200, selection.explain()
        assert work_of(lambda: list(selection.results())) < 200  # noqa: B023
