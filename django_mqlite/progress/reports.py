"""Find the message of a call and report its progress, without loading its body."""

from dataclasses import dataclass, replace
from typing import Any, cast
from uuid import UUID

from django.db.models import QuerySet
from django.utils.translation import gettext, gettext_lazy, ngettext

from ..extensions.app_hooks import celery_hooks, workflow_hooks
from ..extensions.tasks import extension_for
from ..message import CELERY, TASK
from ..message.task_properties import REPLY_TO, WORKFLOW_ROLE, has_workflow_role, workflow_role
from ..message.typed_json import plain_value
from ..models import Message, Queue
from ..queue.lookup import depends_on_tenant, with_own_ids
from ..tenants.schemas import is_of_other_tenant
from ..timing import epoch_ms
from ..types import RunProgress, State
from ..utils.error_text import stored_failures
from ..utils.formatting import escape_bidi
from ..utils.local_time import aware_time
from ..utils.task_terms import text_for_task
from ..utils.validation import checked_text
from .tokens import ProgressToken

LABELS = {
    "waiting": gettext_lazy("Waiting…"),
    "running": gettext_lazy("In progress…"),
    "retrying": gettext_lazy("Trying again…"),
    "successful": gettext_lazy("Done."),
    "failed": gettext_lazy("Failed."),
    "unknown": gettext_lazy("The outcome is not available."),
    "expired": gettext_lazy("Reload the page to see the progress."),
}

