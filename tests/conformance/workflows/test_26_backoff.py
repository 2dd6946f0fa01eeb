"""26 A backoff function that can give up is called once for each failure."""

from contextlib import contextmanager, suppress
from datetime import timedelta

import pytest

from django_mqlite import timing
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, workflow
from tests.support.operations import overwrite
from tests.support.runs import (
    default_queue,  # noqa: F401
    done,
    fail,
    failure_of,
    message_of,
    note,
    saga,
)

pytestmark = pytest.mark.rule("26.7")

answers, code = [], []


def next_answer(error, result):
    done.append("asked")
    return answers.pop(0)


@workflow(backoff=next_answer, timeout=10)
def compensating(flow):
    return code[0](flow)


@workflow(backoff=next_answer, timeout=10, compensates=False)
def plain(flow):
    return code[0](flow)


def start(function, *given, kind=compensating):
    answers[:], code[:] = given, [function]
    return kind.enqueue()


class Wrapping:
    @contextmanager
    def around_delivery(self, message):
        try:
            yield
        except OSError as error:
            raise RuntimeError from error


@pytest.mark.parametrize("method", ["step", "atomic_step"])
def test_step_is_compensated_when_the_backoff_gives_up(method):
    run = start(saga(lambda flow: getattr(flow, method)("ship", fail)), 5, None)

    drain()

    assert done == ["charge", *["failure", "asked"] * 2, "refund"]
    assert failure_of(run).startswith("StepFailed")


def test_answer_survives_a_middleware_that_wraps_the_error(settings):
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [f"{__name__}.Wrapping"]}
    start(saga(lambda flow: flow.step("ship", fail)), 5, None)

    drain()

    assert done == ["charge", *["failure", "asked"] * 2, "refund"]


def test_retry_of_a_step_has_the_delay_of_the_only_answer():
    run = start(lambda flow: flow.step("ship", fail), 50, 7)

    drain(retries=False)

    assert message_of(run).visible_at == timing.moment(timing.now_ms()) + timedelta(seconds=50)


def test_same_exception_in_a_later_step_is_another_failure():
    error = OSError("down")

    def refund(flow):
        flow.step("refund", lambda: fail(error) if answers else note("refund"))

    start(saga(lambda flow: flow.step("ship", fail, error), refund=refund), None, 5)

    drain()

    assert done == ["charge", *["failure", "asked"] * 2, "refund"]


def test_cleanup_runs_when_the_backoff_gives_up_between_steps():
    def steps(flow):
        try:
            fail()
        finally:
            with suppress(StepFailed):
                flow.step("alert", fail)
            flow.step("release", note, "release")

    run = start(steps, 5, None, None, 5)

    drain()

    assert done == [*["failure", "asked"] * 3, "release"]
    assert failure_of(run).startswith("NotRetried")


def test_failure_after_a_version_is_judged_once():
    def steps(flow):
        try:
            flow.step("ship", fail)
        except StepFailed as error:
            flow.version("report", 2)
            raise ValueError from error

    run = start(steps, None, None, 5)

    drain()

    assert done == ["failure", "asked", "asked"]
    assert failure_of(run).startswith("NotRetried")


@pytest.fixture
def hanging(clock):
    def hang():
        clock.advance(11)
        fail()

    return saga(lambda flow: flow.step("ship", hang))


@pytest.mark.rule("26.43")
@pytest.mark.parametrize("delay", [0, 5])
def test_timeout_is_judged_once_across_deliveries(hanging, delay):
    start(hanging, delay, None, kind=plain)

    drain()

    assert done == ["charge", *["failure", "asked"] * 2, "refund"]


@pytest.mark.rule("26.43")
def test_timeout_that_was_stored_without_an_answer_is_judged_later(hanging):
    run = start(hanging, 5, None, kind=plain)
    drain(retries=False)
    (error,) = message_of(run).errors
    del error["is_retried"]
    overwrite(Message.objects.filter(message_id=run.id), errors=[error])

    drain()

    assert done == ["charge", "failure", "asked", "asked", "refund"]
