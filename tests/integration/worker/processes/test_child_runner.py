"""A child's side of the protocol, step by step and without a process."""

import pickle
import sys
from contextlib import closing, nullcontext
from dataclasses import replace
from datetime import timedelta
from threading import Lock, Thread
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from django_mqlite import Retry
from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.queue.delivery.settle import Settlement, WriteResult
from django_mqlite.timing import SystemClock, monotonic_ms, use_clock
from django_mqlite.types import Completion
from django_mqlite.worker import shutdown as shutdown_module
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.processes import child_runner, protocol
from django_mqlite.worker.processes.channel import Channel
from django_mqlite.worker.processes.readiness import READY_FILE
from django_mqlite.worker.running.pool import unstarted
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.running.thread_pool import ThreadPool
from tests.support.attempts import always
from tests.support.operations import claim_as_worker, row_of
from tests.support.steps import run_handler

from .test_supervisor import NO_PID


class Child:
    """A runner and its channel. Each report takes `delay` seconds, and Late gets `late_answer`."""

    def __init__(self):
        self.now, self.delay, self.late_answer = 100.0, 0, None
        self.reports, self.ran, self.result = [], [], {"error": None}
        self.shutdown = shutdown_module.Shutdown()
        self.runner = runner = child_runner.ChildRunner(self, self.shutdown)
        self.follow = runner._follow
        runner._memory = self.memory = SimpleNamespace(exceeded=False)
        options = {"on_finished": runner._report_outcomes, "in_main_thread": True, "parent": runner}
        runner._pool = self.pool = ThreadPool(always(self.handle), threads=2, **options)

    def receive(self):
        return [protocol.Setup(WorkerOptions(using="default", queues=()), 0, "mark", 0)]

    def send(self, *reports):
        self.now += self.delay
        self.reports += reports
        if isinstance(reports[-1], protocol.Late):
            self.follow(protocol.MayStart(reports[-1].token, self.late_answer))

    post = send

    def handle(self, message):
        self.ran.append(message)
        return DeliveryResult(message, **self.result)

    def order(self):
        """Send a message that has to start within a second; return the child's copy."""
        Message.objects.enqueue("jobs", None)
        (message,) = claim_as_worker("jobs")
        values = {k: v for k, v in vars(message).items() if k not in ("_state", "delivery")}
        self.follow(protocol.Start(values, message.delivery.claim, 0, self.now + 1))
        return self.pool.running[-1]

    def run(self):
        """Run the ordered messages; return the names of all reports."""
        self.pool._run_waiting()
        return " ".join(type(report).__name__ for report in self.reports)

    def seconds_until_exit(self):
        start = self.now
        while not self.runner._is_done:
            self.now += 0.5
            if self.now - start > 100:
                return None
        return self.now - start


@pytest.fixture(autouse=True)
def unchanged_process(monkeypatch):
    monkeypatch.setattr(shutdown_module.Shutdown, "exit_now", lambda _, code: sys.exit(code))
    monkeypatch.setattr(
        child_runner, "multiprocessing", SimpleNamespace(current_process=SimpleNamespace)
    )


@pytest.fixture
def child(queue, monkeypatch):
    child = Child()
    for module in (child_runner, shutdown_module):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: child.now))
    return child


@pytest.mark.rule("10.13")
@pytest.mark.parametrize(
    ("before_report", "during_report", "is_kept", "reports"),
    [
        (0.5, 0.25, False, "Started Ended"),
        (1, 0, True, "Started Late Ended"),
        (1, 0, False, "Started Late"),
        (0.5, 0.5, True, "Started Late Ended"),
        (0.5, 0.5, False, "Started Late"),
    ],
)
def test_late_child_asks_before_it_starts(child, before_report, during_report, is_kept, reports):
    message = child.order()
    renewed = message.locked_until + timedelta(seconds=9)
    child.now += before_report
    child.delay, child.late_answer = during_report, renewed if is_kept else None

    assert child.run() == reports
    assert {report.token for report in child.reports} == {message.lock_token}
    assert child.ran == ([message] if "Ended" in reports else [])
    assert (message.locked_until == renewed) == is_kept


