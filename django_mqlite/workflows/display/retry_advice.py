"""Advise how to finish failed work for which a bulk retry is not enough, and warn of a discard."""

from collections.abc import Iterator, Sequence
from itertools import islice
from shlex import quote

from django.db import connections
from django.db.models import Exists, OuterRef, Q
from django.utils.translation import gettext as _

from ...message import TASK
from ...message.task_properties import REPLY_TO, WORKFLOW_ROLE, has_workflow_role
from ...models import Message
from ...monitoring.inspection.privacy import quoted
from ...queue.support.batches import BATCH as QUERY_SIZE
from ...queue.support.conditions import among
from ...types import UNFINISHED, State
from ..models import HasField, Step
from ..recovery.claimed_children import RUN_ID
from ..recovery.doubts import doubts_of
from ..recovery.failed_steps import fatal_step, was_rejected
from ..recovery.redrives import (
    OUTCOMES,
    Family,
    deleted_child,
    has_cancel_request,
    has_ended,
    interrupted_runs,
    reopened_steps,
)
from ..runs import is_run
from ..store import BATCH, STATE, steps_of
from .timeline import can_resume

MAX_EXAMINED = 100
"""Maximum steps and runs that are examined, because each takes several queries."""

MAX_ADVISED = 20

type Owner = tuple[int, str | None]
"""A run and the name of a step with failed children, or None for the run itself."""


def retry_advice(using: str, ids: Sequence[int]) -> list[str]:
    """Return the advice for the first runs and batches of these dead letters."""
    adviser = Adviser(using, ids)
    owners = list(islice(adviser.owners(), MAX_EXAMINED + 1))
    advice = list(dict.fromkeys(filter(None, (adviser.advice(*owner) for owner in owners))))
    for_all = _("`manage.py mqlite reopen`, or “Reopen” in the admin, reopens many runs at once.")
    hints = [for_all] if sum(" reopen --step=" in text for text in advice) > 1 else []
    if len(advice) > MAX_ADVISED or (advice and len(owners) > MAX_EXAMINED):
        more = _("There are more. Delete the calls that you have dealt with, and retry the others.")
        return [*advice[:MAX_ADVISED], more, *hints]
    return [*advice, *hints]


class Adviser:
    """The advice for dead letters that are retried together. It is "" if the retry is enough."""

    def __init__(self, using: str, ids: Sequence[int]) -> None:
        self._using, self._ids = using, ids
        self._family = Family(using, ids)

    def owners(self) -> Iterator[Owner]:
        """Yield each owner once, without work that was stopped on purpose."""
        seen = set[Owner]()
        for start in range(0, len(self._ids), QUERY_SIZE):
            letters = self._failures(self._ids[start : start + QUERY_SIZE])
            children = Step.objects.using(self._using).filter(child__in=[m.pk for m in letters])
            steps = {row[0]: row[1:] for row in children.values_list("child", "run", "name")}
            for letter in letters:
                address = RUN_ID.fullmatch(letter.reply_to or "")
                deleted = (int(address[1]) if address else 0, None)
                owner = (letter.pk, None) if is_run(letter) else steps.get(letter.pk, deleted)
                if owner not in seen:
                    seen.add(owner)
                    yield owner

    def _failures(self, ids: Sequence[int]) -> list[Message]:
        letters = Message.unscoped.using(self._using).filter(
            Q(reply_to__startswith=REPLY_TO) | Q(dead_letter_reason__in=OUTCOMES), pk__in=ids
        )
        letters = letters.only("content_type", "properties", "dead_letter_reason", "reply_to")
        return [
            letter
            for letter in letters.order_by("pk")
            if letter.dead_letter_reason not in (None, "Cancelled", "Discarded")
            and has_workflow_role(letter)
        ]

    def advice(self, id: int, name: str | None) -> str:
        """Return the advice for an owner, followed by that for the runs above it."""
        using = self._using
        if (run := Message.unscoped.using(using).defer("body").filter(pk=id).first()) is None:
            text = _(
                "The run or batch #%(id)d was deleted, so a retry skips its calls. If it has "
                "undone nothing, `manage.py mqlite retry --parent %(id)d --force` runs only the "
                "failed ones again."
            )
            return text % {"id": id}
        if run.dead_letter_reason == "Cancelled" or self._family.has_independent_members(run):
            return ""
        if run.state in UNFINISHED:
            step = steps_of(connections[using]).find(id, name or "")
            return _moved_on(run, name) if step and step.state != "open" else ""
        is_over = run.state == State.COMPLETED or (
            run.dead_letter_reason in OUTCOMES and has_ended(using, id)
        )
        if is_over or (name and name not in reopened_steps(using, id)):
            may_reopen = fatal_step(run) and not was_rejected(run)
            return f"{_moved_on(run, name)} {self._above(id) if may_reopen else ''}".rstrip()
        if text := _without_child(run):
            return text
        if {doubt.child for doubt in doubts_of(run)}.difference(self._ids):  # it has its own advice
            return ""
        above = "" if interrupted_runs(using, [id]) else self._above(id)
        text = _("#%(id)d has stopped: `manage.py mqlite retry --id %(id)d` resumes it.")
        return above or ("" if id in self._ids else text % {"id": id})

    def _above(self, run: int) -> str:
        step = self._family.step_of(run)
        return self.advice(*step) if step else ""


