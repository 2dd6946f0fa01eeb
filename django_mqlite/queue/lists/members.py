"""Replace the claimed members of a list with its stand-in, and a stand-in with its members."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from ...types import LIST_MARK, start_of
from ..delivery.state import Delivery, MemberDelivery
from ..support.base import plain_instances

if TYPE_CHECKING:
    from ...models import Message


def with_stand_ins[M: Message](messages: Sequence[M]) -> list[M]:
    """Return the claimed messages with one stand-in for the members of each list."""
    lists: dict[object, list[M]] = {}
    for message in messages:
        claim = message.delivery.claim
        is_member = LIST_MARK in (claim.token or "") and claim.read_error is None
        lists.setdefault(start_of(claim.token) if is_member else id(message), []).append(message)
    return [_alone(own[0]) if len(own) == 1 else _stand_in(own) for own in lists.values()]


def _alone[M: Message](message: M) -> M:
    if isinstance(message.delivery, MemberDelivery):  # the others of its list could not be claimed
        message.delivery = Delivery.of(message.delivery.claim)
    return message


def _stand_in[M: Message](members: Sequence[M]) -> M:
    first = members[0]
    (message,) = plain_instances(type(first), str(first._state.db), [vars(first).copy()])
    message.delivery = Delivery(start_of(first.claimed_token), first.claimed_at)
    message.delivery.stand_in_for(members)
    if first.delivery.claim.in_flight_limited:
        message.delivery.claim.mark_limited()
    return message


def leased(messages: Iterable[Message]) -> list[Message]:
    """Return the messages that have the leases: for a stand-in, the members of its list."""
    return [member for message in messages for member in message.delivery.members or (message,)]


def stand_in_of(member: Message, running: Iterable[Message]) -> Message | None:
    """Return the stand-in of the running list that has this member, if there is one."""
    token = start_of(member.claimed_token)
    return next((m for m in running if m.delivery.members and m.claimed_token == token), None)


def are_all_lost(members: Sequence[Message]) -> bool:
    """Return True if no member needs its list to go on. They are usually lost from the front."""
    return all(member.delivery.claim.is_lost for member in reversed(members))
