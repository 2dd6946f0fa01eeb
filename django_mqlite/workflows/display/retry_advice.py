"""Advise how to finish failed work for which a bulk retry is not enough."""

from collections.abc import Iterator, Sequence
from itertools import islice
from shlex import quote

from django.db import connections
from django.db.models import Q
from django.utils.translation import gettext as _

from ...extensions import workflow_extensions
from ...message.task_properties import REPLY_TO, WORKFLOW_ROLE
from ...models import Message
from ...queue.support.batches import BATCH as QUERY_SIZE
from ...types import UNFINISHED, State
from ..models import Step
from ..recovery.doubts import doubts_of
from ..recovery.redrives import OUTCOMES, Family, has_ended, interrupted_runs, reopened_steps
from ..recovery.resuming import fatal_step
from ..runs import is_run
from ..store import steps_of

MAX_EXAMINED = 100
"""Maximum steps and runs that are examined, because each takes several queries."""

MAX_ADVISED = 20

Owner = tuple[int, str | None]
"""A run and the name of a step with failed children, or None for the run itself."""


def retry_advice(using: str, ids: Sequence[int]) -> list[str]:
    """Return the advice for the first runs and batches of these dead letters."""
    adviser = Adviser(using, ids)
    owners = list(islice(adviser.owners(), MAX_EXAMINED + 1))
    advice = list(dict.fromkeys(filter(None, (adviser.advice(*owner) for owner in owners))))
    if len(advice) > MAX_ADVISED or (advice and len(owners) > MAX_EXAMINED):
        more = _("There are more. Delete the calls that you have dealt with, and retry the others.")
        return [*advice[:MAX_ADVISED], more]
    return advice


class Adviser:
    """The advice for dead letters that are retried together. It is "" if the retry is enough."""

    def __init__(self, using: str, ids: Sequence[int]) -> None:
        self._using, self._ids = using, ids
        self._family = Family(using, ids)

    def owners(self) -> Iterator[Owner]:
        """Yield each owner once, without work that was stopped on purpose. Run 0 is deleted."""
        seen = set[Owner]()
        for start in range(0, len(self._ids), QUERY_SIZE):
            letters = self._failures(self._ids[start : start + QUERY_SIZE])
            children = Step.objects.using(self._using).filter(child__in=[m.pk for m in letters])
            steps = {row[0]: row[1:] for row in children.values_list("child", "run", "name")}
            for letter in letters:
                owner = (letter.pk, None) if is_run(letter) else steps.get(letter.pk, (0, None))
                if owner not in seen:
                    seen.add(owner)
                    yield owner

    def _failures(self, ids: Sequence[int]) -> list[Message]:
        letters = Message.objects.using(self._using).filter(
            Q(reply_to__startswith=REPLY_TO) | Q(dead_letter_reason__in=OUTCOMES), pk__in=ids
        )
        letters = letters.only("content_type", "properties", "dead_letter_reason").order_by("pk")
        return [
            letter
            for letter in letters
            if letter.dead_letter_reason not in (None, "Cancelled", "Discarded")
            and workflow_extensions(letter)
        ]

    def advice(self, id: int, name: str | None) -> str:
        """Return the advice for an owner, followed by that for the runs above it."""
        using = self._using
        if (run := Message.objects.using(using).defer("body").filter(pk=id).first()) is None:
            return _("The run or the batch of some calls was deleted. Enqueue a new one.")
        if run.dead_letter_reason == "Cancelled" or self._family.has_independent_members(run):
            return ""
        if run.state in UNFINISHED:
            step = steps_of(connections[using]).find(id, name or "")
            return _moved_on(run, name) if step and step.state != "open" else ""
        is_over = run.state == State.COMPLETED or (
            run.dead_letter_reason in OUTCOMES and has_ended(using, id)
        )
        if is_over or (name and name not in reopened_steps(using, id)):
            return f"{_moved_on(run, name)} {self._above(id) if fatal_step(run) else ''}".rstrip()
        if doubts_of(run):  # it has its own advice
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
        text = _("Batch #%(id)d has moved on, so a retry skips its calls. Enqueue the batch again.")
        return text % words
    if (step := fatal_step(run)) is None or name not in (None, step.name):
        text = _("Run #%(id)d has moved on, so a retry skips its work. Enqueue a new run.")
        return text % words
    text = _(
        "Run #%(id)d has moved on, so a retry skips its work. Enqueue a new run, or, if nothing "
        "was undone, use `manage.py mqlite resume-run %(id)d reopen --step=%(step)s`."
    )
    return text % (words | {"step": quote(step.name) if step.name.isprintable() else "NAME"})
