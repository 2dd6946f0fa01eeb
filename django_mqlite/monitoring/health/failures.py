"""The checks for tasks, handlers and mail whose calls start, but do not succeed."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from shlex import quote
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from ...extensions.app_hooks import workflow_hooks
from ...extensions.tasks import extension_for
from ...handlers.retries import MAX_POSTPONEMENTS, postponement_ms
from ...message import CELERY
from ...message.mail import MAIL
from ...queue.workers import parse_object
from ...recurrence import schedule_of
from ...store.base.rules import MAX_ERRORS
from ...types import State
from ...utils.blame import COST_TOO_HIGH
from ...utils.formatting import TASK_TYPES
from ...utils.task_terms import NAMES
from ..inspection.explain.message import explain
from ..inspection.privacy import quoted
from ..statistics.deaths import format_memory, recent_deaths, signal_name
from ..store.health import FailedMessage
from .queues import expiry_advice, is_busy, subject_of
from .survey import Survey, Symptom

MIN_FAILED = 3
"""Fewer calls that fail may have bad arguments, while their task works."""

MANY_EXPIRED = 50
"""This many expired calls of a task count as failures, even if the workers were busy."""

MAX_EXPLAINED = 10
"""The most dead runs of a workflow that are examined."""

INTENDED_ENDS = ("Discarded", "Cancelled", "WaitTimeout")
CRASHES = ("WorkerDied", "LeaseExpired")
INTERRUPTIONS = {"InDoubt", "TimeoutError", *CRASHES}
FAULTS_OF_ONE_MAIL = (
    "SMTPRecipientsRefused", "SMTPDataError", "AnymailRecipientsRefused", "MailUnconfirmed",
)  # fmt: skip


def _by_task(survey: Survey) -> list[list[FailedMessage]]:
    calls: dict[tuple[str, str], list[FailedMessage]] = defaultdict(list)
    for message in survey.failures.values():
        if message.reason not in INTENDED_ENDS and message.queue in survey.queues:
            calls[message.queue, message.task or ""].append(message)
    return [calls[key] for key in sorted(calls)]


def unknown_task(survey: Survey) -> Iterator[Symptom]:
    """Yield the tasks whose calls workers keep postponing, because their code cannot run them."""
    text = _(
        "Task %(task)s has been postponed for %(time)s: worker %(worker)s lacks it, or has another "
        "version of it."
    )
    for failed in _by_task(survey):
        postponed = [call for call in failed if call.uncounted_retries and not call.finished_at]
        if not (postponed and (task := failed[0].task)):
            continue
        first = min(postponed, key=_postponed_since)
        workers = [worker for worker in survey.live if task in worker.unknown_tasks]
        if (extension := extension_for(first.content_type)) and extension.lacks_task(task):
            workers = workers or survey.serving(first.queue)  # a new one has not tried it yet
        broken = f"Module {task.rpartition('.')[0]!r}"  # another rule reports that
        if workers and not any(error.startswith(broken) for error in workers[0].import_errors):
            words = _words(first) | {"worker": workers[0].worker}
            yield survey.symptom(text, rename_advice(), _postponed_since(first), **words)


def rename_advice() -> str:
    return _(
        "Restart the workers with code that has the task. If you have renamed it, list its old "
        "name in `former_names`, or keep that as a Celery task's `name`."
    )


def _postponed_since(call: FailedMessage) -> int:
    """A postponement leaves no time behind, but its delays are known."""
    delays = map(postponement_ms, range(min(call.uncounted_retries, MAX_POSTPONEMENTS)))
    return max(call.enqueued_at, call.visible_at - sum(delays))


def in_doubt(survey: Survey) -> Iterator[Symptom]:
    """Yield the workflows with a run that waits for an operator, however well the others do."""
    text = _(
        "Run #%(id)d of %(task)s has stopped at step “%(step)s”, which was interrupted and may "
        "have had its effect."
    )
    advice = _(
        "Check that, and use `manage.py mqlite resume-run %(id)d`. If the workflow has nothing to "
        "undo, give it `compensates=False`."
    )
    for failed in _by_task(survey):
        runs = [run for run in failed if run.has_workflow_role and run.state == State.DEAD_LETTERED]
        runs = [run for run in runs if {run.reason, run.error_class} & INTERRUPTIONS]
        for run in [r for r in runs if survey.is_old(r.finished_at, r.queue)][:MAX_EXPLAINED]:
            explanation = explain(survey.connection, run.id)
            if explanation.code == "in_doubt":
                yield survey.symptom(text, advice, step=explanation.facts["step"], **_words(run))
                break


def failing(survey: Survey, *, is_slow: bool = False) -> Iterator[Symptom]:
    """Yield the tasks with enough calls that have kept failing since the last success.

    `is_slow` selects the calls that poll with Retry, or have expired while the workers were busy.
    """
    for all_calls in _by_task(survey):
        calls = _without_surplus(survey, all_calls)
        queue, task = calls[0].queue, calls[0].task
        expired = [call for call in calls if call.has_expired]
        is_few = 0 < len(expired) < MANY_EXPIRED
        was_busy = is_few and is_busy(survey, queue, max(call.finished_at for call in expired))
        judged = [c for c in calls if (_is_polling(c) or (was_busy and c in expired)) == is_slow]
        # Without an exception, Celery's retry() is a way to wait.
        cause = next(filter(None, (w.retry_errors.get(task or "") for w in survey.workers)), None)
        failed = [call._replace(error_class=cause) if _is_retry(call) else call for call in judged]
        failed = [c for c in failed if is_failing(survey, c) and (cause or not _is_retry(c))]
        failed += _uncounted_heads(survey, calls) if is_slow else []
        has_enough = len(failed) >= MIN_FAILED or any(map(is_proof, failed))
        if not (has_enough and survey.is_counted(queue, task)):
            continue
        succeeded_at = survey.last_success(queue, task)
        streak_at = survey.counts(queue, task).failing_since_ms
        single = [call for call in failed if not is_delayed_group(call)]
        dated = [*_after_success(single, succeeded_at, streak_at)]
        dated += _groups_after_success(filter(is_delayed_group, failed), succeeded_at)
        dated.sort(key=itemgetter(0))
        for number, (since, call) in enumerate(dated, 1):
            if number >= MIN_FAILED or (is_proof(call) and failing_since(call) > succeeded_at):
                if survey.is_old(since, queue) and survey.has_counts_after(queue, since):
                    yield task_fails(survey, call, len(dated), dated[0][0])
                break


def _without_surplus(survey: Survey, calls: list[FailedMessage]) -> list[FailedMessage]:
    """Keep one expired call of each key with a limit, because that holds back the others."""
    keys = [call.limit_key for call in calls if call.has_expired and call.limit_key]
    if len(keys) == len(set(keys)):
        return calls
    if not (survey.serving(queue := calls[0].queue) or survey.is_restarting(queue)):
        return calls
    # A concurrency limit has held nothing back unless some call has run.
    since = min(call.enqueued_at for call in calls)
    has_run = survey.queues[queue].has_leases or survey.moved_at(queue) >= since
    limits = {key: state.limits for key, state in survey.key_states(queue, set(keys)).items()}
    limited = {key for key, of in limits.items() if of.has_rates or (of.max_in_flight and has_run)}
    kept = {c.limit_key if c.has_expired and c.limit_key in limited else c.id: c for c in calls}
    return list(kept.values())


def rejected(survey: Survey) -> Iterator[Symptom]:
    """Yield the tasks with enough calls that have refused their input since the last success."""
    text = _("%(subject)s has failed at least %(count)d times in a row because of its input.")
    advice = _("`manage.py mqlite show %(id)d` has the reason. Check whether it is justified.")
    for failed in _by_task(survey):
        calls = [
            c for c in failed if _blames_input(survey, c) and c.id not in survey.orphaned_ticks
        ]
        if len(calls) >= MIN_FAILED and survey.is_counted(calls[0].queue, calls[0].task):
            succeeded_at = survey.last_success(calls[0].queue, calls[0].task)
            calls = [call for call in calls if failing_since(call) > succeeded_at]
            if len(calls) >= MIN_FAILED:
                words = _words(max(calls, key=failing_since))
                yield survey.symptom(text, advice, count=len(calls), **words)


def _blames_input(survey: Survey, call: FailedMessage) -> bool:
    """The tick of a declared schedule has no visitor who could be to blame, or would notice."""
    schedule = schedule_of(parse_object(call.tick_properties))
    return bool(call.is_expected) and schedule not in survey.schedules.declared


def is_failing(survey: Survey, call: FailedMessage) -> bool:
    """Return False for bad input, a deleted schedule, and a brief fault whose retry is due."""
    if _blames_input(survey, call) or call.id in survey.orphaned_ticks:
        return False
    if call.state in (State.ACTIVE, State.LOCKED) and call.has_failed:
        first, last = failing_since(call), _time(call.last_failure) or survey.now
        if _is_retry(call):
            first, last = survey.counts(call.queue, call.task).failing_since_ms, call.enqueued_at
        elif call.content_type == MAIL and call.visible_at - first > survey.max_age(call.queue):
            return True  # it was a problem while it waited, and a pause records no further failures
        return last - (first or last) > survey.max_age(call.queue) / 2
    return bool(call.has_failed) and call.reason not in INTENDED_ENDS


def _after_success(
    failed: Sequence[FailedMessage], succeeded_at: int, streak_at: int
) -> Iterator[tuple[int, FailedMessage]]:
    """Yield the calls that have failed after the last success, each with the time since when."""
    for call in failed:
        if (since := failing_since(call, streak_at)) > succeeded_at:
            yield since, call
        # The bad addresses of a newsletter are retried, and fail, after its last mail was sent.
        elif _time(call.last_failure) > succeeded_at and call.reason != "MailRefused":
            yield max(succeeded_at, streak_at), call


def is_delayed_group(call: FailedMessage) -> bool:
    """Return whether the call has raised Retry, in one of several groups that its queue can have.

    The code has expected that, for example because the server of one customer is down.
    """
    return bool(call.group) and call.waits_as_requested and not call.tick_properties


def _uncounted_heads(survey: Survey, calls: Sequence[FailedMessage]) -> list[FailedMessage]:
    """Return the calls that hold up their groups with `Retry(counts=False)`.

    Such a retry stores no time, so the wait of the group stands for its first failure.
    """
    ids = {call.id for call in calls if is_delayed_group(call) and not call.has_failed}
    return [
        call._replace(error_class="Retry", is_requested=True, first_failure=wait.blocked_since_ms)
        for wait, call in (survey.heads if ids else ())
        if call.id in ids
    ]


def _groups_after_success(
    calls: Iterable[FailedMessage], succeeded_at: int
) -> Iterable[tuple[int, FailedMessage]]:
    """Return one call of each group that has begun to fail after the last success, and since when.

    If the task has succeeded since a call's first attempt began, the cause lies with its group.
    """
    new = (call for call in calls if (_time(call.first_start) or call.enqueued_at) > succeeded_at)
    dated = [(max(failing_since(call), succeeded_at), call) for call in new]
    dated.sort(key=itemgetter(0), reverse=True)
    return {call.group: (since, call) for since, call in dated}.values()


def _is_retry(call: FailedMessage) -> bool:
    """Return whether Celery has sent the message as a retry, and it has no error of its own."""
    return call.content_type == CELERY and not (call.first_failure or call.finished_at)


def _is_polling(call: FailedMessage) -> bool:
    """Mail is paused with Retry, which no code of the project has asked for."""
    return bool(call.is_requested) and not call.finished_at and call.content_type != MAIL


def is_proof(call: FailedMessage) -> bool:
    """Return whether this one call shows more than bad arguments or an occasional retry."""
    if call.content_type == MAIL:
        return call.error_class not in FAULTS_OF_ONE_MAIL and not call.finished_at
    is_lasting = call.finished_at or (call.delivery_count > 1 and not _is_polling(call))
    return bool(is_lasting and schedule_of(parse_object(call.tick_properties)))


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


def crashing(survey: Survey) -> Iterator[Symptom]:
    text = _(
        "%(subject)s kills its worker: #%(id)d has had %(attempts)d attempts, and the process died "
        "or stopped responding in the last one."
    )
    advice = _(
        "`manage.py mqlite workers` lists the processes that died. Correct the cause, and "
        "retry #%(id)d if it has failed."
    )
    for failed in _by_task(survey):
        queue, task = failed[0].queue, failed[0].task
        calls = [c for c in failed if _keeps_crashing(c) and survey.is_old(failing_since(c), queue)]
        succeeded_at = survey.last_success(queue, task) if calls else 0
        calls = [
            call
            for call in calls
            if not call.finished_at
            or (failing_since(call) > succeeded_at and call.id not in survey.orphaned_ticks)
        ]
        if calls and survey.is_counted(queue, task):
            call = max(calls, key=lambda call: call.delivery_count)
            words = {"attempts": call.delivery_count, "death": _last_death(survey, call.id)}
            yield survey.symptom(text + "%(death)s", advice, None, **words, **_words(call))


def _last_death(survey: Survey, id: int) -> str:
    deaths = (d for d in recent_deaths(survey.using) if any(run.id == id for run in d.runs))
    if (death := next(deaths, None)) is None:
        return ""
    code = _("exit code %(code)s") % {"code": death.exit_code} if death.exit_code else ""
    facts = ", ".join(filter(None, [signal_name(death) or code, format_memory(death.memory)]))
    return facts and _(" Its last process: %(facts)s.") % {"facts": facts}


def task_fails(survey: Survey, call: FailedMessage, count: int, since: int) -> Symptom:
    """Return the symptom of `count` messages that fail, of which `call` is an example."""
    text = ngettext(
        "%(subject)s has not succeeded for %(time)s: at least %(count)d failed attempt, "
        "#%(id)d with %(error)s.",
        "%(subject)s has not succeeded for %(time)s: at least %(count)d failed attempts, "
        "#%(id)d with %(error)s.",
        count,
    )
    advice = _(
        "`manage.py mqlite show %(id)d` has the error. Correct the cause; then "
        "`manage.py mqlite retry %(calls)s` retries what has failed."
    )
    calls = f"--task {quote(call.task)}" if call.task else call.queue
    if call.error_class and call.content_type != MAIL and call.reason != COST_TOO_HIGH:
        calls += f" --error-class {quote(call.error_class)}"
    words = _words(call) | {"calls": calls}
    if call.reason == "TTLExpired":
        advice = expiry_advice(survey, call.queue)
        text += _(" Its queue is %(queue)s.")
    elif call.reason == COST_TOO_HIGH:
        advice = _(
            "`manage.py mqlite why %(id)d` names the cost rate. Raise it; then "
            "`manage.py mqlite retry %(calls)s` retries what has failed."
        )
    elif _is_retry(call) or _is_polling(call):
        advice = _("The workers' log has the error. Correct its cause; the retries then succeed.")
    elif call.content_type == MAIL:
        advice = _(
            "Check the mail server and its settings; `manage.py mqlite show %(id)d` has the "
            "error. Waiting mail then leaves by itself; `manage.py mqlite retry %(queue)s` "
            "resends failed mail."
        )
    elif call.has_workflow_role and (
        instead := workflow_hooks().retry_advice(survey.using, [call.id])
    ):
        advice = _(
            "`manage.py mqlite show %(id)d` has the error. Correct the cause. %(instead)s "
            "`manage.py mqlite retry %(calls)s` retries other calls, or says how to finish them."
        )
        words["instead"] = instead[0]
    return survey.symptom(text, advice, since, count=count, error=_error_of(call), **words)


def _error_of(call: FailedMessage) -> str:
    error = call.reason if call.reason in ("TTLExpired", COST_TOO_HIGH) else call.error_class
    if call.reason and not error:
        error = quoted(call.reason, call.content_type, call.task or call.queue)
    if error in NAMES and call.content_type in TASK_TYPES:
        error = f"“{NAMES[error]}”"
    return error or "abandon()"


def _words(call: FailedMessage) -> dict[str, Any]:
    subject = subject_of(call.queue, call.task)
    if call.content_type == MAIL:
        subject = _("Sending mail from queue %(queue)s") % {"queue": call.queue}
    elif schedule := schedule_of(parse_object(call.tick_properties)):
        subject = _("Schedule %(schedule)s") % {"schedule": schedule}
        subject += f" ({target})" if (target := call.task or call.queue) != schedule else ""
    return {"queue": call.queue, "task": call.task, "id": call.id, "subject": subject}