@pytest.mark.parametrize(
    ("result", "outcome", "is_requested"),
    [
        ({"error": None}, "Completion", True),
        ({"error": Retry()}, "Abandonment", True),
        ({"error": KeyError()}, "Abandonment", False),
        ({"error": None, "returned": lambda: "not for pickle"}, "Abandonment", False),
    ],
)
def test_end_is_reported_with_its_outcome(child, clock, result, outcome, is_requested):
    child.order()
    child.result = result

    assert child.run() == "Started Ended"

    ended = child.reports[-1]
    assert type(pickle.loads(ended.outcome)[0]).__name__ == outcome
    assert (ended.is_requested, ended.ended_ms, ended.state) == (is_requested, clock.ms, "locked")
    assert ended.wants_answer == (ended.details is not None) == (outcome != "Completion")


def test_settled_message_is_reported_without_an_outcome(child):
    child.order().complete()

    child.run()

    assert (child.reports[-1].outcome, child.reports[-1].state) == (None, "completed")


@pytest.mark.parametrize("is_committed", [False, True])
def test_receivers_run_only_after_the_commit(child, is_committed):
    message, finished = child.order(), []
    message.delivery.ending.signal_with(lambda messages: finished.append(messages[0].finished_at))
    child.follow(protocol.Exit())
    assert (child.run(), finished, child.seconds_until_exit()) == ("Started Ended", [], None)

    for _ in range(2):
        child.follow(protocol.Written(message.lock_token, is_committed, "completed", "noon"))

    assert child.seconds_until_exit() == (None if is_committed else 0)
    assert child.run() == "Started Ended SignalsSent"
    assert (finished, child.seconds_until_exit()) == (["noon"] * is_committed, 0)


@pytest.mark.parametrize("can_be_sent", [False, True])
def test_awaited_completion_gets_one_answer(child, can_be_sent):
    message, answers = child.order(), []
    outcome = Completion(result="7") if can_be_sent else lambda: None

    child.pool._report(Settlement(message, outcome, on_written=answers.append, is_awaited=True))
    child.follow(protocol.Written(message.lock_token, True, "completed", None))

    assert [pickle.loads(commit.outcome) for commit in child.reports] == [outcome] * can_be_sent
    assert answers == [WriteResult(can_be_sent)]


def test_end_of_a_lease_reaches_only_its_delivery(child):
    first, second, ends = child.order(), child.order(), []
    child.pool._given_up.add(id(first))
    child.pool.end_lease = lambda message, discarded: ends.append((message, discarded))

    child.follow(protocol.EndLease(second.lock_token, True))
    child.follow(protocol.EndLease(first.lock_token, False))

    assert ends == [(second, True), (first, False)]
    assert (child.pool._watcher._running(), child.pool._watcher._is_replaceable) == (
        [first, second],
        True,
    )


def test_deadline_is_reported_when_it_has_moved_enough(child, clock):
    delivery, start = child.order().delivery, monotonic_ms()
    tolerance = child_runner.DEADLINE_TOLERANCE_MS
    delivery.watch_deadline(child.runner.report_deadline)

    delivery.start(7_000)
    delivery.exclude_wait((tolerance - 1) / 1_000)
    delivery.exclude_wait(0.001)
    with delivery.querying():
        delivery.exclude_wait(1)
    clock.advance(60)
    with delivery.querying():  # an expired deadline stays
        pass

    deadlines = [start + 7_000, start + 7_000 + tolerance, None, start + 7_000 + tolerance]
    assert child.reports == [(delivery.token, deadline, 7_000) for deadline in deadlines]


@pytest.mark.parametrize("overruns", [False, True])
def test_timeout_is_reported_with_its_stack(child, overruns):
    message = child.order()
    message.delivery.timer.record_stack(["a frame"])

    child.pool.timed_out(message, overruns=overruns)

    assert child.reports == [protocol.TimedOut(message.lock_token, ["a frame"], overruns)]


@pytest.mark.parametrize(
    ("is_large_at_start", "reports"),
    [
        (True, "Heartbeat Started Retiring Ended Heartbeat Heartbeat"),
        (False, "Heartbeat Started Ended Heartbeat Heartbeat Retiring"),
    ],
)
def test_memory_limit_applies_once_after_the_first_message(child, is_large_at_start, reports):
    child.memory.exceeded = is_large_at_start
    child.runner._beat()
    child.order()
    child.run()
    child.runner._beat()

    child.memory.exceeded = True
    child.runner._beat()

    assert child.run() == reports
    assert protocol.Retiring(is_stuck=False) in child.reports


