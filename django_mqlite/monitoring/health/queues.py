"""The problems of queues: messages that wait for too long, and calls that do not end."""

from collections import Counter
from collections.abc import Iterator
from functools import partial

from django.utils.translation import gettext as _

from ...queue.support.base import get_model
from ...types import BlockingHead, Death, State
from ...utils.formatting import format_duration, format_precise_duration
from ..inspection.explain.message import has_handler
from ..inspection.task_warnings import LONGER_BY_FACTOR, LONGER_BY_MS, usual_run
from ..statistics.backlog import majority_of, trend_of
from ..statistics.deaths import dead_workers, recent_deaths
from ..statistics.delivery_stats import delivery_totals, middle_of_class
from ..statistics.slots import leases_in_slots, slots_for
from ..statistics.task_counts import CLASSES, TaskCounts
from ..store.calls import RunningMessage
from ..store.health import DueQueue
from ..store.queue_counts import queue_counts_store
from .problems import HUNG, LATE, STUCK, UNSERVED, Problem
from .survey import Survey


def queue_problems(survey: Survey) -> Iterator[Problem]:
    """Yield the problems of the queues that are not paused."""
    blocked = [queue.oldest_blocked for queue in survey.queues if queue.oldest_blocked]
    heads = queue_counts_store(survey.connection).blocking_heads(blocked) if blocked else {}
    for queue in survey.queues:
        if problem := _due_problem(survey, queue):
            yield problem
        if problem := _stuck(survey, queue, heads.get(queue.oldest_blocked or 0)):
            yield problem
    yield from _hung(survey)


def _due_problem(survey: Survey, queue: DueQueue) -> Problem | None:
    times = [at for at in (queue.claimable_since, queue.unswept_since) if at is not None]
    if not times:
        return None
    if not survey.serving(queue.name):
        return _unserved(survey, queue.name) if survey.outlasts_restart(min(times)) else None
    if queue.unswept_since is not None and survey.is_old(queue.unswept_since):
        return _unswept(survey, queue.name, queue.unswept_since)
    if queue.claimable_since is not None and survey.is_old(queue.claimable_since):
        return _late(survey, queue, queue.claimable_since)
    return None


def _unserved(survey: Survey, queue: str) -> Problem:
    text = _("Queue %(queue)s has work that is due, but no live worker serves it.")
    text %= {"queue": queue}
    advice = _("Start `manage.py runworker`.")
    gone = [*dead_workers(survey.using, survey.workers), *survey.silent]
    if last := max((w for w in gone if queue in w.queues), key=lambda w: w.seen_at, default=None):
        words = {"worker": last.worker, "time": survey.age(last.seen_at)}
        text += _(" Worker %(worker)s was last seen %(time)s ago.") % words
        advice = _(
            "Read its log and `manage.py mqlite workers`: it has died, is frozen, or cannot write "
            "to the database. Then restart it."
        )
    elif not has_handler(survey.using, queue):
        advice = _("The code has no handler or task for it: add one, or delete the messages.")
    elif any(worker.queues for worker in survey.live):
        advice = _("Add it to the `--queues` of a worker, or restart the workers if it is new.")
    return Problem(code=UNSERVED, queue=queue, text=text, advice=advice)


def _late_text(survey: Survey, queue: str, since: int, cause: str) -> str:
    text = _("Queue %(queue)s has had work due for %(time)s: %(cause)s.")
    return text % {"queue": queue, "time": survey.age(since), "cause": cause}


def _unswept(survey: Survey, queue: str, since: int) -> Problem:
    cause = _("no reaper is running")
    advice = _("Start `manage.py runreaper`, or a worker without `--no-reaper`.")
    if any(worker.reaps for worker in survey.live):
        cause = _("the reaper has not made it available")
        advice = _(
            "Read the workers' log, and look for an open transaction that holds the message."
        )
    text = _late_text(survey, queue, since, cause)
    return Problem(code=LATE, queue=queue, text=text, advice=advice)


