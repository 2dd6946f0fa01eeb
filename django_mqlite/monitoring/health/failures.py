"""The problems of tasks, handlers and mail whose calls start, but do not succeed."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice
from operator import itemgetter

from django.db import connections
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from ...extensions.tasks import extension_for
from ...handlers.retries import MAX_POSTPONEMENTS, postponement_ms
from ...message import CELERY
from ...message.mail import MAIL
from ...queue.workers import parse_object
from ...recurrence import schedule_of
from ...store.base.rules import MAX_ERRORS
from ...types import State
from ..inspection.explain.message import explain
from ..statistics.deaths import format_memory, recent_deaths, signal_name
from ..store.health import FailedMessage
from .problems import CRASHING, IN_DOUBT, TASK_FAILS, UNKNOWN, Problem
from .survey import Survey

MIN_FAILED = 3
"""Fewer calls that fail may have bad arguments, while their task works."""

MAX_EXPLAINED = 10
"""The most dead runs of a workflow that are examined."""

INTENDED_ENDS = ("Discarded", "Cancelled", "WaitTimeout")
CRASHES = ("WorkerDied", "LeaseExpired")
FAULTS_OF_ONE_MAIL = (
    "SMTPRecipientsRefused", "SMTPDataError", "AnymailRecipientsRefused", "MailUnconfirmed",
)  # fmt: skip


def failure_problems(survey: Survey) -> Iterator[Problem]:
    """Yield at most one problem for each task and queue."""
    calls: dict[tuple[str, str], list[FailedMessage]] = defaultdict(list)
    for message in survey.failures:
        if message.reason not in INTENDED_ENDS:
            calls[message.queue, message.task or ""].append(message)
    for _key, failed in sorted(calls.items()):
        problem = _unknown(survey, failed) or _in_doubt(survey, failed) or _failing(survey, failed)
        if problem:
            yield problem


def _unknown(survey: Survey, failed: Sequence[FailedMessage]) -> Problem | None:
    """Return a problem if workers keep postponing a call because their code cannot run it."""
    workers = [worker for worker in survey.live if failed[0].task in worker.unknown_tasks]
    postponed = [call for call in failed if call.uncounted_retries and not call.finished_at]
    extension = extension_for(failed[0].content_type)
    if postponed and extension and extension.lacks_task(failed[0].task or ""):
        workers = workers or survey.serving(failed[0].queue)  # a new one has not tried it yet
    if not (workers and postponed):
        return None
    module = (failed[0].task or "").rpartition(".")[0]
    if any(error.startswith(f"Module {module!r}") for error in workers[0].import_errors):
        return None  # the broken module is the problem
    first = min(postponed, key=_postponed_since)
    if not survey.is_old(since := _postponed_since(first)):
        return None
    words = {"task": first.task, "time": survey.age(since), "worker": workers[0].worker}
    text = _(
        "Task %(task)s has been postponed for %(time)s: worker %(worker)s lacks it, or has another "
        "version of it."
    )
    advice = _(
        "Restart the workers with code that has the task, or discard its calls. If you have "
        "renamed a Django task, list its old name in `former_names`."
    )
    return _problem(UNKNOWN, first, text % words, advice)


def _postponed_since(call: FailedMessage) -> int:
    """A postponement leaves no time behind, but its delays are known."""
    delays = map(postponement_ms, range(min(call.uncounted_retries, MAX_POSTPONEMENTS)))
    return max(call.enqueued_at, call.visible_at - sum(delays))


def _in_doubt(survey: Survey, failed: Sequence[FailedMessage]) -> Problem | None:
    """Return a problem if a workflow's run waits for an operator, however well the others do."""
    dead = (run for run in failed if run.has_workflow_role and run.state == State.DEAD_LETTERED)
    interrupted = (
        run
        for run in dead
        if survey.is_old(run.finished_at)
        and {run.reason, run.error_class} & {"InDoubt", "TimeoutError", *CRASHES}
    )
    for run in islice(interrupted, MAX_EXPLAINED):
        explanation = explain(connections[survey.using], run.id, quote_errors=False)
        if explanation.code == "in_doubt":
            words = {"id": run.id, "task": run.task, "step": explanation.facts["step"]}
            text = _(
                "Run #%(id)d of %(task)s has stopped at step “%(step)s”, which was interrupted and "
                "may have had its effect."
            )
            advice = _("Check that, and use `manage.py mqlite resume-run %(id)d`.")
            return _problem(IN_DOUBT, run, text % words, advice % words)
    return None


def _failing(survey: Survey, failed: Sequence[FailedMessage]) -> Problem | None:
    """Return a problem if enough calls have kept failing since the last success."""
    queue, task = failed[0].queue, failed[0].task
    # Without an exception, Celery's retry() is a way to wait.
    cause = next(filter(None, (w.retry_errors.get(task or "") for w in survey.workers)), None)
    failed = [call._replace(error_class=cause) if _is_retry(call) else call for call in failed]
    failed = [call for call in failed if call.has_failed and (cause or not _is_retry(call))]
    if not failed or not survey.is_counted(queue, task):
        return None
    if crash := _crashing(survey, [call for call in failed if not call.finished_at]):
        return crash
    if len(failed) < MIN_FAILED and not any(map(_is_proof, failed)):
        return None
    succeeded_at = survey.last_success(queue, task)
    streak_at = survey.counts(queue, task).failing_since_ms
    dated = sorted(_after_success(failed, succeeded_at, streak_at), key=itemgetter(0))
    proofs = [
        (since, call)
        for number, (since, call) in enumerate(dated, 1)
        if number >= MIN_FAILED or (_is_proof(call) and failing_since(call) > succeeded_at)
    ]
    if not proofs:
        return None
    since, proof = proofs[0]
    if not (survey.is_old(since) and survey.has_counts_after(queue, since)):
        return None
    calls = [call for _since, call in dated]
    return _crashing(survey, calls) or task_fails(survey, proof, len(calls), dated[0][0])


