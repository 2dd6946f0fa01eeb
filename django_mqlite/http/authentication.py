"""Authentication of requests by root tokens and access keys."""

import hmac
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from django.core.exceptions import ImproperlyConfigured

from ..exceptions import MqliteError
from ..models import AccessKey
from ..types import RIGHTS, Right
from .access_keys import known_key
from .tokens import configured_tokens, tokens_in


class Key(Protocol):
    """The rights of the sender of a request."""

    @property
    def name(self) -> str: ...

    @property
    def rights(self) -> Any:
        """The patterns by right."""

    def allows(self, right: Right, name: str | None = None) -> bool:
        """Return whether the key has this right on the queue, topic or task, or on all."""
        ...


@dataclass(frozen=True, slots=True)
class RootKey:
    """Every right, of a root token or of a broker without authentication."""

    name: str = "root"

    @property
    def rights(self) -> dict[Right, list[str]]:
        return {right: ["*"] for right in RIGHTS}

    def allows(self, right: Right, name: str | None = None) -> bool:
        return True


ROOT = RootKey()


@dataclass(frozen=True, slots=True, kw_only=True)
class Keyring:
    """The root tokens, or no authentication if `is_open` is true."""

    using: str
    tokens: tuple[bytes, ...] = field(default=(), repr=False)
    is_open: bool = False

    @property
    def has_keys(self) -> bool:
        """True if there is a token or a valid access key."""
        keys = AccessKey.objects.using(self.using)
        return bool(self.tokens) or any(key.status == "valid" for key in keys.all())

    def known_key(self, authorization: bytes) -> Key | None:
        """Return the key in this header if that needs no query; a root token never does.

        Every token is compared, so that the time does not depend on which one it is.
        """
        if self.is_open:
            return ROOT
        secret = secret_of(authorization)
        matches = [hmac.compare_digest(secret, token) for token in self.tokens]
        if any(matches):
            return ROOT
        key: Key | None = known_key(self.using, secret.decode("latin-1"))
        return key

    def stored_key(self, authorization: bytes) -> Key | None:
        """Return the access key in this header from the database, None if it is not valid."""
        keys = AccessKey.objects.db_manager(self.using)
        try:
            return keys.authenticate(secret_of(authorization).decode("latin-1"))
        except (MqliteError, ImproperlyConfigured) as error:
            # Their messages are sent to clients, and this client is not authenticated yet.
            raise RuntimeError("The access key could not be checked.") from error


def secret_of(authorization: bytes) -> bytes:
    """Return the secret in an Authorization header, with or without `Bearer ` in any case."""
    scheme, _, secret = authorization.partition(b" ")
    return secret.lstrip(b" ") if scheme.lower() == b"bearer" else authorization


def configured_keyring(
    using: str, tokens_file: Path | None = None, *, is_open: bool = False
) -> Keyring:
    """Return the keyring of this database, of the file, and of MQLITE_TOKENS.

    MQLITE_TOKENS is an environment variable, or else MQLITE['TOKENS'] in the settings. Raises
    ImproperlyConfigured if it or the file has no token, or one that is not a secret.
    """
    tokens = configured_tokens()
    if is_open or tokens is None:
        return Keyring(using=using, is_open=True)
    if tokens_file is not None:
        tokens += tokens_in(tokens_file)
    return Keyring(using=using, tokens=tokens)
