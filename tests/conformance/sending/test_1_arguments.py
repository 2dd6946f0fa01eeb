"""1.3, 1.8 and 1.9 Every operation validates its arguments before it writes anything."""

import enum
import inspect
import math
from datetime import timedelta
from functools import partial
from random import Random

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.utils.safestring import SafeString

from django_mqlite import enqueue
from django_mqlite.exceptions import MqliteError, QueueNotFound
from django_mqlite.models import DeadLetter, Message, Queue, Subscription
from django_mqlite.monitoring.inspection.find import arrivals
from django_mqlite.types import Abandonment, Completion, Lease
from django_mqlite.utils.signatures import signature_of
from tests.docs.test_reference import NAMES
from tests.support.operations import claim_one, dead_letter


class Number(enum.IntEnum):
    ONE = 1


VALUES = {
    "None": None,
    "empty text": "",
    "text": "1",
    "float": 1.5,
    "bool": True,
    "nan": math.nan,
    "infinity": math.inf,
    "2**63": 2**63,
    "-2**63 - 1": -(2**63) - 1,
    "10**5000": 10**5000,
    "-1": -1,
    "bytes": b"x",
    "list": [],
    "list of None": [None],
    "list of text": ["1"],
    "list of lists": [[]],
    "list of 2**63": [2**63],
    "dict": {},
    "object": object(),
    "surrogate": "\ud800",
    "NUL": "a\x00b",
    "long text": "x" * 2000,
    "subclass of str": SafeString("jobs"),
    "subclass of int": Number.ONE,
}


CALLS = {
    "Message.objects.claim": {"queue": "jobs"},
    "Message.objects.claim_deferred": {"queue": "jobs", "ids": [1]},
    "Message.objects.claim_and_delete": {"queue": "jobs"},
    "Message.objects.complete_many": {"messages": []},
    "Message.objects.settle_leases": {"leases": [], "outcome": Completion()},
    "Message.objects.renew_many": {"messages": []},
    "Message.objects.cancel": {"id": 1},
    "Message.objects.run_now": {"id": 1},
    "Message.objects.release": {"id": 1, "seen": "x"},
    "Message.objects.discard": {"id": 1},
    "Message.objects.activate": {"id": 1},
    "Message.objects.explain": {"id": 1},
    "Message.objects.peek": {"queue": "jobs"},
    "Message.objects.find": {},
    "arrivals": {"after": 0},
    "Message.objects.enqueue": {"queue": "jobs", "data": 1},
    "Message.objects.enqueue_many": {"queue": "jobs", "items": []},
    "Message.objects.publish": {"topic": "jobs", "data": 1},
    "Message.objects.publish_many": {"topic": "jobs", "items": []},
    "Message.objects.browse": {"queue": "jobs"},
    "DeadLetter.objects.redrive": {"ids": [1]},
    "retry": {},
    "reopen": {},
    "DeadLetter.objects.redrive_with": {"id": 1, "data": 1},
    "DeadLetter.objects.purge": {"ids": [1]},
    "DeadLetter.objects.peek": {"queue": "jobs"},
    "DeadLetter.objects.count_by_error": {},
    "Queue.objects.create_queue": {"name": "jobs"},
    "Queue.objects.configure": {"name": "jobs"},
    "Queue.objects.create_or_configure": {"name": "jobs"},
    "Queue.objects.named": {"name": "jobs"},
    "Queue.objects.limits": {"name": "jobs"},
    "Queue.objects.busiest_keys": {"name": "jobs"},
    "Queue.objects.configure_key": {"name": "jobs", "key": "a"},
    "Queue.objects.key_state": {"name": "jobs", "key": "a"},
    "Queue.objects.configured_keys": {"name": "jobs"},
    "Queue.objects.delete_queue": {"name": "jobs"},
    "Queue.objects.stats": {},
    "Queue.objects.stats_of": {"name": "jobs"},
    "Queue.objects.overview": {},
    "Queue.objects.sync": {},
    "Subscription.objects.subscribe": {"topic": "orders", "subscription": "mails"},
    "Subscription.objects.unsubscribe": {"subscription": "mails"},
    "Message.complete": {},
    "Message.abandon": {},
    "Message.reject": {"reason": "Broken"},
    "Message.defer": {},
    "Message.renew": {},
    "Message.set_progress": {"fraction": 0.5},
    "Message.cancel": {},
    "Message.explain": {},
    "Message.logs": {},
    "Queue.pause": {},
    "Queue.resume": {},
    "Queue.pauses": {},
}
"""Valid arguments of each operation."""
BY_KEY = {"Message.cancel", "Message.explain", "Queue.pause", "Queue.resume", "Queue.pauses"}
"""Instance operations that need the primary key and no lease. The key is an argument too."""
OPTIONS = {
    "Message.objects.enqueue": (
        "delay", "visible_at", "ttl", "priority", "group_id", "max_attempts", "message_id",
        "correlation_id", "reply_to", "subject", "content_type", "properties", "cost",
    ),
    "Queue.objects.configure_key": ("max_in_flight", "rate", "cost_rate"),
    "Queue.objects.create_queue": (
        "lock_duration", "ordering_mode", "failed_max_count", "fail_on_expire",
    ),
}  # fmt: skip
ANYTHING = {
    ("Message.objects.enqueue", "data"),
    ("Message.objects.publish", "data"),
    ("DeadLetter.objects.redrive_with", "data"),
    ("Queue.objects.delete_queue", "everything"),
}
FUNCTIONS = {
    "arrivals": lambda: partial(arrivals, "default"),
    "retry": lambda: DeadLetter.objects.all().retry,
    "reopen": lambda: DeadLetter.objects.all().reopen,
}
"""The operations that belong to no manager and to no instance."""
MODELS = {model.__name__: model for model in (Message, DeadLetter, Queue, Subscription)}


