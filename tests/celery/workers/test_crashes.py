"""Workers that are killed or stopped while they run Celery's tasks."""

import random
import signal
from collections import Counter

import pytest
from celery import chord
from celery.exceptions import ChordError, TimeLimitExceeded, WorkerLostError

from django_mqlite.models import Message
from tests.support.waiting import HOUR, wait_until

from . import crashing
from .crashing import KILL_AT, again, count, once
from .project import add, errback, file, notes, total

pytestmark = pytest.mark.new_interpreter

exhaustive = pytest.mark.exhaustive

KINDS = ("retry", "replace", "link", "member")


@pytest.fixture(autouse=True)
def tasks(configure):
    configure(imports=[crashing.__name__])


def work_off(database, kill_at=""):
    """Start workers one after another until no work is left; return the number that died."""
    deaths = 0
    while True:
        worker = database.start("--burst", "--threads=1", **{KILL_AT: kill_at})
        if worker.exit_code() == 0:
            assert database.left() == 0, worker.output
            return deaths
        assert worker.exit_code() == -signal.SIGKILL, worker.output
        deaths += 1
        database.expire_leases()


def send_chord(task, kinds=KINDS):
    header = [task.s(kind) | add.s(0) if kind == "link" else task.s(kind) for kind in kinds]
    return chord(header, total.s().on_error(errback.s()))()


def chord_rows(database):
    return database.rows("SELECT kind FROM mqlite_celery WHERE kind NOT IN ('result', 'node')")


ONCE_EACH = ["retry 0", "retry 1", "replace 0", "add 0 1", "link 0", "add 1 0", "member 0"]
FIRST_RUNS = [f"{kind} 0" for kind in KINDS]


@pytest.mark.rule("28.2")
def test_kill_inside_the_commit_neither_doubles_nor_loses_the_next_link(database):
    result = send_chord(again, ["link"])

    assert work_off(database, "inside commit:again") == 1

    assert notes() == ["link 0", "link 0", "add 1 0", "total [1]"]
    assert result.result == 1


@exhaustive
@pytest.mark.parametrize(
    ("task", "point", "repeated"),
    [
        (again, "body", FIRST_RUNS),
        (again, "before commit", FIRST_RUNS),
        (again, "inside commit", FIRST_RUNS),
        (again, "after commit", []),
        (once, "after commit", []),
    ],
    ids=lambda value: getattr(value, "name", None),
)
def test_kill_doubles_no_retry_replacement_link_or_count(database, task, point, repeated):
    result = send_chord(task)

    assert work_off(database, f"{point}:{task.name}") == len(KINDS)

    assert Counter(notes()) == Counter([*ONCE_EACH, *repeated, "total [1, 1, 1, 1]"])
    assert (result.result, chord_rows(database), database.dead_letters()) == (4, [], [])


@pytest.mark.parametrize(
    "point",
    [
        "body",
        *(
            pytest.param(point, marks=pytest.mark.exhaustive)
            for point in ("before commit", "inside commit")
        ),
    ],
)
@pytest.mark.rule("28.4")
def test_killed_task_without_acks_late_is_a_dead_letter(database, point):
    result = send_chord(once)

    assert work_off(database, f"{point}:once") == len(KINDS)

    assert Counter(notes()) == Counter([*FIRST_RUNS, "errback ChordError"])
    assert [letter.dead_letter_reason for letter in database.dead_letters()] == ["WorkerLost"] * 4
    assert {type(member.result) for member in result.parent.results} == {WorkerLostError}
    assert isinstance(result.result, ChordError)
    assert chord_rows(database) == []


@exhaustive
@pytest.mark.parametrize("point", ["before commit", "inside commit", "after commit"])
def test_kill_in_the_join_sends_the_body_once(database, point):
    result = chord([add.s(1, 1), add.s(2, 2)], total.s())()

    assert work_off(database, f"{point}:celery.join") == 1

    assert notes() == ["add 1 1", "add 2 2", "total [2, 4]"]
    assert (result.result, chord_rows(database)) == (6, [])


