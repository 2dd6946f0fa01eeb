"""Explain what a run waits for. The fact `step` is the name of the step at which it waits."""

from dataclasses import replace
from functools import partial
from typing import Any

from django.utils.translation import gettext as _

from ...models import Message
from ...monitoring.inspection.explain.context import ExplainContext, worker_hint
from ...monitoring.inspection.privacy import quoted
from ...queue.workers import live_workers
from ...store.base.rows import MessageStatus
from ...timing import epoch_ms, iso
from ...types import UNFINISHED, Explanation, State
from ...utils.formatting import format_time
from ..models import Step
from ..recovery.doubts import doubts_of, halfway_runs, has_parent_moved_on
from ..recovery.redrives import has_cancel_request, has_ended
from ..store import BATCH, Counts
from .timeline import MAX_LISTED, Quote, Timeline, awaited_events


def explain(
    using: str, message: MessageStatus, usual: Explanation, *, now: int, reaper_runs: bool
) -> Explanation:
    """Return what the run waits for, or `usual` if it waits for nothing but the queue."""
    quote = partial(quoted, content_type=message.content_type, name=message.subject)
    if message.state not in UNFINISHED:
        return _dead_letter(using, message, usual, quote)
    timeline = Timeline(using, message.id)
    is_suspended = usual.code in ("deferred", "redrive_paced") and not message.delivery_count
    reached = timeline.reached()  # after a deployment, the open step need not be the last
    step = (reached.filter(state="open").first() or reached.first()) if is_suspended else None
    due = epoch_ms(step.due) if step and step.due else 0
    if message.state == State.SCHEDULED and message.visible_at != due:
        step = None  # a redrive has set the time
    name = step and (BATCH if step.name == BATCH else quote(step.name))
    facts: dict[str, Any] = {"step": name, "deadline": iso(due)} if step else {}
    state = timeline.state()
    counts = timeline.counts([step]).get(step.name, Counts()) if step else Counts()
    if state.warning and message.state != State.LOCKED:
        code = "unknown_version"
        facts = {"warning": quote(state.warning)}
        text = _("is postponed. %(warning)s Now: %(usual)s")
    elif has_cancel_request(using, message.id):
        code = "cancelling"
        text = _cancelling(step, counts, is_shielded=state.is_shielded)
        facts["pending"] = counts.open
    elif step is None:
        return usual
    else:
        code, text = _waiting(step, counts)
        if events := awaited_events(step):
            facts["events"] = list(map(quote, events))
        if step.kind == "gather":
            facts |= {"total": sum(counts), "pending": counts.open}
            facts |= {"succeeded": counts.done, "failed": counts.failed}
    facts = {**usual.facts, **facts, "reaper_runs": reaper_runs}
    words = {"usual": usual.text, "due": format_time(due, now=now)}
    words["hint"] = "" if reaper_runs else _hint(using, now)
    words["events"] = _("” or “").join(facts.get("events", ()))
    return Explanation(code=code, text=text % (facts | words), facts=facts)


def _hint(using: str, now: int) -> str:
    return worker_hint(ExplainContext(now=now, workers=tuple(live_workers(using))))


def _dead_letter(
    using: str, message: MessageStatus, usual: Explanation, quote: Quote
) -> Explanation:
    runs = Message.unscoped.using(using).only("state", "errors", "dead_letter_reason")
    if (run := runs.filter(pk=message.id).first()) is None:
        return usual
    if has_cancel_request(using, run.pk) and not has_ended(using, run.pk):
        text = _("was asked to cancel, which takes effect when it is resumed; now: %(usual)s")
        usual = replace(usual, text=text % {"usual": usual.text})
    if not (doubts := doubts_of(run)):
        text = _("is no longer in doubt, and a retry resumes it. Now: %(usual)s")
        is_decided = run.dead_letter_reason == "InDoubt" and not has_parent_moved_on(using, run.pk)
        return replace(usual, text=text % {"usual": usual.text}) if is_decided else usual
    children = [doubt.child for doubt in doubts if doubt.child]
    if run.dead_letter_reason == "StepFailed" and halfway_runs(using, children[:1]).exists():
        return usual  # it names the workflow, whose own explanation has the cause
    facts = {**usual.facts, "step": quote(doubts[0].step), "children": children[:MAX_LISTED]}
    code = "in_doubt"
    text = _(
        "has stopped at step “%(step)s”, which was interrupted and may have had its effect; check "
        "that, and use `mqlite resume-run`. If the workflow has nothing to undo, give it "
        "`compensates=False`. Now: %(usual)s"
    )
    return Explanation(code=code, text=text % (facts | {"usual": usual.text}), facts=facts)


def _cancelling(step: Step | None, counts: Counts, *, is_shielded: bool) -> str:
    if step is None:
        return _("has been asked to cancel, and stops at its next step; now: %(usual)s")
    if is_shielded:
        return _("has been asked to cancel, but first finishes the shielded step “%(step)s”")
    if counts.open:
        return _("has been asked to cancel, and waits for %(pending)d of its calls%(hint)s")
    return _("has been asked to cancel, and waits for a worker%(hint)s")


def _waiting(step: Step, counts: Counts) -> tuple[str, str]:
    if step.state != "open" or (step.kind == "gather" and not counts.open):
        return "waking", _("can continue, and waits for a worker%(hint)s")
    if step.kind == "sleep":
        return "sleeping", _("sleeps at step “%(step)s” until %(due)s")
    if step.kind in ("wait", "receive"):
        return "waiting_for_event", (
            _("waits for the event “%(events)s” until %(due)s")
            if step.due
            else _("waits for the event “%(events)s”, without a deadline")
        )
    return "waiting_for_children", (
        _("waits for %(pending)d of %(total)d calls of its batch (%(failed)d failed)")
        if step.name == BATCH
        else _("waits for %(pending)d of %(total)d calls of step “%(step)s” (%(failed)d failed)")
    )
