"""The access keys of the HTTP broker: their digests, never their secrets."""

from ..store import FeatureStore
from ..store.base.statement import Connection, Statement


class AccessKeys:
    """The statements are the same on both databases."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    ADD_KEY = Statement("""
        INSERT INTO mqlite_access_keys (name, digest, rights, created_at, expires_at)
        VALUES (%(name)s, %(digest)s, %(rights)s, %(now)s, %(expires_at)s)
        ON CONFLICT (name) DO NOTHING
    """)

    def add(self, name: str, digest: str, *, rights: str, expires_at: int, now: int) -> bool:
        """Store a key with its rights, a JSON object; return False if the name is taken."""
        added = self.ADD_KEY.run(
            self.connection, name=name, digest=digest, rights=rights, expires_at=expires_at, now=now
        )
        return added > 0

    # At most one write per interval, however many processes use the key at the same time.
    RECORD_USE = Statement("""
        UPDATE mqlite_access_keys SET last_used_at = %(now)s
         WHERE digest = %(digest)s AND last_used_at <= %(now)s - %(interval)s
    """)

    def record_use(self, digest: str, *, interval: int, now: int) -> None:
        """Store the time of a use, unless one was stored within `interval` milliseconds."""
        self.RECORD_USE.run(self.connection, digest=digest, interval=interval, now=now)

    REVOKE = Statement("""
        UPDATE mqlite_access_keys SET revoked_at = %(now)s
         WHERE name = %(name)s AND revoked_at = 0
    """)

    def revoke(self, name: str, *, now: int) -> bool:
        """Revoke the key; return False if it is revoked already or does not exist."""
        return self.REVOKE.run(self.connection, name=name, now=now) > 0

    KEY_NAMES = Statement("SELECT name FROM mqlite_access_keys ORDER BY name")

    def names(self) -> list[str]:
        """Return the names of all keys."""
        return [name for (name,) in self.KEY_NAMES.all(self.connection)]


access_keys_store = FeatureStore[AccessKeys](AccessKeys, AccessKeys)