def is_of_instance(operation):
    return operation.count(".") == 1


def owner_of(operation):
    """Return the manager of an operation, or the model."""
    model = MODELS[operation.partition(".")[0]]
    return model if is_of_instance(operation) else model.objects


def function_of(operation):
    if operation in FUNCTIONS:
        return FUNCTIONS[operation]()
    return getattr(owner_of(operation), operation.rpartition(".")[2])


def call(operation, arguments):
    """Call the operation. If it needs an instance, use a claimed message or the queue."""
    if not is_of_instance(operation):
        return function_of(operation)(**arguments)
    instance = Queue.objects.get(name="jobs")
    if operation.startswith("Message."):
        enqueue("jobs", None)
        instance = claim_one("jobs")
    if "pk" in arguments:
        instance.pk = arguments.pop("pk")
    return function_of(operation)(instance, **arguments)


def cases():
    for operation in CALLS:
        names = [
            name
            for name, parameter in signature_of(function_of(operation)).parameters.items()
            if name != "self" and parameter.kind is not inspect.Parameter.VAR_KEYWORD
        ]
        for name in [*names, *OPTIONS.get(operation, ()), *(["pk"] if operation in BY_KEY else [])]:
            if (operation, name) not in ANYTHING:
                yield pytest.param(operation, name, id=f"{operation}({name})")


def test_every_documented_operation_is_in_the_table():
    managers = {type(model.objects).__name__: f"{name}.objects" for name, model in MODELS.items()}
    operations = {
        f"{managers.get(owner, owner)}.{member}"
        for path, members in NAMES.items()
        if (owner := path.rpartition(".")[2]) in MODELS.keys() | managers.keys()
        for member in members - {"refresh_from_db"}
    }

    async_twins = {
        operation for operation in operations if inspect.iscoroutinefunction(function_of(operation))
    }
    assert {
        operation for operation in operations if callable(function_of(operation))
    } - async_twins <= CALLS.keys()


@pytest.mark.rule("1.8")
@pytest.mark.parametrize(("operation", "name"), list(cases()))
def test_argument_of_any_value_is_accepted_or_refused_by_name(clock, queue, operation, name):
    assert dead_letter(queue).pk == 1

    for label, value in VALUES.items():
        error = error_of(operation, {**CALLS[operation], name: value})
        if isinstance(error, MqliteError | ImproperlyConfigured | None):
            continue
        named = {"pk": ("id must", "name must")}.get(name, (name, "queue name"))
        assert type(error) in (ValueError, TypeError), (label, error)
        assert any(words in str(error) for words in named), (label, error)
        assert len(str(error)) < 500, label


DURATIONS = [0, -1, math.nan, math.inf, 10**12, timedelta.max]
REFUSED = {
    "Message.objects.claim": {
        "limit": [0, -1, 2**63, 1.0, True, "1", None],
        "lock_duration": DURATIONS,
        "worker": [5],
        "attempt_id": ["\ud800"],
    },
    "Message.objects.claim_deferred": {"ids": [[b"1"]]},
    "Message.objects.claim_and_delete": {"queue": [None]},
    "Message.objects.complete_many": {"messages": [[None]]},
    "Message.objects.settle_leases": {
        "leases": [[None], [Lease("jobs", "1", "token")], [Lease("jobs", 1, "a\x00b")]],
        "outcome": [
            None,
            Abandonment(delay_ms=-1),
            Completion(retain_ms=0.5),
            Completion(result="{"),
        ],
    },
    "Message.objects.renew_many": {"messages": [[None]]},
    "Message.objects.cancel": {"id": [b"1"]},
    "Message.objects.run_now": {"id": [1.5]},
    "Message.objects.release": {"seen": [None], "reason": ["a\x00b"]},
    "Message.objects.explain": {"id": [None]},
    "Message.objects.peek": {"queue": [5]},
    "Message.objects.find": {"state": [5], "text": [5], "after": ["x"]},
    "arrivals": {"after": [True]},
    "DeadLetter.objects.redrive": {"ids": ["1"]},
    "DeadLetter.objects.purge": {"ids": [[None]]},
    "Queue.objects.named": {"name": [b"jobs"]},
    "Subscription.objects.unsubscribe": {"subscription": ["\ud800"]},
    "Message.abandon": {"delay": DURATIONS[1:]},
    "Message.reject": {"reason": [""]},
    "Message.renew": {"lock_duration": DURATIONS},
}


