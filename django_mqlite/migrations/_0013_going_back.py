"""The operation of migrations 0012 to 0015, whose reverse refuses to lose a pause or a limit."""

from typing import Any

from django.core.management.base import CommandError

from ._vendor_sql import RunVendorSQL

# store/key_rules.py describes these rows. `pause:` alone is that of a whole queue.
RULES = {
    "pause": "paused keys or groups",
    "resume": "pauses with an end",
    "limits": "keys with their own limits",
}

QUEUES_WITH_RULE = """
    SELECT name FROM mqlite_queues
     WHERE (SELECT key FROM mqlite_dedup WHERE queue = name AND key > %s AND key < %s
             ORDER BY key LIMIT 1) IS NOT NULL
     ORDER BY name
"""


class AddQuotas(RunVendorSQL):
    """The previous release would run the calls of a paused key, and never end a pause."""

    is_uninstalling = False
    """True if the same `migrate` drops the tables; it sets this by the signal pre_migrate."""

    def _run_sql(self, schema_editor: Any, sqls: Any) -> None:
        super()._run_sql(schema_editor, sqls)
        # Only now, because a transaction on SQLite that reads first does not wait for the lock.
        if sqls is self.reverse_sql and not (schema_editor.collect_sql or self.is_uninstalling):
            refuse_rules(schema_editor.connection)


def refuse_rules(connection: Any) -> None:
    """Raise CommandError, which rolls the migration back, if a queue has one of the RULES."""
    problems = []
    with connection.cursor() as cursor:
        for prefix, what in RULES.items():
            cursor.execute(QUEUES_WITH_RULE, [f"{prefix}:", f"{prefix};"])
            if names := ", ".join(repr(name) for (name,) in cursor.fetchall()):
                problems.append(f"{what} (in {names})")
    if problems:
        raise CommandError(
            f"This migration was not reversed, because django-mqlite 0.9.0 has no "
            f"{' and no '.join(problems)}. End those pauses with `manage.py mqlite resume`, and "
            "set those limits to None with Queue.objects.configure_key(). `manage.py runreaper "
            "--once` removes the pauses that are over. Then run `migrate` again."
        )
