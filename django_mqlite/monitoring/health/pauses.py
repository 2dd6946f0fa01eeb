"""The checks for pauses that may have been forgotten, and for those that calls keep requesting.

Their texts name no key, group or reason, because these may be personal data.
"""

from collections.abc import Iterator

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from ...limits import Pause
from ...store import for_connection
from ...types import State
from ..store.health import FailedMessage
from ..store.held_work import held_work_store
from .failures import MIN_FAILED, failing_since
from .queues import subject_of
from .survey import Survey, Symptom

SAME_TIME_MS = 1_000
"""The most by which the end of a requested pause differs from the due time of its retry."""


def without_end(survey: Survey) -> Iterator[Symptom]:
    """Yield the queues in which a pause without an end has held due work for too long."""
    for name, queue in survey.all_queues.items():
        if queue.limits.is_paused:
            symptom = _paused_queue(survey, name)
        else:
            symptom = _paused_scopes(survey, name) if queue.has_key_rules else None
        if symptom and symptom.lasted_ms > survey.slow_age(name):
            yield symptom


def _pauses_of_queue(survey: Survey, name: str) -> list[Pause]:
    """Format 5 has only the column `paused`."""
    stored = for_connection(survey.connection).key_rules.pauses_of(name, [""], now=survey.now)
    pauses = [pause for pause in stored.get("", ()) if pause.holds_at(survey.now)]
    return pauses or [Pause(since=survey.all_queues[name].changed_at)]


def _paused_queue(survey: Survey, name: str) -> Symptom | None:
    pause = _pauses_of_queue(survey, name)[0]
    if pause.until is not None or (due_at := survey.first_due_at(name)) is None:
        return None
    text = _("Queue %(queue)s is paused without an end, and its work has waited for %(time)s.")
    advice = _("Run `manage.py mqlite resume %(queue)s`, or give the pause an end.")
    return survey.symptom(text, advice, max(due_at, pause.since), queue=name)


def _paused_scopes(survey: Survey, name: str) -> Symptom | None:
    store, now = held_work_store(survey.connection), survey.now
    rules = for_connection(survey.connection).key_rules
    if not rules.scoped_pauses(name, suffix="", limit=1):
        return None
    work = store.paused_without_end(name, untracked=survey.queues[name].work.has_untracked, now=now)
    pauses = rules.pauses_of(name, [first.scope for first in work], now=now)
    waits = [(max(w.due_at, pauses[w.scope][0].since), w.id) for w in work if pauses.get(w.scope)]
    if not (waits := [wait for wait in waits if now - wait[0] > survey.slow_age(name)]):
        return None
    text = ngettext(
        "Queue %(queue)s has %(count)d key or group that is paused without an end; #%(id)d has "
        "waited for %(time)s.",
        "Queue %(queue)s has %(count)d keys or groups that are paused without an end; #%(id)d has "
        "waited for %(time)s.",
        len(waits),
    )
    advice = _("`manage.py mqlite why %(id)d` shows the pause. Resume it, or give it an end.")
    since, id = min(waits)
    return survey.symptom(text, advice, since, queue=name, id=id, count=len(waits))


def _retrying(survey: Survey) -> dict[str, list[FailedMessage]]:
    """Return the unfinished calls that have raised Retry, by queue."""
    calls: dict[str, list[FailedMessage]] = {}
    for call in survey.all_failures.values():
        if call.waits_as_requested and not call.finished_at and call.queue in survey.all_queues:
            calls.setdefault(call.queue, []).append(call)
    return calls


def _attempts(call: FailedMessage) -> int:
    """Return the attempts that have ended."""
    return call.delivery_count + call.uncounted_retries - (call.state == State.LOCKED)


def outages(survey: Survey) -> Iterator[Symptom]:
    """Yield the queues that their calls have paused again, without a success in between.

    One pause proves nothing, however long it is: a daily quota may be used up.
    """
    text = _("%(subject)s keeps pausing queue %(queue)s: nothing has succeeded for %(time)s.")
    advice = _("The workers' log has the error. Correct its cause; the retries then succeed.")
    for name, calls in _retrying(survey).items():
        if (paused_at := _requested_at(survey, name, calls)) is None:
            continue
        due_before = 0 if name in survey.queues else paused_at
        earlier = [call for call in calls if _attempts(call) > 1 or call.visible_at <= due_before]
        if not (earlier and survey.serving(name)):  # other consumers do not count their successes
            continue
        call = min(earlier)
        since = max(min(map(failing_since, earlier)), survey.last_success(name, None))
        if paused_at - since > survey.max_age(name) and survey.has_counts_after(name, since):
            words = {"queue": name, "task": call.task, "subject": subject_of(name, call.task)}
            yield survey.symptom(text, advice, since, id=call.id, **words)


def _requested_at(survey: Survey, name: str, calls: list[FailedMessage]) -> int | None:
    """Return the start of the pause that calls have requested; None if there is another or none.

    Such a pause still counts just after its end, or each attempt would end the problem.
    """
    queue = survey.all_queues[name]
    if queue.limits.is_paused:
        pause = _pauses_of_queue(survey, name)[0]
        return None if pause.requested_by is None else pause.since
    has_ended = any(abs(call.visible_at - queue.changed_at) <= SAME_TIME_MS for call in calls)
    return queue.changed_at if has_ended and not survey.is_old(queue.changed_at, name) else None


def key_outages(survey: Survey) -> Iterator[Symptom]:
    """Yield the queues with a call that keeps pausing its key, such as a customer that is down."""
    text = _("#%(id)d keeps pausing its limit key in queue %(queue)s, and is %(time)s old.")
    advice = _("`manage.py mqlite why %(id)d` shows the pause, and the workers' log has the cause.")
    for name, calls in _retrying(survey).items():
        repeated = [c for c in calls if _attempts(c) >= MIN_FAILED and c.id in survey.failures]
        call = min((c for c in repeated if survey.pauses_of(c)), default=None)
        if call and survey.now - failing_since(call) > survey.slow_age(name):
            yield survey.symptom(text, advice, call.enqueued_at, queue=name, id=call.id)
