"""Which exceptions are retried, and after which delay."""

from datetime import timedelta
from functools import partial, wraps

import pytest

from django_mqlite import Reject, Retry
from django_mqlite.exceptions import NoHandler
from django_mqlite.handlers.retries import RetryPolicy, outcome_of, retry_policy
from django_mqlite.types import Abandonment, Rejection

NOT_RETRIED = {
    "retry_on another": (RetryPolicy(retry_on=(ConnectionError,)), ValueError("broken")),
    "retry_on nothing": (RetryPolicy(retry_on=()), ValueError("broken")),
    "give_up_on": (RetryPolicy(give_up_on=(ValueError,)), ValueError("broken")),
    "give_up_on a base": (RetryPolicy(give_up_on=(Exception,)), ValueError("broken")),
    "give_up_on first": (
        RetryPolicy(retry_on=(Exception,), give_up_on=(ValueError,)),
        ValueError("broken"),
    ),
}


@pytest.mark.rule("3.9")
@pytest.mark.parametrize(("policy", "error"), NOT_RETRIED.values(), ids=NOT_RETRIED)
def test_exception_that_is_not_worth_a_retry_is_rejected(policy, error):
    assert outcome_of(error, policy) == Rejection(
        reason="NotRetried", description="ValueError: broken"
    )


RETRIED = {
    "no lists": (RetryPolicy(), ValueError()),
    "retry_on": (RetryPolicy(retry_on=(ConnectionError,)), ConnectionResetError()),
    "not give_up_on": (RetryPolicy(give_up_on=(KeyError,)), ValueError()),
    "Retry": (RetryPolicy(retry_on=(), give_up_on=(Exception,)), Retry(delay=0)),
    "of the package": (RetryPolicy(retry_on=()), NoHandler("jobs", None)),
}


@pytest.mark.rule("3.9")
@pytest.mark.parametrize(("policy", "error"), RETRIED.values(), ids=RETRIED)
def test_exception_that_is_worth_a_retry_is_abandoned(policy, error):
    assert isinstance(outcome_of(error, policy), Abandonment)


@pytest.mark.rule("3.9")
def test_reject_keeps_its_reason_whatever_the_policy():
    policy = RetryPolicy(retry_on=(Exception,))

    assert outcome_of(Reject("R", "why"), policy) == Rejection(reason="R", description="why")


@pytest.mark.rule("3.9")
@pytest.mark.parametrize(
    ("backoff", "delays_ms"),
    [
        (lambda attempt: attempt * 10, [10_000, 20_000, 30_000]),
        (lambda attempt: timedelta(minutes=attempt), [60_000, 120_000, 180_000]),
        (lambda attempt: 0, [0, 0, 0]),
    ],
    ids=["seconds", "timedelta", "at once"],
)
def test_backoff_function_gets_the_number_of_the_attempt(backoff, delays_ms):
    policy = RetryPolicy(backoff=backoff)

    outcomes = [outcome_of(ValueError(), policy, attempt=attempt) for attempt in (1, 2, 3)]

    assert outcomes == [Abandonment(delay_ms=delay_ms) for delay_ms in delays_ms]


def supplying(function):
    return wraps(function)(lambda *args: function(*args, 7))


def forwarding(function):
    return wraps(function)(lambda *args, **options: function(*args))


@pytest.mark.rule("3.9")
@pytest.mark.parametrize(
    "backoff",
    [
        lambda attempt, base=7: attempt * base,
        lambda *args: args[0] * 7,
        partial(lambda base, attempt: attempt * base, 7),
        supplying(lambda attempt, base: attempt * base),
        {3: 21}.__getitem__,
    ],
    ids=["optional", "variadic", "partial", "decorated", "built-in"],
)
def test_backoff_function_that_accepts_one_argument_gets_the_attempt(backoff):
    outcome = outcome_of(ValueError(), RetryPolicy(backoff=backoff), attempt=3)

    assert outcome == Abandonment(delay_ms=21_000)