def _late(survey: Survey, queue: DueQueue, since: int) -> Problem | None:
    serving, limit = survey.serving(queue.name), queue.limits.max_in_flight
    slots = slots_for(queue.name, serving)
    held = {held.lease.id for held in leases_in_slots(survey.using, queue.name, serving)}
    own = [call for call in survey.running if call.queue == queue.name]
    words = {"slots": slots, "free": slots - len(held), "limit": limit}
    if len(held) >= slots:
        calls = [call for call in survey.running if call.id in held]
        cause = _("the slots of its workers (%(slots)d) are all busy") % words
    elif limit and _is_moving(survey, queue.name, own):
        return None  # as fast as the project allows
    elif limit and not queue.limits.free_leases:
        calls, cause = own, _("the slots of its max_in_flight (%(limit)d) are all busy") % words
    else:
        calls = []
        cause = _("its workers do not claim it, although %(free)d of %(slots)d slots are free")
        cause %= words
    problem = partial(Problem, code=LATE, queue=queue.name)
    text = _late_text(survey, queue.name, since, cause)
    if not calls:
        advice = _("Read their log: they may be frozen, or wait for a lock or a connection.")
        if deaths := _recent_deaths(survey, queue.name):
            runs = ", ".join(map(str, deaths[0].runs[:3])) or "–"
            cause = _("its workers keep dying, the last one with %(runs)s") % {"runs": runs}
            text = _late_text(survey, queue.name, since, cause)
            advice = _("`manage.py mqlite workers` lists the processes that died.")
        return problem(text=text, advice=advice)
    details, advice = _occupants(survey, calls)
    text = " ".join([text, details, *_backlog_texts(survey, queue.name)])
    return problem(text=text, advice=advice, message=calls[0].id)


def _recent_deaths(survey: Survey, queue: str) -> list[Death]:
    """Return the deaths with a message of the queue in the maximum age, if several."""
    deaths = [
        death
        for death in recent_deaths(survey.using)
        if not survey.is_old(death.at) and any(run.queue == queue for run in death.runs)
    ]
    return deaths if len(deaths) > 1 else []


def _is_moving(survey: Survey, queue: str, calls: list[RunningMessage]) -> bool:
    started_at = max((call.locked_at for call in calls), default=0)
    return not survey.is_old(started_at or survey.last_success(queue, None))


def _occupants(survey: Survey, calls: list[RunningMessage]) -> tuple[str, str]:
    """Return a sentence about the calls that fill the slots, the longest first, and advice."""
    ((name, count),) = Counter(map(_name_of, calls)).most_common(1)
    longest = calls[0]
    words = {"name": name, "count": count, "id": longest.id}
    text = _("%(name)s occupies %(count)d of them, and #%(id)d has been running for %(time)s.")
    if survey.is_old(longest.locked_at):
        advice = _stack_advice(longest.id)
    else:
        advice = _("Add workers or slots, or give that work its own queue.")
    return text % (words | {"time": survey.age(longest.locked_at)}), advice


def _backlog_texts(survey: Survey, queue: str) -> Iterator[str]:
    trend = trend_of(survey.using, queue)
    facts = [trend.forecast if trend else "", majority_of(survey.using, queue).text()]
    if any(facts):
        yield _("Backlog: %(facts)s.") % {"facts": "; ".join(filter(None, facts))}


def _name_of(call: RunningMessage) -> str:
    return (_("Task %(task)s") if call.task else _("Queue %(queue)s")) % call._asdict()


def _stack_advice(id: int) -> str:
    text = _("`manage.py mqlite why %(id)d` shows where it is. A `timeout` would end such calls.")
    return text % {"id": id}


def _stuck(survey: Survey, queue: DueQueue, head: BlockingHead | None) -> Problem | None:
    """Return a problem if messages wait for one of their group or key that does not end."""
    id, reason = (
        (head and _idle_head(survey, head)) or _endless_call(survey, queue, head) or (0, "")
    )
    if not id:
        return None
    words = {"queue": queue.name, "id": id, "reason": reason}
    text = _("Queue %(queue)s has messages that wait for #%(id)d, which %(reason)s.")
    advice = _("Read `manage.py mqlite why %(id)d`; run it now, activate it or discard it.")
    if any(call.id == id for call in survey.running):
        advice = _stack_advice(id)
    return Problem(
        code=STUCK, queue=queue.name, message=id, text=text % words, advice=advice % words
    )


