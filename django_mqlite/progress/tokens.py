"""The signed, expiring token with which a browser reads the progress of one call."""

from typing import NamedTuple, Self

from django.core.signing import Signer

from .. import timing

SALT = "django_mqlite.progress"


class ProgressToken(NamedTuple):
    """A call, and the facts about it that the holder may read. Times are in epoch milliseconds.

    A Django task's id is left out: it need not be unique, and may be derived from the arguments.
    """

    number: int
    enqueued_at: int
    """After a rollback or a restore, another message can get the same sequence number."""
    expires_at: int
    language: str | None
    show_result: bool
    show_error: bool
    celery_id: str = ""
    """The id of a Celery task, which has a new message for each retry."""

    @property
    def has_expired(self) -> bool:
        return timing.now_ms() >= self.expires_at

    def sign(self) -> str:
        """Return the token as a part of a URL. It is not encrypted."""
        return Signer(salt=SALT).sign_object(self)

    @classmethod
    def unsign(cls, signed: str) -> Self:
        """Return the token that sign() has encoded. Raises BadSignature."""
        return cls(*Signer(salt=SALT).unsign_object(signed))
