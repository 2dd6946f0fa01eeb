"""Create, check and revoke access keys."""

import hmac
import json
import re
import secrets
from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from django.db import DatabaseError
from django.db.models import QuerySet
from django.views.decorators.debug import sensitive_variables

from .. import timing
from ..exceptions import AccessKeyExists, AccessKeyNotFound
from ..queue.support.base import DatabaseManager
from ..timing import Duration, epoch_ms, milliseconds
from ..transactions import write_transaction
from ..types import RIGHTS, NewKey
from ..utils.foreign_code import get_logger, safe_repr
from ..utils.validation import checked_name, checked_text
from .store import access_keys_store

if TYPE_CHECKING:
    from ..models import AccessKey

logger = get_logger("django_mqlite")

SECRET = re.compile(r"mqk_[0-9a-f]{64}")

PATTERN = re.compile(r"[A-Za-z0-9._:*?\[\]!-]{1,128}")
"""A name with shell-style wildcards: `*`, `?`, `[abc]` and `[!abc]`."""

CACHE_MS = 2_000
"""The time for which a key is used without reading it again."""

USE_INTERVAL_MS = 60_000
"""The minimum time between two writes of `last_used_at`."""

_cache: dict[tuple[str, str], tuple[int, Any]] = {}
"""The keys that were read, by database and digest, with the time at which they were read."""

_recorded_at: dict[tuple[str, str], int] = {}
"""The time of the last attempt to record the use of each key, even if it failed."""


@sensitive_variables()
def create_key(
    keys: QuerySet[Any],
    name: str,
    given: Sequence[Iterable[str]],
    expires_in: Duration | None,
    secret: str = "",
) -> NewKey:
    """Create a key. `given` has the patterns of each of RIGHTS. The default secret is random."""
    name = checked_name(name, "access key")
    pairs = zip(RIGHTS, given, strict=True)
    rights = {right: checked_patterns(patterns, right) for right, patterns in pairs}
    if not any(rights.values()):
        raise ValueError(
            f"Access key {name!r} needs a right: pass queue names or patterns to send, listen, "
            "manage or monitor, or task paths to call."
        )
    lifetime = (
        expires_in if expires_in is None else milliseconds(expires_in, "expires_in", minimum=1)
    )
    secret = secret or f"mqk_{secrets.token_hex(32)}"
    with write_transaction(keys.db) as (connection, now):
        added = access_keys_store(connection).add(
            name,
            digest_of(secret),
            rights=json.dumps({right: names for right, names in rights.items() if names}),
            expires_at=0 if lifetime is None else now + lifetime,
            now=now,
        )
    if not added:
        raise AccessKeyExists(name)
    return NewKey(keys.get(name=name), secret)


@sensitive_variables()
def find_key[KeyT: AccessKey](keys: DatabaseManager[KeyT], secret: str) -> KeyT | None:
    if not isinstance(secret, str):
        raise TypeError(f"secret must be a str, not {type(secret).__name__}")
    if not SECRET.fullmatch(secret):
        return None
    digest = digest_of(secret)
    using = keys.database
    key: KeyT | None = cached_key(using, digest) or _read(keys.using(using), digest)
    if key is None or not hmac.compare_digest(key.digest, digest) or key.status != "valid":
        return None
    return key


def _read[KeyT: AccessKey](keys: QuerySet[KeyT], digest: str) -> KeyT | None:
    now = timing.now_ms()
    key = keys.filter(digest=digest).first()
    for known, (read_at, _) in _cache.copy().items():  # other threads change it
        if not _is_fresh(read_at):
            _cache.pop(known, None)
    if key is not None:
        _cache[keys.db, digest] = (now, key)
    return key


def record_use(using: str, key: AccessKey) -> None:
    now = timing.now_ms()
    last = 0 if key.last_used_at is None else epoch_ms(key.last_used_at)
    if now - max(last, _recorded_at.get((using, key.digest), 0)) < USE_INTERVAL_MS:
        return
    _recorded_at[using, key.digest] = now
    key.last_used_at = timing.moment(now)
    try:
        with write_transaction(using) as (connection, now):
            store = access_keys_store(connection)
            store.record_use(key.digest, interval=USE_INTERVAL_MS, now=now)
    except DatabaseError as error:
        logger.warning("the use of access key %s was not recorded: %s", key.name, error)


def revoke(using: str, name: str) -> bool:
    name = checked_text(name, "name")
    with write_transaction(using) as (connection, now):
        store = access_keys_store(connection)
        revoked = store.revoke(name, now=now)
        if not revoked:
            names = store.names()
            if name not in names:
                raise AccessKeyNotFound(name, names)
    return revoked


def checked_patterns(patterns: Iterable[str], right: str) -> list[str]:
    """Return the patterns, each once; raise TypeError or ValueError for an invalid one."""
    if isinstance(patterns, str | bytes) or not isinstance(patterns, Iterable):
        raise TypeError(f"{right} must be a sequence of patterns, not {safe_repr(patterns)}")
    names = list(dict.fromkeys(patterns))
    for name in names:
        if not isinstance(name, str) or not PATTERN.fullmatch(name):
            kind = "the dotted path of a task" if right == "call" else "a queue name"
            raise ValueError(
                f"Invalid pattern {safe_repr(name)} of {right}: use {kind}, in which * means "
                "any characters, ? one character, and [abc] one of these"
            )
    return [str.__str__(name) for name in names]


def digest_of(secret: str) -> str:
    """Return the digest that is stored instead of the secret.

    The secret has 256 random bits, so one round of SHA-256 cannot be reversed by guessing.
    """
    return sha256(secret.encode(errors="surrogatepass")).hexdigest()


def known_key(using: str, secret: str) -> Any:
    """Return the valid access key with this secret if it was read just now; None otherwise."""
    if not SECRET.fullmatch(secret):
        return None
    key = cached_key(using, digest_of(secret))
    return key if key is not None and key.status == "valid" else None


def cached_key(using: str, digest: str) -> Any:
    """Return the key if it was read in the last two seconds; None otherwise."""
    read_at, key = _cache.get((using, digest), (0, None))
    return key if key is not None and _is_fresh(read_at) else None


def _is_fresh(read_at: int) -> bool:
    """A time from the future, which a step of the clock leaves, is not fresh either."""
    return abs(timing.now_ms() - read_at) < CACHE_MS