@pytest.mark.rule("1.8")
@pytest.mark.parametrize(
    ("operation", "name"),
    [(operation, name) for operation, values in REFUSED.items() for name in values],
)
def test_invalid_argument_is_refused_by_name(clock, queue, operation, name):
    assert dead_letter(queue).pk == 1

    for value in REFUSED[operation][name]:
        error = error_of(operation, {**CALLS[operation], name: value})

        assert type(error) in (ValueError, TypeError), value
        assert name in str(error), value


@pytest.mark.rule("1.3")
@pytest.mark.parametrize(
    ("operation", "name"),
    [
        *((operation, "queue") for operation, arguments in CALLS.items() if "queue" in arguments),
        ("Message.objects.find", "queue"),
        ("DeadLetter.objects.redrive", "into"),
        ("retry", "into"),
    ],
)
def test_unknown_queue_is_refused_with_a_suggestion(clock, queue, operation, name):
    assert dead_letter(queue).pk == 1

    with pytest.raises(QueueNotFound, match="Did you mean 'jobs'") as caught:
        call(operation, {**CALLS[operation], name: "job"})

    assert caught.value.queue == "job"
    assert [message.state for message in Message.objects.all()] == ["dead_lettered"]


@pytest.mark.parametrize("operation", ["complete_many", "renew_many"])
def test_messages_of_another_database_are_refused_by_name(queue, operation):
    enqueue("jobs", None)
    message = claim_one(queue)

    with pytest.raises(ValueError, match="database 'default'"):
        getattr(Message.objects.db_manager("other"), operation)([message])


@pytest.mark.rule("1.8")
@pytest.mark.parametrize("operation", [Queue.pause, Queue.resume])
def test_queue_that_was_deleted_cannot_be_paused_or_resumed(queue, operation):
    Queue.objects.filter(name=queue.name).delete()

    with pytest.raises(QueueNotFound):
        operation(queue)


def error_of(operation, arguments):
    try:
        call(operation, arguments)
    except Exception as error:  # noqa: BLE001 - the test checks which
        return error
    return None


@pytest.mark.rule("1.9")
@pytest.mark.parametrize(
    ("charset", "text"),
    [
        ("shift_jis", "¥100"),
        ("idna", "Straße"),
        ("raw_unicode_escape", "\\u00e9"),
        ("rot13", "text"),
        ("latin-1", "€"),
        ("undefined", "text"),
    ],
)
def test_charset_that_changes_a_text_is_refused(queue, charset, text):
    with pytest.raises(ValueError, match=r"data|charset"):
        enqueue("jobs", text, content_type=f"text/plain; charset={charset}")

    assert not Message.objects.exists()


@pytest.mark.rule("1.9")
@pytest.mark.parametrize("charset", ["utf-8", "utf-16", "latin-1", "shift_jis"])
def test_charset_that_keeps_a_text_is_accepted(queue, charset):
    message = enqueue("jobs", "plain", content_type=f"text/plain; charset={charset}")

    assert Message.objects.get(pk=message.pk).data == "plain"


def test_subclasses_of_str_and_int_are_stored_as_plain_values(queue):
    Queue.objects.create_queue(SafeString("mails"), max_attempts=Number.ONE)
    Queue.objects.configure(SafeString("mails"), max_attempts=Number.ONE)
    Subscription.objects.subscribe(SafeString("orders"), SafeString("copies"))

    assert Queue.objects.named(SafeString("mails")).max_delivery_count == 1
    assert set(Queue.objects.values_list("name", flat=True)) == {"jobs", "mails", "copies"}


def incompressible(characters):
    """Return a text of four bytes per character."""
    return "".join(map(chr, Random(0).sample(range(0x10000, 0x110000), characters)))


@pytest.mark.parametrize(
    "option", ["message_id", "correlation_id", "group_id", "subject", "unique_key"]
)
def test_longest_text_fits_into_its_index(make_queue, option):
    queue = make_queue("q" * 128, dedup_window=60).name

    Message.objects.enqueue(queue, None, **{option: incompressible(512)})

    with pytest.raises(ValueError, match=f"{option} must have at most 2048 bytes"):
        Message.objects.enqueue(queue, None, **{option: incompressible(513)})


def test_long_reason_does_not_fail_the_settle(queue):
    Message.objects.enqueue("jobs", None)
    (message,) = Message.objects.claim("jobs")

    message.reject(incompressible(2_000))

    assert Message.objects.get().state == "dead_lettered"
