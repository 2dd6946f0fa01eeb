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
from ..words import TITLES
from .causes import failure_names, task_name

SHOWN_TASKS = 20

SHOWN_DETAILS = 5
"""The most causes, and the most queues, in the row of a task."""


@dataclass(frozen=True, slots=True)
class TaskCount:
    """The messages of one task by queue, and its dead letters by cause."""

    queues: Counter[str] = field(default_factory=Counter)
    causes: Counter[Cause] = field(default_factory=Counter)


def task_table(model_admin: BaseAdmin, request: HttpRequest, ids: Sequence[int]) -> dict[str, Any]:
    """Return a row for each of the most frequent tasks, and the sum of the others."""
    tasks, examples = defaultdict[str, TaskCount](TaskCount), dict[Cause, int]()
    for cause, queue, count, example in count_messages(Message.objects.database, ids):
        task = tasks[task_name(cause)]
        task.queues[queue] += count
        if cause.reason or cause.error_class:
            task.causes[cause] += count
            examples[cause] = example
    ranked = sorted(tasks.items(), key=lambda item: (-item[1].queues.total(), item[0]))
    shown, others = ranked[:SHOWN_TASKS], ranked[SHOWN_TASKS:]
    causes = [cause for _, task in shown for cause, _ in task.causes.most_common(SHOWN_DETAILS)]
    described: list[Any] = model_admin.rows_of(
        request, [examples[cause] for cause in causes if cause.description]
    )
    by_id = {letter.pk: letter for letter in described}
    labels = {c: " · ".join(failure_names(c, by_id.get(examples[c]))) for c in causes}
    text = ngettext("and %(count)s more task", "and %(count)s more tasks", len(others))
    return {
        "counted": TITLES[Message],
        "rows": [_row(name, task, labels) for name, task in shown],
        "others": text % {"count": grouped(len(others))} if others else "",
        "count_of_others": grouped(sum(task.queues.total() for _, task in others)),
    }


def _row(name: str, task: TaskCount, labels: Mapping[Cause, str]) -> dict[str, Any]:
    causes, queues = task.causes.most_common(SHOWN_DETAILS), task.queues.most_common(SHOWN_DETAILS)
    return {
        "name": name,
        "count": grouped(task.queues.total()),
        "causes": [f"{grouped(n)} × {labels[cause]}" for cause, n in causes] + _rest(task.causes),
        "queues": [f"{queue}: {grouped(n)}" for queue, n in queues] + _rest(task.queues),
    }


def _rest(counts: Counter[Any]) -> list[str]:
    rest = sum(count for _, count in counts.most_common()[SHOWN_DETAILS:])
    return [gettext("and %(count)s more") % {"count": grouped(rest)}] if rest else []
