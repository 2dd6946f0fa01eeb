"""The database fingerprint: its location, and the DEBUG and the digest of the key used with it."""

import json
import secrets
import socket
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Self

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.crypto import salted_hmac

from ...store.database import copies as store
from ...transactions.notifier import database_path
from ...utils.engines import engine_of

FILE = "file "
"""The prefix of a file's device and inode, which identify it under every path."""


@dataclass(frozen=True, slots=True)
class Location:
    """The place of a database, without a user or a password."""

    address: str
    """The path, URL or server by which processes reach it. "" matches every address."""

    storage: list[str]
    """Descriptions of the file or server behind the address. One has to match, if there are any."""

    def shares_storage(self, other: Self) -> bool:
        return not (self.storage and other.storage and set(self.storage).isdisjoint(other.storage))

    def matches(self, other: Self) -> bool:
        is_same_file = any(text.startswith(FILE) and text in other.storage for text in self.storage)
        return is_same_file or (self.address in ("", other.address) and self.shares_storage(other))


def location_of(using: str) -> Location:
    """Return the current location. The address alone would miss staging with the same settings."""
    connection = connections[using]
    if connection.vendor == "postgresql":
        name, server = store.database_name(connection), connection.connection.info
        storage = [f"{name} in {id}"] if (id := store.server_id(connection)) else []
        return Location(f"{name} on {server.host}:{server.port}", storage)
    if engine_of(connection).is_remote:
        address = str(connection.settings_dict["NAME"])
        return Location(address, [address])
    if (path := database_path(using)) is None:
        return Location(":memory:", [":memory:"])
    # A new container changes the host name, and a restore in place changes the inode.
    path = path.resolve()
    storage = [f"{path} on {socket.gethostname()}"]
    with suppress(OSError):  # a worker's watchdog reports a file that is gone
        status = path.stat()
        storage += [f"{path} with inode {status.st_ino}"]
        storage += [f"{FILE}{status.st_dev}:{status.st_ino}"] if status.st_ino else []
    return Location(str(path), storage)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fingerprint:
    """The stored record. Its `salt` stays the same while it follows a move or a new key."""

    location: Location
    salt: str = field(default_factory=lambda: secrets.token_hex(16))
    digest: str = ""
    debug: bool | None = None
    """The value of DEBUG; None in a record of 0.8.0 or earlier."""

    @classmethod
    def new(cls, location: Location) -> Self:
        """Return a record of this location and the current settings."""
        return cls(location=location).followed(location)

    @classmethod
    def parse(cls, text: str | None) -> Self | None:
        """Return the record; None if there is none, or another program has damaged it."""
        with suppress(ValueError, RecursionError):
            match json.loads(text or "null"):
                case {
                    "location": {"address": str(address), "storage": [*storage]},
                    "salt": str(salt),
                    "digest": str(digest),
                    **others,
                }:
                    location = Location(address, list(map(str, storage)))
                    debug = bool(others["debug"]) if "debug" in others else None
                    return cls(location=location, salt=salt, digest=digest, debug=debug)
        return None

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @property
    def has_this_key(self) -> bool:
        """True if the digest is that of SECRET_KEY or of one of SECRET_KEY_FALLBACKS."""
        return self.digest in map(self._digest_of, [_secret_key(), *settings.SECRET_KEY_FALLBACKS])

    @property
    def is_debug_turned_on(self) -> bool:
        """True on a developer's machine, which may have the same SECRET_KEY as production."""
        return self.debug is False and bool(settings.DEBUG)

    def is_foreign(self, location: Location) -> bool:
        """Return whether the location is new, and either the key is new or DEBUG was turned on."""
        is_other_site = self.is_debug_turned_on or not self.has_this_key
        return is_other_site and not self.location.matches(location)

    def followed(self, location: Location) -> Self:
        """Return the record with this location and the current settings."""
        digest = self._digest_of(_secret_key())
        return replace(self, location=location, digest=digest, debug=bool(settings.DEBUG))

    def _digest_of(self, key: str | bytes) -> str:
        """Return 32 bits, which tell keys apart but cannot identify one."""
        return salted_hmac("mqlite.home", self.salt, key, algorithm="sha256").hexdigest()[:8]


def _secret_key() -> str | bytes:
    try:
        return settings.SECRET_KEY
    except ImproperlyConfigured:  # it is empty, which a project without sessions can afford
        return ""
