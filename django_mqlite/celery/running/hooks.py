"""The project's receivers and bootsteps, and which workers call them."""

from typing import Any

from celery import bootsteps, signals
from celery.utils.imports import symbol_by_name

NEVER_SENT = (
    "beat_embedded_init", "eventlet_pool_apply", "eventlet_pool_postshutdown",
    "eventlet_pool_preshutdown", "eventlet_pool_started", "task_rejected", "task_unknown",
)  # fmt: skip

ONLY_IN_CELERY_WORKER = (
    "after_setup_logger", "after_setup_task_logger", "heartbeat_sent", "setup_logging",
    "worker_before_create_process",
)  # fmt: skip

HARMLESS_PACKAGES = ("celery.", "django_mqlite.", "django_structlog.")
"""django-structlog's receivers only log rejected and unknown tasks, as workers do themselves."""


def uncalled_hooks(app: Any) -> list[str]:
    """Describe the code that no worker calls."""
    consumers = [step for step in _steps(app) if issubclass(step, bootsteps.ConsumerStep)]
    return _describe(consumers, NEVER_SENT)


def hooks_for_celery_worker(app: Any) -> list[str]:
    """Describe the code that `celery worker` calls, but `runworker` does not."""
    others = [step for step in _steps(app) if step not in plain_steps(app)]
    steps = [step for step in others if not issubclass(step, bootsteps.ConsumerStep)]
    return _describe(steps, ONLY_IN_CELERY_WORKER)


def plain_steps(app: Any) -> list[Any]:
    """Return the bootsteps that only have to be created, such as that of django-structlog."""
    return [step for step in _steps(app) if not (step.requires or hasattr(step, "start"))]


def _steps(app: Any) -> list[Any]:
    steps = {symbol_by_name(step) for group in app.steps.values() for step in group}
    return sorted(steps, key=lambda step: step.__name__)


def _describe(steps: list[Any], signal_names: tuple[str, ...]) -> list[str]:
    return [f"the bootstep {step.__name__}" for step in steps] + [
        f"the receiver {getattr(receiver, '__name__', type(receiver).__name__)} of {name}"
        for name in signal_names
        for receiver in getattr(signals, name)._live_receivers(None)  # noqa: SLF001
        if not str(getattr(receiver, "__module__", "")).startswith(HARMLESS_PACKAGES)
    ]
