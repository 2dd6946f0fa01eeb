"""The steps of a web process, which runs under the same agent as its worker."""

from collections import Counter
from datetime import timedelta

from django.core.mail import send_mail
from django.db import transaction
from django.utils import timezone

from django_mqlite.models import Message
from tests.support.waiting import PATIENCE, wait_until

from .shop import tasks
from .shop.models import Effect


def effects():
    return Counter(Effect.objects.values_list("label", flat=True))


def every_kind():
    with transaction.atomic():
        tasks.plain.enqueue()
        transaction.set_rollback(True)
    kinds = (tasks.plain, tasks.atomic, tasks.coroutine, tasks.failing, tasks.slow_query)
    with transaction.atomic():
        results = [kind.enqueue() for kind in kinds]

    for result in results:
        result.wait(timeout=PATIENCE)

    assert [result.return_value for result in results[:3]] == ["plain", "atomic", "async"]
    errors = [[e.exception_class.__name__ for e in result.errors] for result in results[3:]]
    assert errors == [["LookupError"] * 2, ["TimeoutError"]], errors
    expected = Counter(["plain", "atomic 2", "async", "failing", "failing", "cancelled"])
    wait_until(lambda: effects() >= expected, "the query to be cancelled")
    assert effects() == expected, effects()


def replaced_children():
    """Lose children to a crash, to a hard limit and to --max-tasks-per-child=5."""
    labels = [f"task {number}" for number in range(40)]
    tasks.crash.delay()
    tasks.hold_the_gil.delay()
    results = [tasks.in_celery.delay(label) for label in labels]

    assert [result.get(timeout=PATIENCE) for result in results] == labels
    unfinished = Message.objects.exclude(state__in=["completed", "dead_lettered"])
    wait_until(lambda: not unfinished.exists(), "the hard limit")
    assert effects() == Counter(["crash", "hard limit", *labels]), effects()
    assert Effect.objects.values("pid").distinct().count() >= 8


def successes_and_a_failure():
    for kind in (tasks.plain, tasks.coroutine, tasks.failing):
        kind.enqueue().wait(timeout=PATIENCE)
    tasks.in_celery.delay("celery").get(timeout=PATIENCE)


def tasks_with_pauses():
    """Let the worker poll, sweep and renew its registration between three tasks."""
    later = timezone.now() + timedelta(seconds=12)
    tasks.plain.enqueue().wait(timeout=PATIENCE)
    tasks.report_states.delay().get(timeout=PATIENCE)
    tasks.coroutine.using(run_after=later).enqueue().wait(timeout=PATIENCE)


def decorated_functions():
    from .shop import decorated  # noqa: PLC0415 - it needs an agent with a decorator

    with transaction.atomic():
        results = [decorated.traced.enqueue("task"), decorated.traced.enqueue(label="task")]
        results.append(decorated.traced_flow.enqueue("step"))

    values = [result.wait(timeout=PATIENCE).return_value for result in results]

    assert values == ["task", "task", "step"]
    assert effects() == Counter(["task", "step"]), effects()


def ignored_triggers():
    import pgtrigger  # noqa: PLC0415 - only the nox session installs it

    from .shop.protected import report_progress  # noqa: PLC0415

    pgtrigger.install()

    with pgtrigger.ignore():
        with transaction.atomic():
            tasks.record("order")
            result = report_progress.enqueue()
            assert tasks.plain.enqueue().cancel()
        send_mail("Order 7", "Thank you", "shop@example.com", ["ann@example.com"])

        assert result.wait(timeout=PATIENCE).return_value == "half"

    wait_until(lambda: not Message.objects.exclude(state="completed").exists(), "the mail")
    assert effects() == Counter(["order", "half"]), effects()