COLUMNS = (
    "state", "delivery_count", "uncounted_retries", "properties", "progress", "dead_letter_reason",
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The content of a progress bar. `percent` is None for an indeterminate bar."""

    status: str
    label: str
    finished: bool
    percent: int | None
    text: str = ""
    batch: dict[str, int] | None = None
    result: Any = None
    error: str | None = None
    outcome: str = ""
    """The error, or the result if it is a string."""
    cancelled: bool = False


def new_report(status: str, percent: int | None = None, **facts: Any) -> Report:
    """Return a report with the label of `status`. Only a running task's bar is indeterminate."""
    return Report(
        status=status,
        label=str(LABELS[status]),
        finished=status not in ("waiting", "running", "retrying"),
        percent=percent if status == "running" else percent or 0,
        **facts,
    )


def as_cancelled(report: Report) -> Report:
    """Return the report of a call that was stopped on purpose, which is not shown as a failure."""
    return replace(report, label=gettext("Cancelled."), outcome="", cancelled=True)


def follow(result: Any, token: ProgressToken) -> ProgressToken | Report:
    """Return the token completed for a result or its id, or a report if there is nothing to poll.

    Raises ValueError for an id that tasks of several queues have, and TypeError for other values.
    """
    is_id = isinstance(result, str | UUID)
    is_result = hasattr(result, "task") and hasattr(result, "enqueued_at")
    if (is_id or is_result) and (call := _find_call(result)):
        return token._replace(number=call.pk, enqueued_at=epoch_ms(call.enqueued_at))
    if bar := celery_hooks().progress_bar(result, token):
        return cast("ProgressToken | Report", bar)
    if is_id or is_result:
        return new_report("unknown")
    raise TypeError(
        "{% mqlite_progress %} takes the TaskResult of a Django task, a workflow or a batch, the "
        f"AsyncResult of a Celery task, or an id, not a value of type {type(result).__name__}."
    )


def _find_call(result: Any) -> Message | None:
    """Return the message of a TaskResult, or the newest one with this result id, or None."""
    if isinstance(result, str | UUID):
        calls = _calls_with_id(str(result))
        if depends_on_tenant(calls[0] if calls else None):
            own = with_own_ids(Message.objects.database, [str(result)])
            calls = list(_tasks().filter(pk__in=[number for number, *_ in own]))
        if len({call.queue for call in calls}) > 1:
            raise ValueError(
                f"Tasks of several queues have the id {result!r}: pass the TaskResult to "
                "{% mqlite_progress %}, or give each call its own message_id."
            )
    else:
        origin = result.task.queue_name, result.enqueued_at and aware_time(result.enqueued_at)
        calls = [c for c in _calls_with_id(result.id) if (c.queue, c.enqueued_at) == origin]
    return max(calls, key=lambda call: call.pk, default=None)


def _calls_with_id(id: str) -> list[Message]:
    """Leave the queue and the order to the caller, so that only one index fits the query."""
    try:
        checked_text(id, "id")
    except ValueError:  # it may come from a URL
        return []
    return list(_tasks().filter(message_id=id).only("queue", "enqueued_at", "properties"))


def _tasks() -> QuerySet[Message]:
    """Read from the primary, because a replica may not have a new task yet."""
    return Message.unscoped.using(Message.objects.database).filter(content_type=TASK)


def read_report(token: ProgressToken) -> Report:
    """Return the report of the token's call. A run, a batch or Celery takes further queries."""
    if token.celery_id and extension_for(CELERY):
        return cast("Report", celery_hooks().progress_report(token))
    columns = [*COLUMNS]
    if token.show_result:
        columns += ["result"]
    if token.show_error:
        columns += ["errors", "dead_letter_description"]
    message = _tasks().filter(pk=token.number, enqueued_at=token.enqueued_at).only(*columns).first()
    if message is None or is_of_other_tenant(message.properties):
        return new_report("unknown")  # a deleted message may have succeeded, failed or never run
    run = workflow_hooks().progress_of(message)
    report = _task_report(message) if run is None else _run_report(message, run)
    if token.show_result and message.state == State.COMPLETED:
        result = plain_value(message.result)
        outcome = escape_bidi(result) if isinstance(result, str) else ""
        return replace(report, result=result, outcome=outcome)
    if token.show_error and message.state == State.DEAD_LETTERED:
        error = _error_text(message)
        report = replace(report, error=error, outcome=escape_bidi(error))
    return as_cancelled(report) if _is_cancelled(message) else report


def _is_cancelled(message: Message) -> bool:
    """Return whether the call was stopped on purpose."""
    reason = message.dead_letter_reason  # an ordinary task can pass any reason to Reject
    return reason == "Discarded" or (reason == "Cancelled" and has_workflow_role(message))


def _task_report(message: Message) -> Report:
    is_run = workflow_role(message.properties) == "run"  # it is waiting between two steps
    status = _status(message, has_begun=is_run and bool(message.progress))
    if status == "successful":  # the last text, such as "row 90 of 100", is out of date
        return new_report(status, 100)
    match message.progress:
        case {"fraction": int(fraction) | float(fraction), "text": str(text)}:
            return new_report(status, round(100 * fraction), text=escape_bidi(text))
        case {"fraction": None, "text": str(text)}:
            return new_report(status, text=escape_bidi(text))
        case _:
            return new_report(status)


def _run_report(message: Message, run: RunProgress) -> Report:
    if message.properties[WORKFLOW_ROLE] == "batch":
        report = replace(_counted(message, run, start=0), batch=_counts(run))
        if report.status == "successful" and (run.failed or run.pending):
            report = _with_status(report, "running" if run.pending else "failed")
    else:
        report = _task_report(message)
        has_ended_later = report.finished and run.is_done
        is_past = has_ended_later or report.status == "successful"
        if _counts(run)["total"] and not (is_past or _is_newer(message, run)):
            counted = _counted(message, run, start=report.percent or 0)
            report = replace(counted, text=report.text or counted.text)
            if run.pending and message.dead_letter_reason == "StepFailed":
                report = _with_status(report, "retrying")  # the bar keeps polling the counts
    if report.status == "waiting" and _has_running_child(message):
        report = _with_status(report if run.pending else replace(report, percent=None), "running")
    is_cancelling = run.is_cancelling and not report.finished
    return replace(report, label=gettext("Cancelling…")) if is_cancelling else report


def _with_status(report: Report, status: str) -> Report:
    return replace(report, status=status, label=str(LABELS[status]), finished=status == "failed")


def _has_running_child(run: Message) -> bool:
    """Read the running messages, which are few, instead of the run's children."""
    running = _tasks().filter(queue__in=Queue.objects.values("name"), state=State.LOCKED)
    return run.state == State.DEFERRED and running.filter(reply_to=f"{REPLY_TO}{run.pk}").exists()


def _is_newer(message: Message, run: RunProgress) -> bool:
    """Return whether the workflow has set its progress since its gather has ended."""
    match message.progress:
        case {"updated_at": int(at)}:
            return 0 < run.finished_at <= at
        case _:
            return False


def _counts(run: RunProgress) -> dict[str, int]:
    counts = {"succeeded": run.succeeded, "failed": run.failed, "pending": run.pending}
    return {"total": sum(counts.values()), **counts}


def _counted(message: Message, run: RunProgress, *, start: int) -> Report:
    """Return a report in which the children fill the bar from the percentage `start`."""
    counts = _counts(run)
    is_stopped = run.is_cancelling or run.was_cancelled or _is_cancelled(message)
    failed = 0 if is_stopped else run.failed  # they include the children that were discarded
    text = gettext("%(succeeded)d of %(total)d succeeded.") % counts
    if failed:
        text += " " + ngettext("%(failed)d failed.", "%(failed)d failed.", failed) % counts
    ended, total = run.succeeded + failed, counts["total"]
    status = _status(message, has_begun=bool(message.progress) or run.pending < total)
    return new_report(status, start + (100 - start) * ended // total if total else 100, text=text)


def _status(message: Message, *, has_begun: bool) -> str:
    match message.state:
        case State.COMPLETED:
            return "successful"
        case State.DEAD_LETTERED:
            return "failed"
        case State.LOCKED:
            return "running"
        case State.ACTIVE | State.SCHEDULED if message.delivery_count or message.uncounted_retries:
            return "retrying"
        case _:
            return "running" if has_begun else "waiting"


def _error_text(message: Message) -> str:
    """Return the message of the last exception, or another cause of the end; no traceback."""
    failures = stored_failures(message.errors)
    if failures and message.dead_letter_reason == "MaxDeliveryCountExceeded":
        return text_for_task(failures[-1].get("message") or "")
    if message.dead_letter_reason in ("CostTooHigh", "Discarded", "TTLExpired"):  # for operators
        return message.dead_letter_reason
    return message.dead_letter_description or message.dead_letter_reason or ""
