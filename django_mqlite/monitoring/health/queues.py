"""The checks for due work that does not start."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from django.utils.translation import gettext as _

from ...store.base.rows import CancellationLease
from ..inspection.delays import unserved_advice, worker_advice
from ..inspection.explain.message import has_handler
from ..statistics.backlog import majority_of, trend_of
from ..statistics.deaths import recent_deaths
from ..statistics.slots import leases_in_slots, slots_for
from ..store.calls import RunningMessage
from ..store.health import DueQueue
from .survey import Survey, Symptom

START_MS = 15_000
"""The time that a new worker gets for its first claim."""

REFILL_MS = 5_000
"""The time that a worker gets to fill a slot, for example to replace a child process."""


def unserved(survey: Survey) -> Iterator[Symptom]:
    for name, queue in survey.queues.items():
        since = queue.needs_worker_since
        if since is None or not survey.is_old(since, name) or survey.has_consumer(name):
            continue
        # The grace period for a deployment must not make a known problem look solved.
        if survey.is_restarting(name) and not survey.has_open_alert(name):
            continue
        text = _("Queue %(queue)s has work that is due, but no live worker serves it.")
        advice, words = unserved_advice(survey.using, name, survey.live), dict[str, str]()
        gone = [worker for worker in survey.gone if name in worker.queues]
        last = max(gone, key=lambda worker: worker.seen_at, default=None)
        # The deployment that renamed the queue may have killed its worker.
        if last and (has_handler(survey.using, name) or not any(w.queues for w in survey.live)):
            words |= {"worker": last.worker, "time": survey.age(last.seen_at)}
            text += _(" Worker %(worker)s was last seen %(time)s ago.")
            advice = _(
                "Read its log and `manage.py mqlite workers`: it has died, is frozen, or cannot "
                "write to the database. Then restart it."
            )
        yield survey.symptom(text, advice, None, queue=name, **words)


def without_worker(survey: Survey) -> Iterator[Symptom]:
    """Yield the queues whose due work has no consumer, however briefly it has waited.

    This is only a warning, because a worker may be starting, or may run only at night.
    """
    text = _("Queue %(queue)s has work that is due, but no live worker serves it.")
    for name, queue in survey.queues.items():
        if queue.needs_worker_since is not None and not survey.has_consumer(name):
            yield survey.symptom(text, worker_advice(name, survey.live), None, queue=name)


def _late(cause: str) -> str:
    return _("Queue %(queue)s has had work due for %(time)s") + f": {cause}."


def unswept(survey: Survey) -> Iterator[Symptom]:
    cause = _("no reaper is running")
    advice = _("Start `manage.py runreaper`, or a worker without `--no-reaper`.")
    if any(worker.reaps for worker in survey.live):
        cause = _("the reaper has not made it available")
        advice = _("Read the workers' log, and look for a transaction that locks its row.")
    for name, queue in survey.queues.items():
        if survey.is_old(queue.unswept_since, name) and survey.has_consumer(name):
            yield survey.symptom(_late(cause), advice, queue.unswept_since, queue=name)


class Slots(NamedTuple):
    """The slots for a queue, and what fills them. Those of a stopping worker do not count."""

    total: int
    free: int
    calls: list[RunningMessage]
    discarded: list[CancellationLease]


def waiting_queues(survey: Survey) -> Iterator[tuple[str, DueQueue, Slots]]:
    """Yield the queues with work that has been claimable for longer than the maximum age."""
    for name, queue in survey.queues.items():
        if survey.is_old(queue.due_since, name):
            claiming = [worker for worker in survey.serving(name) if not worker.is_stopping]
            workers, total = claiming or survey.serving(name), slots_for(name, claiming)
            held = {held.lease.id for held in leases_in_slots(survey.using, name, workers)}
            calls = [call for call in survey.running if call.id in held]
            discarded = [c for c in survey.unstopped if any(w.worker == c.worker for w in workers)]
            free = max(0, total - len(held) - len(discarded))
            # Each claim uses up a rate such as 1/s, even if it is the slots that set the pace.
            is_short_of_slots = total and not free and survey.misses_rate(name)
            since = queue.due_since if is_short_of_slots else queue.claimable_since
            if survey.is_old(since, name):
                slots = Slots(total, free, calls, discarded)
                yield name, queue._replace(claimable_since=since), slots


def unclaimed(survey: Survey) -> Iterator[Symptom]:
    for name, queue, slots in waiting_queues(survey):
        if not (slots.free and queue.limits.free_leases):
            continue
        cause = _("its workers do not start it, although %(free)d of %(slots)d slots are free")
        advice = _("Read their log: they may be frozen, or wait for a lock or a connection.")
        words = {"queue": name, "free": slots.free, "slots": slots.total}
        deaths = [death for death in recent_deaths(survey.using) if not survey.is_old(death.at)]
        deaths = [death for death in deaths if any(run.queue == name for run in death.runs)]
        if len(deaths) > 1:
            words["runs"] = ", ".join(map(str, deaths[0].runs[:3]))
            cause = _("its workers keep dying, the last one with %(runs)s")
            advice = _("`manage.py mqlite workers` lists the processes that died.")
        elif _is_between_claims(survey, name, slots):
            continue
        elif receivers := sum(worker.receivers for worker in survey.serving(name)):
            words["count"] = min(receivers, slots.free)
            cause = _("signal receivers or log handlers block %(count)d of %(slots)d slots")
            advice = _(
                "Check that log handlers and the receivers of signals such as `task_finished` "
                "have timeouts. Then restart the worker."
            )
        yield survey.symptom(_late(cause), advice, queue.claimable_since, **words)


def _is_between_claims(survey: Survey, queue: str, slots: Slots) -> bool:
    """Return whether slots are free only because calls have just ended, or their worker is new."""
    workers = survey.serving(queue)
    is_new = any(survey.now - w.started_at < min(START_MS, survey.max_age()) for w in workers)
    if is_new or not survey.is_old(max(survey.moved_at(queue), survey.stops.get(queue, 0)), queue):
        return True
    rivals = {name for w in workers if queue not in w.queue_slots for name in w.queues}
    busy = {name for name, rival in survey.queues.items() if rival.ready or slots.free == 1}
    return any(survey.now - survey.moved_at(name) < REFILL_MS for name in rivals & busy)


def is_busy(survey: Survey, queue: str, expired_at: int) -> bool:
    """Return whether the queue has workers that may have been busy when its work last expired."""
    if not (workers := survey.serving(queue)):
        return survey.is_restarting(queue)
    if survey.is_old(expired_at, queue) or not survey.queues[queue].limits.room:
        return True
    times = [survey.moved_at(name) for worker in workers for name in worker.queues]
    is_active = not survey.is_old(max(*times, *(worker.started_at for worker in workers)), queue)
    return is_active or bool(leases_in_slots(survey.using, queue, workers))


def expiry_advice(survey: Survey, queue: str) -> str:
    """Return the step that keeps the work of a queue from expiring."""
    if is_at_rate(survey, queue):
        return _("Its rate holds the work back: raise that, or the `ttl` (in Celery, `expires`).")
    return _("Add a worker for that queue, or raise the `ttl` (in Celery, `expires`).")


def is_at_rate(survey: Survey, queue: str) -> bool:
    """Return whether more workers would not start more of the queue's work."""
    return queue in survey.queues and survey.keeps_rate(queue)


