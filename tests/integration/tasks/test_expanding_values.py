"""A value that expands is refused before it is converted."""

import json
from dataclasses import asdict, make_dataclass

import pytest
from django.tasks import signals, task

from django_mqlite import MessageTooLarge, enqueue
from django_mqlite.models import Message, Schedule
from django_mqlite.task_backend import Call, enqueue_tasks, register_type, value_types
from django_mqlite.testing import drain
from django_mqlite.utils.error_text import describe_error
from django_mqlite.utils.expansion import MAX_REPEATED
from django_mqlite.utils.foreign_code import safe_repr
from tests.support.expanding import ERRORS, SHARED, VALUES, Pair, doubled

pytestmark = pytest.mark.usefixtures("tasks_queue")


@task
def take(*values):
    pass


@task
def fail(name):
    error = ERRORS[name]()
    raise error


@pytest.fixture
def register_pair(set_tasks, monkeypatch):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    monkeypatch.setattr(value_types, "_registered", {})
    monkeypatch.setattr(value_types, "_by_name", dict(value_types._by_name))
    return lambda encode: register_type(Pair, "pair", encode=encode, decode=list)


@pytest.mark.parametrize("option", ["EAGER", "TYPED_ARGUMENTS"])
@pytest.mark.parametrize("name", VALUES)
def test_argument_is_refused_by_name(set_tasks, name, option):
    set_tasks(OPTIONS={option: True})

    with pytest.raises(MessageTooLarge, match=r"(?s)at least.*args\[1\]"):
        take.using(unique=True).enqueue(1, VALUES[name]())


@pytest.mark.parametrize("name", SHARED)
def test_value_of_a_search_is_refused_by_name(name):
    with pytest.raises(ValueError, match=r"^order would take at least .* over the limit of"):
        Message.objects.with_arguments(order=SHARED[name]())


def test_string_in_many_arguments_refuses_all_calls():
    with pytest.raises(MessageTooLarge):
        enqueue_tasks([Call(take, 1), Call(take, *SHARED["string"]())])

    assert not Message.objects.exists()


def test_long_key_in_many_notes_is_refused():
    with pytest.raises(MessageTooLarge, match="at least"):
        take.enqueue({"k" * 900_000: [float("nan")] * 5_000})


@pytest.mark.parametrize("encode", [asdict, lambda pair: [pair.left, pair.right]])
def test_shared_instances_of_a_registered_type_are_refused(register_pair, encode):
    register_pair(encode)

    with pytest.raises(MessageTooLarge):
        take.enqueue(doubled(lambda part: Pair(part, part)))


def test_registered_type_is_encoded_once_and_measured_as_stored(register_pair):
    register_pair(lambda pair: list(pair.left))

    result = take.enqueue(Pair(iter([1, 2]), doubled()))

    assert result.args == [[1, 2]]


@pytest.mark.parametrize("name", SHARED)
def test_body_and_properties_of_a_message_are_refused(name):
    with pytest.raises(MessageTooLarge):
        enqueue("default", SHARED[name]())
    with pytest.raises(TypeError, match="a value of type"):
        enqueue("default", b"", properties={"key": SHARED[name]()})


def test_string_in_many_properties_is_refused():
    with pytest.raises(ValueError, match="at least"):
        enqueue("default", b"", properties=dict.fromkeys(map(str, range(9_999)), "x" * 10**6))


def test_arguments_of_a_schedule_are_refused():
    with pytest.raises(ValueError, match=r"args.*at least"):
        Schedule.objects.create_schedule("big", every=60, task=take, args=[doubled()])


class ListEncoder(json.JSONEncoder):
    def default(self, value):
        return list(value)


def test_measuring_does_not_use_up_an_iterator(settings):
    settings.MQLITE = {"ENCODER": f"{__name__}.ListEncoder"}

    assert enqueue("default", [iter([1, 2])]).data == [[1, 2]]


def test_shared_value_of_exactly_the_limit_is_accepted(settings):
    value = [[[], {}, (), "", 8, 0.1, None, {"a": [True]}] * 100] * 1_000
    size = len(json.dumps(value, separators=(",", ":")))
    settings.MQLITE = {"MAX_BODY_BYTES": size}

    assert len(enqueue("default", value).body) == size


@pytest.mark.parametrize(
    ("name", "text"), [("group", "KeyError: 'leaf'"), ("argument", "too large"), ("cause", "outer")]
)
def test_error_is_stored_and_logged_as_a_summary(caplog, name, text):
    result = fail.using(max_attempts=1).enqueue(name)

    drain("default")

    result.refresh()
    assert result.errors[0].exception_class in (ExceptionGroup, ValueError)
    for shown in (result.errors[0].traceback, caplog.text):
        assert text in shown
        assert "in fail" in shown


def test_large_error_without_repetition_keeps_its_text():
    assert describe_error(ValueError("x" * (MAX_REPEATED + 1))).message.startswith("xxx")


def test_repr_of_lists_that_all_contain_each_other_is_replaced():
    lists = [[] for _ in range(30)]
    for member in lists:
        member.extend(lists)

    assert safe_repr(Pair(lists, 0)) == "a value of type Pair"


def test_failing_receiver_does_not_log_the_whole_error(request, caplog):
    def broken(**_):
        raise LookupError("in the receiver")

    signals.task_finished.connect(broken)
    request.addfinalizer(lambda: signals.task_finished.disconnect(broken))
    fail.using(max_attempts=1).enqueue("group")

    drain("default")

    assert "LookupError: in the receiver" in caplog.text


def test_error_keeps_its_text_despite_an_attribute_that_expands():
    class BadRow(Exception):
        def __str__(self):
            return "row 7 is bad"

    error = BadRow()
    error.rows = ["x" * 60_000] * 1_000

    assert describe_error(error).message == "row 7 is bad"


def test_unregistered_dataclass_is_measured_before_asdict_copies_it(register_pair):
    register_pair(asdict)
    box = make_dataclass("Box", ["content"])

    with pytest.raises(MessageTooLarge, match="at least"):
        take.enqueue(Pair(box(range(10**10)), None))
