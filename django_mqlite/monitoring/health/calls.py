"""The checks for single calls that do not end, and for the work that waits behind them."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

from django.utils.translation import gettext as _

from ...extensions.tasks import declared_limit_ms
from ...queue.support.base import get_model
from ...store.base.rows import CancellationLease
from ...types import UNFINISHED, State
from ...utils.formatting import format_duration, format_estimate
from ...utils.task_terms import name_for_task
from ..inspection.task_warnings import LONGER_BY_FACTOR, LONGER_BY_MS, usual_run
from ..statistics.counting import middle_of_class
from ..statistics.delivery_stats import delivery_totals
from ..store.calls import RunningMessage
from .failures import MIN_FAILED, failing_since, is_delayed_group, rename_advice
from .queues import stack_advice, waiting_queues
from .survey import Head, Survey, Symptom

EVENT_ADVICE = "Unless a later step reads it, correct the name and use `mqlite send-event`."


def _waits_for_discarded(survey: Survey) -> Iterator[tuple[str, int, CancellationLease]]:
    """Yield each wait for the group, key or slot of a discarded call, with its queue and start."""
    for call in survey.discarded:
        for status in map(survey.status_of, call.followers):
            if status and status.state in UNFINISHED and not status.paused:
                yield status.queue, max(status.enqueued_at, survey.free_at(status)), call
        if all((c.queue, c.limit_key) != (call.queue, call.limit_key) for c in survey.running):
            yield call.queue, survey.key_waits_since(call.queue, call.limit_key), call
    for name, queue, slots in waiting_queues(survey) if survey.discarded else ():
        blocking = [] if slots.free or slots.calls else slots.discarded
        if not (queue.limits.free_leases or queue.has_leases):
            blocking = [call for call in survey.discarded if call.queue == name]
        yield from ((name, queue.claimable_since, call) for call in blocking)


def behind_discarded(survey: Survey) -> Iterator[Symptom]:
    """Yield the queues that wait for a discarded or timed-out call that cannot be stopped."""
    text = _(
        "Queue %(queue)s has work that has waited for %(time)s behind #%(id)d, which was discarded "
        "but still runs on worker %(worker)s."
    )
    of_timeout = _(
        "Queue %(queue)s has work that has waited for %(time)s behind #%(id)d, which has timed out "
        "but still runs on worker %(worker)s."
    )
    advice = _("Restart worker %(worker)s.")
    timed_out = {id for worker in survey.workers for id in worker.timed_out}
    waits = [(name, max(at, c.discarded_at), c) for name, at, c in _waits_for_discarded(survey)]
    longest = {wait[0]: wait for wait in sorted(waits, reverse=True)}
    for name, since, call in longest.values():
        shown = of_timeout if call.id in timed_out else text
        yield survey.symptom(shown, advice, since, queue=name, id=call.id, worker=call.worker)


def _behind(survey: Survey, reason: str, since: int, advice: str = "", **words: Any) -> Symptom:
    text = _("Queue %(queue)s has work that waits for #%(id)d, which") + f" {reason}."
    advice = advice or _("Read `manage.py mqlite why %(id)d`; then run it now or activate it.")
    return survey.symptom(text, advice, since, **words)


def _free_heads(survey: Survey) -> Iterator[Head]:
    """Yield the heads that no pause and no rate of their key holds. A resume restarts the wait."""
    for wait, call in survey.heads:
        if not call.is_reserved and (free_at := survey.free_at(call)) <= survey.now:
            yield Head(replace(wait, blocked_since_ms=max(wait.blocked_since_ms, free_at)), call)


def _scheduled_head(survey: Survey, head: Head) -> Symptom:
    """Date the wait by the head's failure, because a long group may have been moving until then.

    The wait for a Retry stays a warning; `task_fails` reports a task that succeeds for no group.
    """
    wait, call = head
    since = max(wait.blocked_since_ms, failing_since(call) if wait.is_retry else 0)
    is_retry = wait.is_retry or call.waits_as_requested
    reason = _("is retried in %(time)s") if is_retry else _("is due in %(time)s")
    time = format_duration(max(0, wait.visible_at_ms - survey.now))
    advice = _("Read `manage.py mqlite why %(id)d`. Its group waits for its final outcome.")
    words: dict[str, Any] = {"queue": call.queue, "id": call.id, "time": time}
    if wait.is_retry and call.error_class and not call.waits_as_requested:
        reason = _("has failed with %(error)s and is retried in %(time)s")
        words["error"] = name_for_task(call.error_class)
    symptom = _behind(survey, reason, since, advice if is_retry else "", **words)
    return symptom._replace(is_usual=is_delayed_group(call))


def _worst_of_each_queue(symptoms: Iterable[Symptom]) -> Iterable[Symptom]:
    ordered = sorted(symptoms, key=lambda symptom: (not symptom.is_usual, symptom.lasted_ms))
    return {symptom.queue: symptom for symptom in ordered}.values()


def behind_stopped(survey: Survey) -> Iterable[Symptom]:
    """Return the groups whose head is deferred, keeps failing, or will not be due in time."""
    symptoms = []
    for head in _free_heads(survey):
        wait, call = head
        if call.state == State.DEFERRED:
            reason, since = _("is waiting to be activated"), wait.blocked_since_ms
            symptoms.append(_behind(survey, reason, since, queue=call.queue, id=call.id))
        elif call.state == State.SCHEDULED and not is_delayed_group(call):
            symptom = _scheduled_head(survey, head)
            is_far = symptom.lasted_ms + call.visible_at - survey.now > survey.slow_age(call.queue)
            if is_far or call.delivery_count >= MIN_FAILED:
                symptoms.append(symptom)
    return _worst_of_each_queue(symptoms)


def behind_slow(survey: Survey) -> Iterable[Symptom]:
    """Return the worst wait of each queue behind a call of the same group or key."""
    scheduled = (head for head in _free_heads(survey) if head.call.state == State.SCHEDULED)
    symptoms = [_scheduled_head(survey, head) for head in scheduled]
    for call in survey.long_calls:
        since = call.group_waits_since or survey.key_waits_since(call.queue, call.limit_key)
        if survey.is_old(since := max(since, call.locked_at, survey.free_at(call)), call.queue):
            words = {"queue": call.queue, "id": call.id, "time": survey.age(call.locked_at)}
            reason = _("has been running for %(time)s")
            symptom = _behind(survey, reason, since, stack_advice(survey, call), **words)
            symptoms.append(symptom._replace(is_usual=is_usual(survey, call)))
    return _worst_of_each_queue(symptoms)


def is_usual(survey: Survey, call: RunningMessage) -> bool:
    """Return whether the earlier runs of its queue, or its progress, excuse a wait for this call.

    A queue's own `health_max_age` always applies. Other consumers do not count their runs.
    """
    if call.queue in survey.queue_ages:
        return False
    longest_ms = middle_of_class(delivery_totals(survey.counters, call.queue).run.longest_class)
    usual_ms = LONGER_BY_FACTOR * longest_ms + 1.5 * survey.max_age()
    is_silent = survey.now - call.active_at > max(usual_ms, survey.slow_age(call.queue))
    return not (is_silent and any(worker.worker == call.worker for worker in survey.live))


def hung(survey: Survey) -> Iterator[Symptom]:
    """Yield the first call of each task or handler that silently outlasts all earlier ones."""
    text = _("Call #%(id)d of %(name)s has been running for %(time)s, but usually takes %(usual)s.")
    tasks: dict[tuple[str, str | None], list[RunningMessage]] = defaultdict(list)
    for call in survey.long_calls:
        # Until then, a task has the warning `long_running`.
        age_ms = survey.slow_age(call.queue) if call.task else 0
        if not call.is_run and survey.now - call.active_at > age_ms + LONGER_BY_MS:
            tasks[call.queue, call.task].append(call)
    for (queue, task), calls in tasks.items():
        totals = survey.counts(queue, task) if task else delivery_totals(survey.counters, queue)
        if (usual := usual_run(totals)) is None:
            yield from _jam(survey, calls)
            continue
        for call in sorted(calls, key=lambda call: call.active_at):
            since = max(call.locked_at + usual.max_ms, call.active_at + usual.limit_ms)
            if survey.is_old(since, queue) and not _is_within_limit(survey, call):
                words = call._asdict() | {"name": task or queue, "time": survey.age(call.locked_at)}
                words["usual"] = format_estimate(usual.median_ms)
                yield survey.symptom(text, stack_advice(survey, call), since, **words)
                break


def _jam(survey: Survey, calls: list[RunningMessage]) -> Iterator[Symptom]:
    """Judge calls that have no usual time only if they fill a worker with more than two slots."""
    text = _("Calls of %(name)s have filled worker %(worker)s for %(time)s, without any progress.")
    for worker in survey.live:
        own = [call for call in calls if call.worker == worker.worker]
        if len(own) >= worker.slots > 2 and not _is_within_limit(survey, call := own[-1]):
            words = call._asdict() | {"name": call.task or call.queue}
            yield survey.symptom(text, stack_advice(survey, call), call.active_at, **words)


def _is_within_limit(survey: Survey, call: RunningMessage) -> bool:
    message = get_model("Message").unscoped.using(survey.using).filter(pk=call.id).first()
    return message is None or survey.now - call.locked_at <= declared_limit_ms(message)


def warnings(survey: Survey, code: str) -> Iterator[Symptom]:
    running = {call.id: call for call in survey.running}
    advice = rename_advice() if code == "unknown_task" else EVENT_ADVICE
    if code == "timed_out":
        advice = _("Give the blocking call its own timeout. To end it now, restart the worker.")
    for warning in (warning for warning in survey.task_warnings if warning.code == code):
        advice = stack_advice(survey, running[warning.id]) if code == "long_running" else advice
        yield Symptom(str(warning), advice, warning.queue, warning.task, message=warning.id)
