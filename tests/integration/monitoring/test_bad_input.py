"""A failure that blames the input is at most a warning, and does not hide a fault."""

import logging
import re

import pytest

from django_mqlite import Reject, enqueue, task
from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.monitoring.health import health
from django_mqlite.monitoring.inspection.privacy import OWN_REASONS
from django_mqlite.queue.upkeep.sweeps import expire
from django_mqlite.queue.workers import register
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.testing import drain
from django_mqlite.utils.blame import FAULTS
from django_mqlite.workflows import Call, batch, cancel, workflow
from tests.support.operations import activate, claim_one, record
from tests.support.source import PACKAGE, python_files

pytestmark = pytest.mark.rule("29.1")

WARNING, ALARM = {("rejected", False)}, {("task_fails", True)}


class InvalidFile(Reject):
    pass


@task(max_attempts=1, give_up_on=PermissionError, schedulable=True)
def read(file):
    if file == "unstorable":
        return object()
    raise {
        "bad": Reject("InvalidFile"),
        "subclass": InvalidFile("Empty"),
        "same reason": Reject("Unreadable"),
        "bug": KeyError(),
        "revoked key": PermissionError(),
    }[file]


@workflow(max_attempts=1)
def in_step(flow, file):
    flow.step("read", read.func, file)


@workflow
def in_children(flow, file):
    flow.gather("read", [Call(read, "bad"), Call(in_step, file)])


@workflow(max_attempts=1)
def with_cleanup(flow, file):
    try:
        flow.step("read", read.func, file)
    finally:
        flow.step("clean", read.func, "bad")


@workflow(max_attempts=1)
def in_body(flow, file):
    try:
        read.func(file)
    finally:
        flow.step("clean", read.func, "bad")


@workflow
def confirm_address(flow):
    flow.wait("confirmed", timeout=10)


@pytest.fixture(autouse=True)
def _queue(settings, clock, make_queue):
    settings.MQLITE = {"QUEUES": {"default": {}}}
    make_queue("default")


def findings(clock, *, after=1_000, queue="default", of=None):
    clock.advance(after)
    register("default", record(queues=(queue,)))
    found = [f for f in health("default").findings if not of or f.details.task == of.module_path]
    return {(finding.details.code, finding.is_problem) for finding in found}


def errors(caplog):
    return [line.getMessage() for line in caplog.records if line.levelno >= logging.ERROR]


def run(work, file, count=3):
    for _ in range(count):
        work.enqueue(file)
    drain()


KINDS = pytest.mark.parametrize(
    "work", [read, in_step, in_children, with_cleanup, in_body], ids=lambda work: work.name
)


@KINDS
@pytest.mark.parametrize("file", ["bad", "subclass", "same reason"])
def test_rejections_are_only_a_warning(clock, caplog, work, file):
    run(work, file)

    assert (findings(clock), errors(caplog)) == (WARNING, [])


@KINDS
def test_faults_among_rejections_are_an_alarm(clock, caplog, work):
    run(work, "bug")
    run(work, "bad")

    assert findings(clock, of=work) == ALARM
    assert any(work.module_path in line for line in errors(caplog))


@pytest.mark.parametrize("file", ["unstorable", "revoked key"])
def test_other_failures_without_a_retry_are_an_alarm(clock, caplog, file):
    run(read, file)

    assert findings(clock) == ALARM
    assert errors(caplog)


@pytest.mark.parametrize("work", [read, in_step], ids=["task", "workflow"])
def test_flood_of_rejections_does_not_bury_faults(clock, work):
    run(read, "bug")
    run(work, "bad", 51)

    assert findings(clock, of=read) == ALARM


def test_rejections_do_not_add_to_two_faults(clock):
    run(read, "bug", 2)
    run(read, "bad", 2)

    assert findings(clock) == set()


