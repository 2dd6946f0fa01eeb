"""The SQL with which a worker resets a session for another delivery. It runs on libpq directly."""

CUSTOM_SETTING = (
    r"""set(\s+(local\s+|session\s+)?("?(?!mqlite\.)\w+"?\.\S|seed\s|/\*)|seed\s*\("""
    r"""|_config"?\s*\((?!\s*'(mqlite\.)?\w+'\s*,))"""
)
"""A pattern, for Python and PostgreSQL, of SQL that may define a setting such as `app.tenant`.

No reset removes such a setting: it reads '' instead of NULL for the rest of the session, and the
server does not list it. The package's own settings treat both values alike. The pattern also
matches setseed(), whose effect outlasts a reset too."""

# DISCARD ALL cannot run in a query with several statements, so its steps are listed.
# A session that has had a temporary schema is not reused, because it refuses SET temp_buffers.
RESET = b"""
    SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; CLOSE ALL; DEALLOCATE ALL; UNLISTEN *;
    SELECT pg_catalog.pg_my_temp_schema(), pg_catalog.pg_advisory_unlock_all();
    DISCARD PLANS; DISCARD TEMP; DISCARD SEQUENCES;
    SET TIME ZONE """

# $1 is the pid that the client was given, which a pooler invents. $2 is CUSTOM_SETTING.
# Objects from oid 16384 on were created after initdb.
CAN_RESET = rb"""
    SELECT pg_backend_pid() = $1
       AND NOT EXISTS (SELECT FROM pg_policy)
       AND NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtevent = 'login')
       AND NOT EXISTS (SELECT FROM pg_proc
                        WHERE oid >= 16384
                          AND concat(prosrc, pg_get_function_sqlbody(oid),
                                     ' set ' || array_to_string(proconfig, ' set ')) ~* $2)
"""