def test_heartbeat_writes_throttled_progress(transactional_db, child):
    message, _ = child.order(), child.order()
    child.pool.give_up(message)
    child.pool.send_stranded_signals = Mock()
    child.runner._beat()
    assert child.runner._side_thread is None
    message.delivery.progress.record(0.5, "half")

    child.runner._beat()
    (write := child.runner._side_call).result()
    child.runner._beat()
    child.runner._side_thread.close()

    assert (row_of(message)["progress"]["fraction"], child.runner._is_writing) == (0.5, False)
    assert (child.runner._side_call, child.pool.send_stranded_signals.call_count) == (write, 3)


@pytest.mark.parametrize(
    ("orders", "work", "seconds"),
    [
        ("", "", None),
        ("Exit", "", 0),
        ("Stop", "", 25),  # a Start may be on its way
        ("Stop Exit", "", 0),
        ("Exit", "running", None),
        ("Stop Exit", "running", 27),
        ("Stop Exit", "saving", 27.5),
        ("Stop Exit", "unanswered", 27.5),
        ("Exit", "saving", None),
        ("Exit", "stuck", 0),
        ("Exit", "stuck running", None),
        ("Exit", "stuck saving running", None),
        ("Exit", "stuck saving", 60),  # the stuck handler may hold SQLite's write lock
    ],
)
def test_child_exits_after_its_work_or_its_timeout(child, orders, work, seconds):
    for kind in work.split():
        message = child.order()
        message.delivery.own_queries = int(kind == "saving")
        if kind == "stuck":
            child.pool.give_up(message)
        elif kind == "unanswered":
            child.result = {"error": KeyError()}
            child.run()

    for name in orders.split():
        child.follow(getattr(protocol, name)())

    assert child.seconds_until_exit() == seconds
    child.now += 0.25
    assert child.runner._is_done == (seconds is not None)
    assert (protocol.Retiring(is_stuck=True) in child.reports) == ("stuck" in work)


def test_shutdown_timeout_of_a_child_counts_from_the_request_to_its_worker(child):
    child.order()

    child.follow(protocol.Stop(requested_at=child.now - 5))

    assert child.seconds_until_exit() == 22


def test_worker_replaces_spent_children_until_the_queue_is_empty(
    transactional_db, queue, monkeypatch, tmp_path
):
    """Run both real loops. Threads stand in for the children, of which only one runs at a time."""
    runs, processes, alone = [], [], Lock()

    def spawn(end, _):
        def run():
            with alone, closing(channel):
                process.exitcode = child_runner.ChildRunner(
                    channel, shutdown_module.Shutdown()
                ).run()

        channel, thread = Channel(end.dup(), blocking=True), Thread(target=run, daemon=True)
        processes.append(process := SimpleNamespace(pid=NO_PID, exitcode=None, close=thread.join))
        process.kill = lambda: vars(process).update(exitcode=-9)
        thread.start()
        return process

    def handle(message):
        runs.append((len(message.body), sum(process.exitcode == 0 for process in processes)))
        if len(runs) == 3:
            shutdown.request()

    shutdown, handlers = (
        shutdown_module.Shutdown(),
        {"jobs": Handler(queue="jobs", function=handle)},
    )
    monkeypatch.setattr("django_mqlite.worker.processes.child._spawn", spawn)
    monkeypatch.setattr(child_runner, "get_handlers", lambda: handlers)
    monkeypatch.setenv(READY_FILE, str(tmp_path / "ready"))
    Message.objects.enqueue_many("jobs", [bytes(1), bytes(900_000), bytes(3)])

    result = run_handler(handle, shutdown=shutdown, children=1, max_messages=2, burst=False)

    assert runs == [(1, 0), (900_000, 0), (3, 1)]
    assert [result.code, *(process.exitcode for process in processes)] == [0, 0, 0]
    assert (Message.objects.count(), (tmp_path / "ready").exists()) == (0, True)


