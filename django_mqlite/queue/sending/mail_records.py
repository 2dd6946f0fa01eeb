"""Record the mails of an attempt, and recognize those that an earlier attempt has stored.

store/mail_records.py explains the records. Whenever the call is in doubt, the mail is stored.
"""

import json
from collections import Counter
from collections.abc import Callable, Sequence
from hashlib import sha256
from itertools import batched
from secrets import token_hex
from typing import TYPE_CHECKING, NamedTuple

from ...logs import current_message
from ...message import CELERY, CELERY_RETRY
from ...message.task_properties import first_message_of
from ...store import for_connection
from ...store.mail_records import ListName, MailRecords
from ...timing import epoch_ms
from ...transactions import write_transaction
from ..delivery.state import Phase
from ..support.decorator import operation
from .enqueue_rows import CHUNK_ROWS

if TYPE_CHECKING:
    from ...models import Message


class Sender(NamedTuple):
    """The attempt that sends a mail, and the part of its call that is running."""

    message: Message
    attempt: int
    """A number that is higher for each later attempt."""
    part: tuple[object, ...]
    """The step and the loop. Only mails of the same part can repeat each other."""
    position: int
    """The number of finished items of the loop, or 0."""
    resumed_at: int
    """The position at which this attempt has resumed the loop. It repeats no earlier item."""

    @property
    def task_id(self) -> str:
        """The id by which the retries of a Celery task are found; empty for other calls."""
        return self.message.correlation_id or "" if self.message.content_type == CELERY else ""

    @property
    def list_name(self) -> ListName | None:
        if not self.message.delivery.members:
            return None
        return ListName(epoch_ms(self.message.claimed_at), self.message.pk, self.attempt)


def current_sender(using: str) -> Sender | None:
    """Return the attempt whose code is running here, if its message is in this database.

    Code that follows an attempt, such as a hook that reports its failure, is not repeated work.
    """
    current = current_message.get()
    message = current.reference() if current and current.reference else None
    if current is None or message is None or message._state.db != using:
        return None
    delivery = message.delivery
    if delivery.phase is not Phase.RUNNING or delivery.has_ended:
        return None
    loops = delivery.progress.loops
    loop, position, resumed_at = (loops.current if loops else None) or (None, 0, 0)
    # Under a test's clock, several attempts are claimed in the same millisecond.
    attempt = epoch_ms(message.claimed_at) << 32 | current.number % 2**32
    return Sender(message, attempt, (delivery.code.step, loop), position, resumed_at)


@operation(retries=True)
def store_once(
    using: str, sender: Sender, contents: Sequence[str], store: Callable[[list[int], int], object]
) -> int:
    """Record mails by the digests of their contents; return how many of them are repeats.

    `store` is called in the same transaction, with the indexes of the others and the time.
    """
    message, name = sender.message, sender.list_name
    digests, new = [_digest(sender, content, name) for content in contents], []
    with write_transaction(using) as (connection, now):
        records, repeats = for_connection(connection).mail_records, Counter[str]()
        call = message.pk if name else _call_of(records, message)
        for chunk in batched(digests, CHUNK_ROWS, strict=False):
            repeats.update(_replace_records(records, sender, call, chunk, now=now))
        for index, digest in enumerate(digests):
            repeats[digest] -= 1
            if repeats[digest] < 0:
                new.append(index)
        if name:
            records.share([member.pk for member in message.delivery.members], name, now=now)
        for earlier in _earlier_lists(records, sender):
            new = [i for i in new if not _take_from(records, sender, earlier, contents[i])]
        store(new, now)
    return len(digests) - len(new)


def _earlier_lists(records: MailRecords, sender: Sender) -> set[ListName]:
    """Return the lists that have sent mail with calls of this attempt, and have not finished."""
    members = sender.message.delivery.members or [sender.message]
    retried = [message.pk for message in members if message.errors is not None]
    return records.shared_lists(retried) - {sender.list_name} if retried else set()


def _take_from(records: MailRecords, sender: Sender, earlier: ListName, content: str) -> bool:
    """Delete a record of the mail from an earlier list; return False if it has none left."""
    digest = _digest(sender, content, earlier)
    return bool(records.take(earlier.call, [digest], attempt=earlier.attempt + 1, resumed_at=0))


def _digest(sender: Sender, content: str, of_list: ListName | None) -> str:
    """Include the call's own ids, because an imported retry names a message of another database."""
    names = [of_list or sender.message.message_id, sender.task_id, sender.part, content]
    return sha256(json.dumps(names).encode()).hexdigest()[:32]


def _call_of(records: MailRecords, message: Message) -> int:
    """Return the id of the call's first message. A copy of a dead letter always has `errors`."""
    may_be_copy = message.errors is not None or message.reply_to == CELERY_RETRY
    return records.call_of(first_message_of(message)) if may_be_copy else message.pk


def _replace_records(
    records: MailRecords, sender: Sender, call: int, digests: Sequence[str], *, now: int
) -> Counter[str]:
    """Add this attempt's records, and take as many of earlier attempts; count those by digest."""
    records.add(
        call,
        [(digest, token_hex(6)) for digest in digests],
        attempt=sender.attempt,
        position=sender.position,
        task_id=sender.task_id,
        now=now,
    )
    needed, taken, wanted = Counter(digests), Counter[str](), set(digests)
    while wanted:
        repeated = records.take(call, wanted, attempt=sender.attempt, resumed_at=sender.resumed_at)
        taken.update(repeated)
        wanted = {digest for digest in repeated if taken[digest] < needed[digest]}
    return taken