@pytest.mark.rule("3.9")
@pytest.mark.parametrize("decorate", [lambda function: function, forwarding])
@pytest.mark.parametrize(
    ("delay", "outcome"),
    [
        (30, Abandonment(delay_ms=30_000)),
        (0, Abandonment(delay_ms=0)),
        (None, Rejection(reason="NotRetried", description="KeyError: 'after'")),
        ("soon", Abandonment()),
    ],
)
def test_backoff_function_of_a_handler_gets_the_error_and_the_message(decorate, delay, outcome):
    policy = RetryPolicy(backoff=decorate(lambda error, message: message[error.args[0]]))

    assert outcome_of(KeyError("after"), policy, message={"after": delay}) == outcome


def raise_error(attempt):
    raise RuntimeError("broken")


def exit_worker(attempt):
    raise SystemExit(1)


@pytest.mark.rule("3.9")
@pytest.mark.parametrize(
    "backoff",
    [raise_error, exit_worker, lambda attempt: -1, lambda attempt: "soon", lambda: 1,
     lambda attempt: None],
    ids=["error", "exit", "negative", "text", "no parameter", "nothing"],
)  # fmt: skip
def test_backoff_function_that_fails_is_logged_and_replaced_by_the_queues(backoff, caplog):
    assert outcome_of(ValueError(), RetryPolicy(backoff=backoff)) == Abandonment(delay_ms=None)
    assert "the queue's backoff is used" in caplog.text


class OddType(type):
    def __subclasscheck__(cls, subclass):
        raise RuntimeError("broken")


def test_exception_class_with_a_broken_check_falls_back_to_the_backoff():
    odd = OddType("Odd", (Exception,), {})

    assert outcome_of(ValueError(), RetryPolicy(give_up_on=(odd,))) == Abandonment()


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        (ValueError, (ValueError,)),
        ((ValueError, KeyError), (ValueError, KeyError)),
        ([ValueError], (ValueError,)),
        ((), ()),
    ],
)
def test_exception_classes_are_a_class_or_several(given, stored):
    policy = retry_policy(given, given)

    assert policy.retry_on == policy.give_up_on == stored


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("retry_on", "ValueError"),
        ("retry_on", (ValueError, "KeyError")),
        ("retry_on", ValueError("x")),
        ("give_up_on", int),
        ("give_up_on", 7),
        ("backoff", -1),
        ("backoff", "soon"),
    ],
    ids=str,
)
def test_invalid_retry_option_is_refused_by_name(name, value):
    with pytest.raises((TypeError, ValueError), match=name):
        retry_policy(**{name: value})


def group(*members):
    return ExceptionGroup("several", members)


def not_retried(members, count):
    text = f"ExceptionGroup: {members} [several ({count})]"
    return Rejection(reason="NotRetried", description=text)


@pytest.mark.parametrize(
    ("error", "options", "outcome"),
    [
        (
            group(group(BrokenPipeError()), ConnectionError()),
            {"retry_on": ConnectionError},
            Abandonment(),
        ),
        (
            group(OSError("a"), ValueError("b")),
            {"retry_on": OSError},
            not_retried("OSError: a; ValueError: b", "2 sub-exceptions"),
        ),
        (
            group(OSError("a"), OSError("a")),
            {"give_up_on": OSError},
            not_retried("OSError: a", "2 sub-exceptions"),
        ),
        (group(OSError()), {"retry_on": ExceptionGroup}, Abandonment()),
        (
            group(OSError("a")),
            {"give_up_on": ExceptionGroup},
            not_retried("OSError: a", "1 sub-exception"),
        ),
        (
            group(OSError(), Retry(), group(Reject("R", "why"))),
            {},
            Rejection(reason="R", description="why"),
        ),
        (
            group(Retry(delay=1), Retry(delay=2, counts=False)),
            {"give_up_on": Exception},
            Abandonment(delay_ms=2_000),
        ),
        (group(Retry(delay=2, counts=False)), {}, Abandonment(delay_ms=2_000, counts=False)),
        (
            group(OSError(), Retry(delay=2, counts=False)),
            {"retry_on": OSError},
            Abandonment(delay_ms=2_000),
        ),
        (group(OSError(), Retry()), {}, Abandonment()),
    ],
)
def test_exception_group_is_judged_by_its_members(error, options, outcome):
    assert outcome_of(error, retry_policy(**options)) == outcome
