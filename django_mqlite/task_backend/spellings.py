"""Advice for the names that users of Celery, Huey, RQ, Dramatiq and Procrastinate try first."""

from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from typing import Any

from ..utils.validation import suggestion


def _by_name(advice: Mapping[str, str]) -> dict[str, str]:
    return {name: text for names, text in advice.items() for name in names.split()}


OPTIONS = _by_name(
    {
        "retries max_retries retry retry_kwargs": (
            "use max_attempts, which also counts the first attempt"
        ),
        "retry_delay default_retry_delay retry_backoff min_backoff": "use backoff",
        "retry_backoff_max max_backoff": "set backoff to a function, or the queue's backoff_max",
        "autoretry_for retry_when": "use django_mqlite's @task(retry_on=…)",
        "dont_autoretry_for throws": "use django_mqlite's @task(give_up_on=…)",
        "time_limit soft_time_limit job_timeout": "use timeout",
        "expires max_age": "use ttl",
        "queue routing_key": "use queue_name in @task or .using()",
        "bind context pass_context": "use @task(takes_context=True)",
        "countdown eta delay schedule_at schedule_in": "use .using(run_after=…)",
        "task_id job_id": "use .using(message_id=…)",
        "name actor_name": "a task is named by its path; list earlier paths in former_names",
        "rate_limit rate": "set the queue's rate in MQLITE['QUEUES']",
        "cost_rate max_in_flight": "set it for the task's queue in MQLITE['QUEUES']",
        "ignore_result result_ttl store_results": "set RESULT_TTL in the backend's OPTIONS",
        "failure_ttl": "set MQLITE['FAILED_MAX_AGE']",
        "acks_late reject_on_worker_lost": "remove it, since a task is retried if its worker dies",
        "on_failure on_success after_return link_error on_retry_exhausted": (
            "connect a receiver to the signal task_finished, and check task_result.status"
        ),
        "cron every run_every": "use @periodic(cron=…) or @periodic(every=…) above @task",
    }
)

RETRY = "raise an exception in the task, or django_mqlite.Retry(delay=…)"

TASK_METHODS = _by_name(
    {
        "delay delay_on_commit apply_async apply_async_on_commit send send_with_options defer": (
            "use {task}.enqueue(…), or with options {task}.using(run_after=60).enqueue(…)"
        ),
        "schedule enqueue_at enqueue_in configure": "use {task}.using(run_after=…).enqueue(…)",
        "defer_async": "use await {task}.aenqueue(…)",
        "apply run call_local": "use {task}.call(…) to run it here",
        "s si signature": "use django_mqlite.task_backend.Call({task}, …), or a workflow",
        "map starmap chunks": "use {task}.enqueue_many(…)",
        "AsyncResult": "use {task}.get_result(id)",
        "revoke": "use {task}.get_result(id).cancel(), or discard() if it may have started",
        "retry": RETRY,
    }
)

RESULT_ATTRIBUTES = _by_name(
    {
        "get join get_result": "use result.wait(timeout=…).return_value",
        "aget": "use await result.await_finished(timeout=…), then result.return_value",
        "result value latest_result": "use result.return_value, after result.wait()",
        "revoke abort": "use result.cancel(), or result.discard() if it may have started",
        "ready done": "use result.is_finished, after result.refresh()",
        "state get_status successful failed is_failed is_queued is_started": (
            "use result.status, after result.refresh()"
        ),
        "traceback exception exc_info": "use result.errors",
        "info meta": "use result.progress",
        "task_id job_id": "use result.id",
        "retries": "use result.attempts",
        "retry requeue": "use Retry in the admin, or `manage.py mqlite retry`",
        "forget delete": "results are deleted after RESULT_TTL; result.cancel() deletes a call",
    }
)

CONTEXT_ATTRIBUTES = _by_name(
    {
        "request": "use context.task_result.id and context.attempt",
        "id task_id": "use context.task_result.id",
        "retries": "use context.attempt, which starts at 1",
        "max_retries max_attempts": "use context.is_last_attempt",
        "retry": RETRY,
        "update_state": "use context.set_progress(fraction, text)",
        "is_aborted should_abort lease_lost": "use context.should_stop",
    }
)


def option_advice(name: str, known: Iterable[str]) -> str:
    """Return the end of the error about an unknown option."""
    return f": {OPTIONS[name]}" if name in OPTIONS else suggestion(name, known)


def refuses_foreign_options[**P, R](where: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Return a decorator that replaces Python's error for an option of another task queue."""

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def call(*args: P.args, **options: P.kwargs) -> R:
            for name in options.keys() & OPTIONS.keys():
                raise TypeError(f"{where} has no option {name!r}: {OPTIONS[name]}")
            return function(*args, **options)

        return call

    return decorate


def advising_getattr(subject: str, advice: Mapping[str, str]) -> Callable[[object, str], Any]:
    """Return a __getattr__() that adds the advice to its AttributeError."""

    def missing(instance: object, name: str) -> Any:
        if name in advice:
            raise AttributeError(f"{subject} has no attribute {name!r}: {advice[name]}.")
        return object.__getattribute__(instance, name)  # raises the usual error

    return missing
