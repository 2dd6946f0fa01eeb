"""The limits that the server applies to further connections of this role to this database."""

from typing import Literal, NamedTuple

from ..base.statement import Connection, Statement

# Without pg_read_all_stats, the backend_type of other roles' sessions is NULL. Their database and
# role are visible, and the server's own processes lack one or both.
CLIENTS = """pg_stat_activity
             WHERE datid IS NOT NULL AND usesysid IS NOT NULL
               AND coalesce(backend_type, 'client backend') = 'client backend'"""

# The limits apply to the role that logs in, whatever SET ROLE does later. A superuser is exempt
# from all but max_connections. reserved_connections and its role exist since PostgreSQL 16.
LIMITS = Statement(f"""
    WITH clients AS (SELECT datid, usesysid FROM {CLIENTS}),
         login AS (SELECT oid, rolsuper, rolconnlimit FROM pg_roles WHERE rolname = session_user)
    SELECT 'server', current_setting('max_connections')::int,
           (SELECT count(*) FROM clients)
           + CASE WHEN rolsuper THEN 0
                  ELSE current_setting('superuser_reserved_connections')::int END
           + CASE WHEN pg_has_role(oid, to_regrole('pg_use_reserved_connections'), 'USAGE') THEN 0
                  ELSE coalesce(current_setting('reserved_connections', true)::int, 0) END
      FROM login
     UNION ALL
    SELECT 'role', rolconnlimit, (SELECT count(*) FROM clients WHERE usesysid = login.oid)
      FROM login
     WHERE rolconnlimit >= 0 AND NOT rolsuper
     UNION ALL
    SELECT 'database', datconnlimit, (SELECT count(*) FROM clients WHERE datid = pg_database.oid)
      FROM login, pg_database
     WHERE datname = current_database() AND datconnlimit >= 0 AND NOT rolsuper
""")


class ConnectionLimit(NamedTuple):
    """A limit, and the connections under it that are open or reserved for other roles."""

    scope: Literal["server", "role", "database"]
    maximum: int
    taken: int

    @property
    def left(self) -> int:
        """The connections that can still be opened; negative if the limit is exceeded."""
        return self.maximum - self.taken


def connection_limits(connection: Connection) -> list[ConnectionLimit]:
    """Return the server's limit, and those of the role and the database if they have one."""
    return [ConnectionLimit(*row) for row in LIMITS.all(connection)]
