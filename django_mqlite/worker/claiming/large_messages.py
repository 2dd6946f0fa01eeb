"""Limit the total size of the large messages that a worker runs at once, to bound its memory."""

from collections.abc import Sequence

from ...conf import get_settings
from ...message.mail import MAIL
from ...models import Message
from ...store.base.rules import LARGE_BYTES
from ..running.pool import Pool

MAX_RUNNING_BYTES = 32 * 1024 * 1024
"""A worker claims no large message while the counted ones have this size in total."""


class LargeMessages:
    """The sizes of the running messages that count towards MAX_RUNNING_BYTES.

    Large mails count, and other large messages only above MAX_BODY_BYTES. A project that raises
    that setting expects every slot to be able to run a message of that size.
    """

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.sizes: dict[str | None, int] = {}
        """The size of each counted message, by lock token."""

    def add(self, messages: Sequence[Message]) -> bool:
        """Count the messages of a claim; return whether one of them is large."""
        has_large = False
        for message in messages:
            if (size := len(message.body)) > LARGE_BYTES:
                has_large = True
                if message.content_type == MAIL or size > get_settings().max_body_bytes:
                    self.sizes[message.claimed_token] = size
        return has_large

    def forget_ended(self) -> bool:
        """Stop counting the messages that have left the pool; return whether there was one."""
        running, count = {m.claimed_token for m in self._pool.running}, len(self.sizes)
        self.sizes = {token: size for token, size in self.sizes.items() if token in running}
        return len(self.sizes) < count

    @property
    def have_reached_limit(self) -> bool:
        """True if a claim has to pass over large messages."""
        return sum(self.sizes.values()) >= MAX_RUNNING_BYTES