def _after_success(
    failed: Sequence[FailedMessage], succeeded_at: int, streak_at: int
) -> Iterator[tuple[int, FailedMessage]]:
    """Yield the calls that have failed after the last success, each with the time since when."""
    for call in failed:
        if (since := failing_since(call, streak_at)) > succeeded_at:
            yield since, call
        elif _time(call.last_failure) > succeeded_at:
            yield max(succeeded_at, streak_at), call


def _is_retry(call: FailedMessage) -> bool:
    """Return whether Celery has sent the message as a retry, and it has no error of its own."""
    return call.content_type == CELERY and not (call.first_failure or call.finished_at)


def _is_proof(call: FailedMessage) -> bool:
    """Return whether this one failure says more than that a call has bad arguments."""
    is_outage = call.content_type == MAIL and call.error_class not in FAULTS_OF_ONE_MAIL
    return bool(
        schedule_of(parse_object(call.tick_properties))
        or _keeps_crashing(call)
        or (is_outage and not call.finished_at)
    )


def _keeps_crashing(call: FailedMessage) -> bool:
    """One death proves nothing: it also ends the healthy calls of that process."""
    # Celery's last delivery only reports the loss.
    ended = call.delivery_count - (call.state == State.LOCKED or call.reason == "WorkerLost")
    return call.error_class in CRASHES and ended >= (2 if call.finished_at else 3)


def _time(stored: object) -> int:
    return int(str(stored)) if str(stored).isdecimal() else 0


def failing_since(call: FailedMessage, streak_at: int = 0) -> int:
    """Return the time of the call's first failure. `streak_at` is that of its task."""
    if first := _time(call.first_failure):
        return first if call.delivery_count <= MAX_ERRORS else call.enqueued_at
    if call.finished_at:
        return call.finished_at
    return min(call.enqueued_at, streak_at or call.enqueued_at)  # Celery retries as a new message


def _crashing(survey: Survey, failed: Sequence[FailedMessage]) -> Problem | None:
    crashing = [c for c in failed if _keeps_crashing(c) and survey.is_old(failing_since(c))]
    if not crashing:
        return None
    call = max(crashing, key=lambda call: call.delivery_count)
    words = {"subject": _subject(call), "id": call.id, "attempts": call.delivery_count}
    text = _(
        "%(subject)s kills its worker: #%(id)d has had %(attempts)d attempts, and the process died "
        "or stopped responding in the last one."
    )
    advice = _(
        "`manage.py mqlite workers` lists the processes that died. Correct the cause, and "
        "redrive or discard #%(id)d."
    )
    return _problem(CRASHING, call, text % words + _last_death(survey, call.id), advice % words)


def _last_death(survey: Survey, id: int) -> str:
    deaths = (d for d in recent_deaths(survey.using) if any(run.id == id for run in d.runs))
    if (death := next(deaths, None)) is None:
        return ""
    code = _("exit code %(code)s") % {"code": death.exit_code} if death.exit_code else ""
    facts = ", ".join(filter(None, [signal_name(death) or code, format_memory(death.memory)]))
    return facts and _(" Its last process: %(facts)s.") % {"facts": facts}


def task_fails(survey: Survey, call: FailedMessage, count: int, since: int) -> Problem:
    """Return the problem of `count` messages that fail, of which `call` is an example."""
    error = call.reason if call.reason == "TTLExpired" else call.error_class or call.reason
    words = {
        "subject": _subject(call),
        "time": survey.age(since),
        "count": count,
        "id": call.id,
        "error": error or "abandon()",
        "queue": call.queue,
    }
    text = ngettext(
        "%(subject)s has not succeeded for %(time)s: it has failed at least %(count)d time, "
        "#%(id)d with %(error)s.",
        "%(subject)s has not succeeded for %(time)s: it has failed at least %(count)d times, "
        "#%(id)d with %(error)s.",
        count,
    )
    advice = _(
        "`manage.py mqlite show %(id)d` has the error. Correct the cause; then redrive or purge "
        "any dead letters of queue %(queue)s."
    )
    if call.reason == "TTLExpired":
        advice = _(
            "Start a worker for that queue, or more of them, or let its messages live longer."
        )
        text += _(" Its queue is %(queue)s.")
    elif _is_retry(call):
        advice = _("The workers' log has the error. Correct its cause; the retries then succeed.")
    elif call.content_type == MAIL:
        advice = _(
            "Check the mail server and its settings; `manage.py mqlite show %(id)d` has the "
            "error. Waiting mail then leaves by itself; redrive any dead letters."
        )
    return _problem(TASK_FAILS, call, text % words, advice % words)


def _subject(call: FailedMessage) -> str:
    names = {"queue": call.queue, "task": call.task}
    if call.content_type == MAIL:
        return _("Sending mail from queue %(queue)s") % names
    if schedule := schedule_of(parse_object(call.tick_properties)):
        text = _("Schedule %(schedule)s (%(target)s)")
        return text % {"schedule": schedule, "target": call.task or call.queue}
    return (_("Task %(task)s") if call.task else _("The handler of queue %(queue)s")) % names


def _problem(code: str, call: FailedMessage, text: str, advice: str) -> Problem:
    task = call.task or ""
    return Problem(
        code=code, queue=call.queue, task=task, message=call.id, text=text, advice=advice
    )
