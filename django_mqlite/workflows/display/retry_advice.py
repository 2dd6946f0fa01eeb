"""Advise how to finish failed work for which a bulk retry is not enough."""

from collections.abc import Sequence
from functools import cache
from shlex import quote

from django.db import connections
from django.utils.translation import gettext as _

from ...message.task_properties import WORKFLOW_ROLE
from ...models import Message
from ...types import UNFINISHED, State
from ..recovery.doubts import doubts_of
from ..recovery.redrives import Family, has_ended, interrupted_runs, reopened_steps
from ..recovery.resuming import fatal_step
from ..runs import is_run
from ..store import steps_of

MAX_EXAMINED = 100
"""Maximum dead letters that are examined, because each takes a query or more."""

MAX_ADVISED = 5


def retry_advice(using: str, ids: Sequence[int]) -> list[str]:
    """Return the advice for the first runs and batches of these dead letters."""
    letters = Message.objects.using(using).filter(pk__in=ids[:MAX_EXAMINED]).order_by("pk")
    letters = letters.only("state", "content_type", "properties")
    advice = map(Adviser(using, ids).for_letter, letters)
    return list(dict.fromkeys(filter(None, advice)))[:MAX_ADVISED]


class Adviser:
    """The advice for dead letters that are retried together. It is "" if the retry is enough."""

    def __init__(self, using: str, ids: Sequence[int]) -> None:
        self._using, self._ids = using, set(ids)
        self._family = Family(using, ids)
        self._for_run = cache(self._for_step)

    def for_letter(self, letter: Message) -> str:
        has_role = isinstance(letter.properties, dict) and WORKFLOW_ROLE in letter.properties
        if not has_role or letter.state != State.DEAD_LETTERED:
            return ""
        if is_run(letter):
            return self._for_run(letter.pk, None)
        if self._family.step_of(letter.pk) is None:
            return _("Some calls belong to a run or a batch that is gone. Enqueue that again.")
        return self._for_child(letter.pk)

    def _for_child(self, child: int) -> str:
        step = self._family.step_of(child)
        return self._for_run(*step) if step and not self._family.is_independent(child) else ""

    def _for_step(self, id: int, name: str | None) -> str:
        """Return the advice for the failed children of the step, or with None for the run."""
        using = self._using
        if (run := Message.objects.using(using).defer("body").filter(pk=id).first()) is None:
            return ""
        if run.state in UNFINISHED:
            step = steps_of(connections[using]).find(id, name or "")
            return _moved_on(run, name) if step and step.state != "open" else ""
        is_reopened = name is None or name in reopened_steps(using, id)
        if run.state == State.COMPLETED or has_ended(using, id) or not is_reopened:
            return _moved_on(run, name)
        if doubts_of(run):  # it has its own advice
            return ""
        outer = "" if interrupted_runs(using, [id]) else self._for_child(id)
        text = _("#%(id)d has failed too. `manage.py mqlite retry --id %(id)d` retries its calls.")
        return outer or ("" if id in self._ids else text % {"id": id})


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