def test_child_beats_each_second_and_polls_quickly_at_its_end(child, monkeypatch):
    def select(seconds):
        waits.append(seconds)
        child.now += seconds + 0.125
        if len(waits) == 2:
            child.follow(protocol.Exit())
        if len(waits) == 3:
            child.run()
        return []

    waits, selector = [], SimpleNamespace(register=lambda *_: None, select=select)
    selectors = SimpleNamespace(DefaultSelector=lambda: nullcontext(selector), EVENT_READ=1)
    monkeypatch.setattr(child_runner, "selectors", selectors)
    child.order()

    assert (child.runner._serve(), waits) == (0, [1, 1, 0.02])
    assert child.run() == "Ready Heartbeat Heartbeat Started Late Leaving"


def test_child_exits_at_once_without_its_main_process(child):
    child.receive = Mock(side_effect=EOFError)

    with pytest.raises(SystemExit, match="1"):
        child.runner._receive()


def test_child_follows_the_clock_of_the_main_process(child):
    Message.objects.enqueue("jobs", None)
    (message,) = claim_as_worker("jobs")

    with use_clock(SystemClock()) as clock:
        child.follow(protocol.Start({"id": 1}, message.delivery.claim, 7, 0))

    assert clock.offset_ms == 7


@pytest.mark.parametrize(
    ("event", "reports", "code"),
    [
        ("", "Ready Leaving", 0),
        ("main thread", "Ready Leaving", 0),
        ("too large", "", 1),
        ("too large, embedded", "Ready Leaving", 0),
        ("shutdown before", "Retiring Ready Leaving", 0),
        ("failure", "Ready Retiring Leaving", 1),
        ("stuck", "Retiring Ready Leaving", "at once with 0"),
        ("stuck, failure", "Retiring Ready Leaving", "at once with 1"),
    ],
)
def test_child_exits_with_the_code_of_its_end(child, monkeypatch, event, reports, code):
    def select(seconds):
        if "failure" in event:
            child.shutdown.request(failed=True)
        child.follow(protocol.Exit())
        return []

    selector, steps = SimpleNamespace(register=lambda *_: None, select=select), Mock()
    selectors = SimpleNamespace(DefaultSelector=lambda: nullcontext(selector), EVENT_READ=1)
    steps.swap_threads.side_effect = lambda serve, *_: serve()
    monkeypatch.setattr(child_runner, "selectors", selectors)
    monkeypatch.setattr(child_runner, "local_pool", lambda *_, **__: nullcontext(child.pool))
    for name in ("swap_threads", "make_names_absolute", "connections"):
        monkeypatch.setattr(child_runner, name, getattr(steps, name))
    options = {"embedded": "embedded" in event, "in_main_thread": event == "main thread"}
    child.runner._options = replace(child.runner._options, **options)
    child.memory.exceeded, child.runner._side_thread = "too large" in event, steps.side_thread
    if event == "shutdown before":
        child.shutdown.request()
    if "stuck" in event:
        (stuck := child.order()).delivery.begin()
        child.pool.give_up(stuck)

    try:
        result = child.runner.run()
    except SystemExit as error:
        result = f"at once with {error.code}"

    assert (" ".join(type(report).__name__ for report in child.reports), result) == (reports, code)
    swap = ["swap_threads"] * (event == "main thread")
    served = ["connections.close_all", *swap, "side_thread.close"] if reports else []
    assert [step[0] for step in steps.mock_calls] == ["make_names_absolute", *served]


def test_each_outcome_of_a_batch_is_reported_with_its_follow_up(child):
    awaited, taken_back, ended, unpicklable = (child.order() for _ in range(4))
    child.runner._taken_back.add(taken_back.delivery)
    ended.delivery.ending.follow_with(print)
    unpicklable.delivery.ending.follow_with(lambda messages: None)
    child.pool._finished += [
        Settlement(awaited, Completion(), is_awaited=True),
        unstarted(taken_back),
    ]
    child.pool._finished += [Settlement(m, Completion()) for m in (ended, unpicklable)]

    child.runner._report_outcomes()

    commit, *ends = child.reports
    outcomes = [pickle.loads(end.outcome) for end in ends]
    assert commit.token == awaited.lock_token
    assert [(type(outcome).__name__, follow_up) for outcome, follow_up in outcomes] == [
        ("Completion", print),
        ("Abandonment", None),
    ]
