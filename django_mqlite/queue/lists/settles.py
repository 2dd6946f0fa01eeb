"""Turn the outcome of a list into those of its members, and collect the results of their writes."""

from collections.abc import Iterator, Sequence
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from ...exceptions import Retry
from ...types import Abandonment, Completion, Outcome, Rejection
from ...utils.error_text import ErrorDetails, is_requested
from ..delivery.settle import MemberResult, Settlement, WriteResult


class Part(NamedTuple):
    """The outcome of one member."""

    outcome: Outcome
    error: BaseException | str | None = None
    details: ErrorDetails | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out the exception when a child reports: the project's class may not unpickle."""
        error = self.details and (Retry() if is_requested(self.error) else self.details.short)
        return Part, (self.outcome, error, self.details)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCompletion(Completion):
    """The outcome of a list whose function has returned, with a part for each member."""

    parts: Sequence[Part]


def split(whole: Settlement) -> list[Settlement]:
    """Return the settlement of each member, given that of a list's stand-in."""
    delivery, outcome = whole.message.delivery, whole.outcome
    members = list(map(copy, delivery.members)) if whole.is_early else delivery.members
    if is_shared := not isinstance(outcome, ListCompletion):
        if isinstance(outcome, Rejection):  # it may be about one item, which must fail alone
            outcome = Abandonment(delay_ms=0)
        if details := whole.details:  # or a call's page would show another item's error as its own
            details = details._replace(message=f"{details.message} (in a list of {len(members):,})")
        parts: Sequence[Part] = [Part(outcome, whole.error, details)] * len(members)
    else:
        parts = outcome.parts
    settlements = []
    for member, part in zip(members, parts, strict=True):
        member.delivery.follow(delivery)
        if delivery.claim.is_loss_logged:  # once for the whole list
            member.delivery.claim.lose(is_logged=True)
        settlements.append(
            Settlement(
                member,
                *part,
                ended_ms=whole.ended_ms,
                is_early=whole.is_early,
                stand_in=whole.message,
                is_shared=is_shared,
            )
        )
    return settlements


def report_together(whole: Settlement, settlements: Sequence[Settlement]) -> None:
    """Make the last of the members' settlements that is written report for the whole list."""
    results: dict[int, WriteResult] = {}

    def record(index: int, result: WriteResult) -> None:
        results[index] = result
        if len(results) == len(messages) and whole.on_written is not None:
            members = [
                MemberResult(message.state, message.finished_at, results[index].dead_letter)
                for index, message in enumerate(messages)
            ]
            whole.on_written(WriteResult(is_committed=False, members=members))

    messages = [settlement.message for settlement in settlements]
    for index, settlement in enumerate(settlements):
        settlement.on_written = partial(record, index)


def dead_letters_of(
    settlement: Settlement, result: WriteResult
) -> Iterator[tuple[Settlement, str | None, str]]:
    """Yield the arguments of send_dead_lettered() for the message, or for members of its list."""
    if result.dead_letter is not None:
        yield settlement, *result.dead_letter
    elif any(member.dead_letter for member in result.members):
        for own, member in zip(split(settlement), result.members, strict=True):
            if member.dead_letter is not None:
                yield own, *member.dead_letter