def _backlog_since(survey: Survey, name: str, queue: DueQueue, slots: Slots) -> int:
    """Return the start of the wait, without the time in which limits or groups set the pace."""
    in_flight = queue.limits.max_in_flight or queue.max_in_flight_per_key
    is_limited = in_flight or queue.limits.quota.is_set or queue.oldest_blocked
    is_paced = in_flight if slots.free else 0 < queue.limits.max_in_flight < slots.total
    if not slots.total:  # other programs consume it, or its workers are stopping
        is_paced = in_flight or bool(is_limited and survey.serving(name))
    since = max(queue.claimable_since, survey.stops.get(name, 0) if is_limited else 0)
    # Unless the project has set an age, the last calls of a backlog that moves are not late.
    is_default = name not in survey.queue_ages and survey.slow_age(name) > survey.max_age()
    is_ending = queue.ready <= (slots.total if is_default else slots.free)
    # A group that catches up after an outage has old calls, although each waits only for its turn.
    if is_default and queue.oldest_blocked and queue.limits.keys and queue.limits.keys.fair:
        since = max(since, survey.due_since(name, skipped=slots.total))
    is_excused = is_paced or is_ending or survey.keeps_rate(name)
    return max(since, survey.moved_at(name)) if is_excused else since


def backlog(survey: Survey) -> Iterator[Symptom]:
    for name, queue, slots in waiting_queues(survey):
        since, limits, calls = _backlog_since(survey, name, queue, slots), queue.limits, slots.calls
        cause = _("it is not processed fast enough")
        advice = _("Add workers or slots, or give slow work its own queue.")
        if not survey.has_consumer(name):
            cause = _("no live worker serves it")
            advice = unserved_advice(survey.using, name, survey.live)
        elif survey.serving(name) and not slots.total:
            cause = _("its workers are stopping")
        elif not limits.free_leases:
            cause = _("the slots of its max_in_flight (%(limit)d) are all busy")
            needs_slots = 0 < slots.total <= limits.max_in_flight
            advice = _("Raise that limit.") + f" {advice}" * needs_slots
            calls = [call for call in survey.running if call.queue == name]
        elif survey.serving(name) and not slots.free:
            cause = _("the slots of its workers (%(slots)d) are all busy")
        if not survey.is_old(since, name):
            continue
        text, words = _late(cause), {"queue": name, "slots": slots.total}
        if calls:
            names = Counter(subject_of(call.queue, call.task) for call in calls)
            words["name"], words["count"] = names.most_common(1)[0]
            call = min(calls, key=lambda call: call.active_at)
            words |= {"id": call.id, "ran": survey.age(call.locked_at)}
            text += _(" %(name)s uses %(count)d of the slots; #%(id)d has run for %(ran)s.")
            advice += f" {stack_advice(survey, call)}" * survey.is_old(call.active_at, name)
        trend = trend_of(survey.using, name)
        facts = [trend.forecast if trend else "", majority_of(survey.using, name).text()]
        words |= {"facts": "; ".join(filter(None, facts)), "limit": limits.max_in_flight}
        text += _(" Backlog: %(facts)s.") if any(facts) else ""
        yield survey.symptom(text, advice, since, time=survey.age(queue.claimable_since), **words)


def subject_of(queue: str, task: str | None) -> str:
    text = _("Task %(task)s") if task else _("The handler of queue %(queue)s")
    return text % {"queue": queue, "task": task}


def stack_advice(survey: Survey, call: RunningMessage) -> str:
    if any(call.id in worker.timed_out for worker in survey.live):
        return _("#%(id)d has timed out, but is blocked: restart its worker.") % {"id": call.id}
    text = _(
        "`manage.py mqlite why %(id)d` shows its stack. If it hangs, restart its worker, and check "
        "that it has a `%(option)s`."
    )
    return text % {"id": call.id, "option": "time_limit" if call.is_celery else "timeout"}
