"""The names of a task and of the cause of its failure, and the filter that selects both."""

import json
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.crypto import salted_hmac
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...handlers.vocabulary import worded
from ...message import CELERY, TASK
from ...message.mail import MAIL
from ...models import Message
from ...monitoring.inspection.privacy import if_fixed, is_fixed
from ...operations.causes import DISCARDED, REPEATING_ERRORS, Cause, Group, count_dead_letters
from ...operations.dead_letters import MAX_COUNTED
from ...queue.support.conditions import NO_INDEX
from ...utils.formatting import TASK_TYPES
from ...utils.task_terms import name_for_task
from ..formatting import displayable
from ..words import REASONS, has_task_words
from .content import content_of
from .filters import TextFilter

CAUSE = "cause"

BY_ERROR = ("MaxDeliveryCountExceeded", *REASONS)
"""The reasons that say less than the error. Any other comes first, such as "Discarded"."""


def is_deliberate(cause: Cause) -> bool:
    """Return whether code or a person has refused the work, as with Reject or a discard."""
    return cause.reason not in (None, "TTLExpired", *BY_ERROR)


def task_name(cause: Cause) -> str:
    """Return the whole name, because tasks of different modules can have the same short one."""
    if cause.kind is None:
        text = worded(gettext("Queue %(name)s"), gettext("Messages of queue %(name)s"))
        return text % {"name": cause.name}
    return gettext("Mail") if cause.kind == MAIL else displayable(cause.name or "?")


def has_private_names(cause: Cause) -> bool:
    """Return whether the reason or the description can quote the arguments."""
    is_own = cause.reason and not is_fixed(cause.reason, cause.kind, cause.name)
    return bool(is_own or cause.description)


def failure_names(cause: Cause, example: Message | None) -> list[str]:
    """Return the reason and the error class in full, the more specific one first.

    The `example` is one of the dead letters. It decides on names that can quote the arguments.
    """
    reason = cause.reason and (
        content_of(example).reason if example else if_fixed(cause.reason, cause.kind, cause.name)
    )
    repeats_reason = cause.error_class == "Reject" and reason == cause.reason
    names = [reason, None if repeats_reason else cause.error_class]
    if cause.reason in BY_ERROR:
        names.reverse()
    if cause.kind or has_task_words():
        if cause.reason in REASONS and cause.reason != cause.error_class:
            names[-1] = REASONS[cause.reason]
        names = [name and name_for_task(name) for name in names]
    if cause.description and example:
        names.append(content_of(example).error(cause.description) or gettext("hidden"))
    shown = [displayable(name) for name in dict.fromkeys(names) if name]
    return shown or [cause.error_class or gettext("no recorded error")]


def with_keys(groups: Iterable[Group]) -> Iterator[tuple[str, Group]]:
    """Yield each group with its value in the filter. A reason may be too long or too private."""
    empty = salted_hmac("django_mqlite.admin.cause", "", algorithm="sha256")
    for group in groups:
        digest = empty.copy()  # deriving the key again for each of 100,000 groups takes seconds
        digest.update(json.dumps(group.cause).encode())
        yield digest.hexdigest()[:20], group


class CountedCauses(NamedTuple):
    """The number of dead letters by cause. If `is_partial`, older ones were not counted."""

    groups: list[Group]
    is_partial: bool


def counted_causes(request: HttpRequest) -> CountedCauses:
    """Count the dead letters that the filters by queue, task and cause select, once per request."""
    if not hasattr(request, "mqlite_causes"):
        groups = count_dead_letters(Message.objects.database, request.GET.get("queue"))
        is_partial = sum(group.size for group in groups) >= MAX_COUNTED
        if task := request.GET.get("task"):
            groups = [g for g in groups if g.cause.kind in (TASK, CELERY) and g.cause.name == task]
        if chosen := request.GET.get(CAUSE):
            groups = list(islice((group for key, group in with_keys(groups) if key == chosen), 1))
        vars(request)["mqlite_causes"] = CountedCauses(groups, is_partial)
    counted: CountedCauses = vars(request)["mqlite_causes"]
    return counted


def chosen_cause(request: HttpRequest) -> Cause | None:
    """Return the cause in the filter, or None if no dead letter has it any more."""
    return next((group.cause for group in counted_causes(request).groups), None)


def with_cause(cause: Cause) -> Q:
    """Return the condition for exactly the dead letters that are counted under this cause."""
    failure = Q(error_class=cause.error_class)
    if cause.error_class is None and cause.reason == DISCARDED:
        failure |= Q(error_class__in=REPEATING_ERRORS)
    failure &= Q(dead_letter_reason=cause.reason)
    if cause.kind is None:
        return failure & Q(queue=cause.name) & ~Q(content_type__in=TASK_TYPES)
    if (cause.kind, cause.reason) == (CELERY, "Rejected"):
        failure &= Q(dead_letter_description=cause.description)
    # The index of the subjects would lead through all results of the task.
    return failure & Q(content_type=cause.kind) & (Q(subject=cause.name) | NO_INDEX)


class CauseFilter(TextFilter):
    """Filter by one of the rows above the dead letters."""

    title = _("cause")
    parameter_name = CAUSE
    input_type = "hidden"
    is_prominent = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        if not self.value():
            return queryset
        cause = chosen_cause(request)
        return queryset.filter(with_cause(cause)) if cause else queryset.none()