def _idle_head(survey: Survey, head: BlockingHead) -> tuple[int, str] | None:
    """Return the id and the condition of a head that no worker can take."""
    if head.is_waiting_run or not survey.is_old(head.blocked_since_ms):
        return None
    if head.state == State.DEFERRED:
        return head.id, _("is waiting to be activated")
    if head.state == State.SCHEDULED and head.visible_at_ms > survey.now:
        text = _("is retried in %(time)s") if head.is_retry else _("is due in %(time)s")
        return head.id, text % {"time": format_duration(head.visible_at_ms - survey.now)}
    return None


def _endless_call(
    survey: Survey, queue: DueQueue, head: BlockingHead | None
) -> tuple[int, str] | None:
    """Return the id and the condition of a call that holds its group or its key for too long."""
    holds_key = queue.held_by_keys and queue.limits.keys and queue.limits.keys.max_in_flight
    head_id = head.id if head and survey.is_old(head.blocked_since_ms) else None
    calls = survey.running if holds_key or head_id else ()
    call = next(
        (c for c in calls if c.id == head_id or (holds_key and c.queue == queue.name)), None
    )
    if call and outlasts_its_queue(survey, call):
        return call.id, _("has been running for %(time)s") % {"time": survey.age(call.locked_at)}
    return None


def outlasts_its_queue(survey: Survey, call: RunningMessage) -> bool:
    """Return whether a call has been silent for far longer than any run of its queue.

    Only workers count their runs, so the calls of other consumers are not judged.
    """
    if not survey.is_old(call.locked_at):
        return False
    held = leases_in_slots(survey.using, call.queue, survey.serving(call.queue))
    if not any(lease.lease.id == call.id for lease in held):
        return False
    classes = delivery_totals(survey.counters, call.queue).run.classes
    longest_ms = middle_of_class(max((label for label in classes if classes[label]), default=0))
    since = max(call.locked_at, _progress_at(survey, call.id))
    return survey.is_old(since + LONGER_BY_FACTOR * longest_ms + survey.max_age_ms // 2)


def _hung(survey: Survey) -> Iterator[Problem]:
    """Yield the first call of each task or handler that silently outlasts all earlier ones."""
    first_calls = {}
    for call in reversed(survey.running):
        is_long = survey.is_old(call.locked_at + LONGER_BY_MS)
        if is_long and not call.is_run and call.queue in survey.queue_names:
            first_calls[call.queue, call.task] = call
    for (queue, task), call in first_calls.items():
        usual = usual_run(survey.counts(queue, task) if task else _counts_of_queue(survey, queue))
        if usual is None or not survey.is_old(call.locked_at + max(usual.limit_ms, usual.max_ms)):
            continue
        if not survey.is_old(_progress_at(survey, call.id) + usual.limit_ms):
            continue
        words = {"id": call.id, "task": task or queue, "time": survey.age(call.locked_at)}
        text = _(
            "Call #%(id)d of %(task)s has been running for %(time)s, but usually takes %(usual)s."
        )
        yield Problem(
            code=HUNG,
            queue=queue,
            task=task or "",
            message=call.id,
            text=text % (words | {"usual": format_precise_duration(usual.median_ms)}),
            advice=_stack_advice(call.id),
        )


def _counts_of_queue(survey: Survey, queue: str) -> TaskCounts:
    totals = delivery_totals(survey.counters, queue)
    classes = [totals.run.classes.get(label, 0) for label in range(CLASSES)]
    return TaskCounts(outcomes=list(totals.outcomes.values()), run_classes=classes)


def _progress_at(survey: Survey, id: int) -> int:
    """Return the time at which a running call last reported its progress, or 0."""
    rows = get_model("Message").objects.using(survey.using).filter(pk=id)
    match rows.values_list("progress", flat=True).first():
        case {"updated_at": int(at)}:
            return at
    return 0