def test_rejected_members_of_a_batch_are_only_a_warning(clock, caplog):
    batch([Call(read, "bad")] * 3)
    drain()

    assert (findings(clock), errors(caplog)) == (WARNING, [])


def test_messages_that_a_handler_rejects_are_a_warning_until_a_success(clock, caplog):
    for _ in range(3):
        enqueue("default", None)
        claim_one("default").reject("BadSignature")
    assert (findings(clock), errors(caplog)) == (WARNING, [])

    register("default", record("w2", succeeded_at={"default": clock.now_ms()}))

    assert findings(clock, after=0) == set()


def test_work_that_a_visitor_calls_off_logs_no_error(clock, caplog):
    cancelled, _ignored = confirm_address.enqueue(), confirm_address.enqueue()
    read.enqueue("bug")
    Message.objects.discard(Message.objects.latest("pk").pk)
    drain()
    cancel(cancelled.id)
    clock.advance(11)
    drain()

    reasons = set(DeadLetter.objects.values_list("dead_letter_reason", flat=True))
    assert (reasons, errors(caplog)) == ({"Cancelled", "Discarded", "WaitTimeout"}, [])


@pytest.mark.parametrize(("is_declared", "expected"), [(False, set()), (True, ALARM)])
def test_rejected_tick_is_an_alarm_only_if_declared(settings, clock, is_declared, expected):
    if is_declared:
        settings.MQLITE = {"SCHEDULES": {"feed": {"every": 86_400, "queue": "default", "data": 1}}}
    else:
        Schedule.objects.create_schedule("feed", every=86_400, queue="default", data=1)
    Dispatcher.of_project("default").poll()
    clock.advance(86_400)
    Dispatcher.of_project("default").dispatch_all()
    claim_one("default").reject("InvalidFeed")

    assert findings(clock, after=61) == expected


@pytest.mark.parametrize(("keys", "expected"), [("aaaa", set()), ("abcd", ALARM)])
def test_expired_calls_of_a_limited_key_count_once(make_queue, clock, caplog, keys, expected):
    make_queue("codes", rate_per_key="1/h", default_ttl=60)
    for key in keys:
        enqueue("codes", None, limit_key=key)
    claim_one("codes").complete()
    clock.advance(61)
    expire("default", limit=10)

    assert (findings(clock, queue="codes"), errors(caplog)) == (expected, [])


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ({"rate_per_key": "2/min"}, "limit_key"),
        ({"max_in_flight_per_key": 1}, "limit_key"),
        ({"ordering_mode": "group_fifo"}, "group_id"),
    ],
)
def test_flood_of_one_key_or_group_is_no_alarm(make_queue, clock, options, key):
    make_queue("codes", **options)
    for _ in range(60):
        enqueue("codes", None, **{key: "ann"})
    for _ in range(35):
        Message.objects.complete_many(Message.objects.claim("codes", limit=4))
        clock.advance(30)
        activate()

    assert findings(clock, after=0, queue="codes") == set()


def test_expired_calls_of_a_key_that_never_ran_are_an_alarm(make_queue, clock):
    make_queue("codes", max_in_flight_per_key=1, default_ttl=60)
    for _ in range(3):
        enqueue("codes", None, limit_key="api")
    clock.advance(61)
    expire("default", limit=10)

    assert findings(clock, queue="codes") == ALARM


def test_each_reason_of_the_package_is_classified():
    pattern = re.compile(
        r'(?:(?:Reject|DeadLetter|__init__)\(\s*(?:self, )?|reason=|module__ else )"([A-Z]\w+)"'
    )
    sources = (path.read_text(encoding="utf-8") for path in python_files(PACKAGE))
    reasons = {reason for source in sources for reason in pattern.findall(source)}

    assert reasons <= OWN_REASONS
    assert reasons - {*FAULTS} == {
        "Cancelled",
        "Discarded",
        "InstanceDoesNotExist",
        "Rejected",
        "UnknownTenant",
        "WaitTimeout",
    }