def _moved_on(run: Message, name: str | None) -> str:
    words = {"id": run.pk}
    if run.properties[WORKFLOW_ROLE] == "batch":
        text = _("Batch #%(id)d has moved on, so a retry skips its calls.") % words
        if (advice := _for_members(run)) and run.state == State.COMPLETED:
            advice += " " + _("So does “Retry failed calls” on the batch's page in the admin.")
        return f"{text} {advice}".rstrip()
    text = _("Run #%(id)d has moved on, so a retry skips its work.") % words
    return f"{text} {_for_run(run, name)}"


def _for_members(batch: Message) -> str:
    """Return how to finish a batch. A new one would repeat the members that have succeeded."""
    members = Step.objects.using(batch._state.db).filter(run=batch.pk, name=BATCH, state="failed")
    letters = Message.unscoped.filter(pk=OuterRef("child"), finished_at__isnull=False)
    if not members.filter(Exists(letters.exclude(state=State.COMPLETED))).exists():
        return ""
    text = _(
        "`manage.py mqlite retry --parent %(id)d --force` runs only the failed calls again, "
        "without the callback."
    )
    if batch.dead_letter_reason == "Cancelled":
        text = _(
            "`manage.py mqlite retry --parent %(id)d --reason Discarded --force` runs only the "
            "cancelled calls, without the callback."
        )
    return text % {"id": batch.pk}


def _for_run(run: Message, name: str | None = None) -> str:
    """Return how to finish the work of a run, or of one of its steps, without a retry."""
    if was_rejected(run):
        return _("Its step was rejected on purpose, with `Reject`.")
    if (step := fatal_step(run)) is None or name not in (None, step.name):
        return _("Enqueue a new run, which repeats every step.")
    text = _(
        "Enqueue a new run, which repeats every step, or, if nothing was undone, use "
        "`manage.py mqlite resume-run %(id)d reopen --step=%(step)s`."
    )
    is_shown = step.name.isprintable() and quoted(step.name, TASK, run.subject) == step.name
    words = {"id": run.pk, "step": quote(step.name) if is_shown else "NAME"}
    return _without_child(run, [step.name]) or text % words


def _without_child(run: Message, names: Sequence[str] | None = None) -> str:
    text = _(
        "The failed call #%(child)d of run #%(id)d was deleted. Enqueue a new run, which repeats "
        "every step."
    )
    child = deleted_child(str(run._state.db), run.pk, names)
    return text % {"id": run.pk, "child": child} if child else ""


def retry_refusal(letter: Message) -> str:
    """Return why a retry of a run or a batch would fail at once, and what to do; or ""."""
    if letter.state != State.DEAD_LETTERED or not is_run(letter) or can_resume(letter):
        return ""
    text = _("#%(id)d cannot be resumed: a retry would end in the same way.") % {"id": letter.pk}
    if letter.properties[WORKFLOW_ROLE] == "run":
        return f"{text} {_for_run(letter)}"
    is_cancelled = letter.dead_letter_reason == "Cancelled"
    return f"{text} {_for_members(letter)}".rstrip() if is_cancelled else text


def next_action(run: Message) -> str:
    """Return the advice on the page of a run or a batch that has stopped, or ""."""
    using = str(run._state.db)
    if refusal := retry_refusal(run):
        return refusal
    if run.state == State.DEAD_LETTERED and has_cancel_request(using, run.pk):
        return _(
            "The run was asked to cancel, which takes effect when it is resumed. A retry first "
            "repeats the failed step, and `manage.py mqlite cancel-run` does not."
        )
    return _for_members(run) if run.state == State.COMPLETED else ""


def discard_warnings(using: str, ids: Sequence[int]) -> list[str]:
    """Return a warning if one of the messages is an unfinished run that may have to compensate."""
    for start in range(0, len(ids), QUERY_SIZE):
        states = Step.objects.using(using).filter(
            run__in=ids[start : start + QUERY_SIZE], name=STATE, position=0
        )
        runs = states.exclude(HasField("compensates", "false")).values_list("run", flat=True)
        if among(Message.unscoped.using(using).filter(finished_at=None), list(runs)).exists():
            warning = _(
                "A run that is stopped in this way skips its compensation, such as a refund. To "
                "let it undo its steps, use “Cancel run” or `manage.py mqlite cancel-run` instead."
            )
            return [warning]
    return []
