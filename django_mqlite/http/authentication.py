"""Authentication of requests by root tokens and access keys; without those, by their origin."""

import hmac
from collections.abc import Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Protocol

from django.core.exceptions import ImproperlyConfigured
from django.http.request import split_domain_port, validate_host

from ..access_keys.keys import known_key
from ..exceptions import MqliteError
from ..models import AccessKey
from ..types import RIGHTS, Right
from .errors import Refusal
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


def check_origin(host: str | None, origin: str | None, *, hosts: Sequence[str], cors: str) -> None:
    """Raise Refusal unless the headers Host and Origin are absent, the broker's own, or allowed.

    This protects a broker without authentication. Any page in a browser may send a POST to a
    loopback address. If it points its own name at that address (DNS rebinding), it may also read
    the answer.
    """
    if host is not None and not _is_own(host, hosts):
        raise _foreign("Host", "ALLOWED_HOSTS")
    if origin is not None and cors != "*":
        allowed = {cors, f"http://{host}", f"https://{host}"} - {""}
        if origin not in allowed:
            raise _foreign("Origin", "MQLITE_CORS")


def _is_own(host: str, hosts: Sequence[str]) -> bool:
    # Django takes a name with an underscore for invalid, but containers have such names.
    domain = host.lower()[: len(split_domain_port(host.replace("_", "-"))[0])]
    try:
        ip_address(domain.strip("[]"))
    except ValueError:
        return validate_host(domain, [".localhost", *hosts])
    return True


def _foreign(header: str, setting: str) -> Refusal:
    return Refusal(
        403,
        "permission_denied",
        f"A broker without access keys refuses this {header}: add it to {setting}, or use keys.",
    )