@exhaustive
@pytest.mark.parametrize(
    "kill_at", ["inside commit:sweep", "before commit:celery.report", "inside commit:celery.report"]
)
def test_kill_in_the_sweep_or_the_report_calls_errbacks_once(database, kill_at):
    result = once.apply_async(["exit"], link_error=[errback.s(), add.si(7, 7)])

    assert work_off(database, kill_at) == 1

    assert Counter(notes()) == Counter(["exit 0", "errback WorkerLostError", "add 7 7"])
    assert isinstance(result.result, WorkerLostError)


def start_waiting(database, *signatures, options=()):
    results = [signature.delay() for signature in signatures]
    worker = database.start(*options)
    for result in results:
        wait_until(file(f"started-{result.id}").exists, "the task to start")
    return worker, results


def assert_lost(database, result, cause):
    (letter,) = [d for d in database.dead_letters() if d.correlation_id == result.id]
    assert letter.dead_letter_reason == "WorkerLost"
    assert cause in letter.dead_letter_description
    assert isinstance(result.result, WorkerLostError)


@exhaustive
def test_shutdown_timeout_repeats_only_the_task_with_acks_late(database):
    options = ["--threads=2", "--shutdown-timeout=0"]
    worker, (lost, late) = start_waiting(database, once.s("wait"), again.s("wait"), options=options)

    worker.terminate()
    worker.exit_code()
    work_off(database)

    assert (notes(), late.result) == (["wait 0"] * 3, 1)
    assert_lost(database, lost, "still running when the worker stopped")


@exhaustive
def test_timeout_of_a_sibling_does_not_repeat_a_task(database, shared_clock):
    database.queue("celery", backoff_base=0, lock_duration=HOUR)
    tasks = [again.s("stuck").set(time_limit=60), *(once.s("wait") for _ in range(3))]
    options = ["--threads=2", "--processes=2", "--shutdown-timeout=0"]
    worker, (overdue, *others) = start_waiting(database, *tasks, options=options)

    shared_clock.advance(90)

    wait_until(lambda: worker.output.count(" serves ") > 2, "a replacement for the stuck process")
    database.go_on()
    wait_until(lambda: all(result.ready() for result in (overdue, *others)), "all tasks to end")
    assert isinstance(overdue.result, TimeLimitExceeded)
    assert Counter(type(result.result) for result in others) == {int: 3}
    assert Counter(notes()) == {"stuck 0": 1, "wait 0": 3}


@exhaustive
def test_standalone_reaper_passes_on_the_end_of_a_killed_task(database):
    database.queue("celery", max_attempts=1)
    worker, (result,) = start_waiting(database, once.s("wait"), options=["--no-reaper"])

    worker.kill()
    database.expire_leases()
    database.run("runreaper")

    wait_until(result.ready, "the result")
    assert isinstance(result.result, WorkerLostError)


@exhaustive
def test_random_kills_store_each_link_and_each_body_once(database):
    database.queue("celery", backoff_base=0, max_attempts=100, retain_completed=HOUR)
    chance = random.Random(0)

    def line(name):
        return count.s(0, f"{name} 0") | count.s(f"{name} 1") | count.s(f"{name} 2")

    results = [chord([line(f"{c}.{m}") for m in range(5)], total.s())() for c in range(20)]
    workers = [database.start("--threads=2") for _ in range(3)]
    for reached in sorted(chance.sample(range(380), 10)):
        wait_until(lambda reached=reached: len(notes()) > reached, "progress", seconds=120)
        victim = chance.randrange(len(workers))
        workers[victim].kill()
        workers[victim] = database.start("--threads=2")
    database.wait_empty(seconds=120)

    subjects = Counter(Message.objects.values_list("subject", flat=True))
    assert (subjects["count"], subjects["celery.join"], subjects["total"]) == (400, 20, 20)
    lost = {letter.correlation_id for letter in database.dead_letters()}
    assert lost <= {result.id for result in results}  # only `total` lacks acks_late
    assert {result.result for result in results if result.id not in lost} == {15}
    assert chord_rows(database) == []
