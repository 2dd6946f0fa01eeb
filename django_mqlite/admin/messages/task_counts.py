"""The table of a confirmation: the messages of an action, counted by task."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from django.http import HttpRequest
from django.utils.translation import gettext, ngettext

from ...models import Message
from ...operations.causes import Cause, count_messages
from ..base import BaseAdmin
from ..formatting import grouped
from ..words import TITLES, ngettext_lazy
from .causes import failure_names, has_private_names, is_deliberate, task_name

SHOWN_TASKS = 20

SHOWN_DETAILS = 5
"""The most causes, and the most queues, in the row of a task."""

MAX_CAUSES = 100
"""The most causes of a task, including the folded ones."""


@dataclass(frozen=True, slots=True)
class TaskCount:
    """The messages of one task by queue, and its dead letters by cause."""

    queues: Counter[str] = field(default_factory=Counter)
    causes: Counter[Cause] = field(default_factory=Counter)

    def named_causes(self) -> list[Cause]:
        """Return the deliberate causes first, and then the most frequent."""
        return sorted(self.causes, key=lambda c: (not is_deliberate(c), -self.causes[c]))[
            :MAX_CAUSES
        ]

    def rank(self) -> tuple[bool, int]:
        return not any(map(is_deliberate, self.causes)), -self.queues.total()


def task_table(model_admin: BaseAdmin, request: HttpRequest, ids: Sequence[int]) -> dict[str, Any]:
    """Return a row for each of the first tasks by rank, and the sum of the others."""
    tasks, examples = defaultdict[str, TaskCount](TaskCount), dict[Cause, int]()
    for cause, queue, count, example in count_messages(Message.objects.database, ids):
        task = tasks[task_name(cause)]
        task.queues[queue] += count
        if cause.reason or cause.error_class:
            task.causes[cause] += count
            examples[cause] = example
    ranked = sorted(tasks.items(), key=lambda item: (item[1].rank(), item[0]))
    shown, others = ranked[:SHOWN_TASKS], ranked[SHOWN_TASKS:]
    causes = [cause for _, task in shown for cause in task.named_causes()]
    described: list[Any] = model_admin.rows_of(
        request, [examples[cause] for cause in causes if has_private_names(cause)]
    )
    by_id = {letter.pk: letter for letter in described}
    labels = {c: " · ".join(failure_names(c, by_id.get(examples[c]))) for c in causes}
    text = ngettext("of %(count)s other task", "of %(count)s other tasks", len(others))
    return {
        "counted": TITLES[Message],
        "rows": [_row(name, task, labels) for name, task in shown],
        "others": text % {"count": grouped(len(others))} if others else "",
        "count_of_others": grouped(sum(task.queues.total() for _, task in others)),
    }


def _row(name: str, task: TaskCount, labels: Mapping[Cause, str]) -> dict[str, Any]:
    causes = [f"{grouped(task.causes[cause])} × {labels[cause]}" for cause in task.named_causes()]
    if len(task.causes) > MAX_CAUSES:
        causes.append(
            gettext("Only the first %(count)s causes are listed.") % {"count": MAX_CAUSES}
        )
    queues = [f"{queue}: {grouped(n)}" for queue, n in task.queues.most_common(SHOWN_DETAILS)]
    if others := len(task.queues) - len(queues):
        queues.append(
            ngettext_lazy("%(count)d more queue", "%(count)d more queues") % {"count": others}
        )
    summary = ngettext_lazy("%(count)d more cause", "%(count)d more causes")
    return {
        "name": name,
        "count": grouped(task.queues.total()),
        "causes": causes[:SHOWN_DETAILS],
        "folded": causes[SHOWN_DETAILS:],
        "summary": summary % {"count": max(0, len(task.causes) - SHOWN_DETAILS)},
        "queues": queues,
    }
