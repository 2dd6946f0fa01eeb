"""The app's table, and the triggers that record the tasks that end outside Celery's tracer."""

from django.db import migrations, models

from ...migrations._0005_postgresql import PINNED
from ...migrations._vendor_sql import RunBesideQueue

IS_CELERY = "OLD.content_type = 'application/vnd.django-mqlite.celery+json'"

WAS_DEAD = f"{IS_CELERY} AND OLD.state = 'dead_lettered'"

# A deletion keeps the message's body, which names its chord and the links after it.
NOTE = """
        INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 0,
                {json}('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                       'role', OLD.reply_to, 'reason', {reason}, 'error_class', {row}.error_class,
                       'description', {row}.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;"""

# A redriven task is pending again. A redrive into another queue or with another body stores a copy
# and then deletes the dead letter.
IS_REDRIVEN = """EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL)"""

FORGET = f"""
        DELETE FROM mqlite_celery
         WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
           AND {IS_REDRIVEN};
        DELETE FROM mqlite_celery
         WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
           AND {IS_REDRIVEN};"""


def triggers(json: str) -> dict[str, tuple[str, str, str]]:
    """Return the event, the condition and the statements of each trigger."""
    return {
        # The tracer has already recorded the end of a dead letter with the reason TaskFailed.
        "mqlite_celery_died": (
            "UPDATE OF state",
            f"""{IS_CELERY} AND NEW.state = 'dead_lettered' AND OLD.state <> 'dead_lettered'
           AND NEW.dead_letter_reason <> 'TaskFailed'""",
            NOTE.format(json=json, reason="NEW.dead_letter_reason", row="NEW"),
        ),
        # The deletion of a locked message is its completion.
        "mqlite_celery_deleted": (
            "DELETE",
            f"{IS_CELERY} AND OLD.state IN ('active', 'scheduled', 'deferred')",
            NOTE.format(json=json, reason="'Deleted'", row="OLD"),
        ),
        "mqlite_celery_redriven": ("UPDATE OF state", WAS_DEAD, FORGET),
        "mqlite_celery_copied": ("DELETE", WAS_DEAD, FORGET),
    }


TRIGGERS = list(triggers(""))

INDEX = "CREATE INDEX mqlite_celery_due ON mqlite_celery (expires_at) WHERE expires_at IS NOT NULL"

SQLITE = [
    """
    CREATE TABLE mqlite_celery (
        kind       TEXT    NOT NULL,
        name       TEXT    NOT NULL,
        member     TEXT    NOT NULL DEFAULT '',
        state      TEXT,
        number     INTEGER NOT NULL DEFAULT 0,
        total      INTEGER,
        expires_at INTEGER,
        value      TEXT,
        body       BLOB,
        PRIMARY KEY (kind, name, member)
    ) STRICT
    """,
    INDEX,
    *(
        f"""
    CREATE TRIGGER {name} AFTER {event} ON mqlite_messages WHEN {condition}
    BEGIN {statements}
    END
    """
        for name, (event, condition, statements) in triggers("json_object").items()
    ),
]

POSTGRESQL = [
    """
    CREATE TABLE mqlite_celery (
        kind       TEXT   COLLATE "C" NOT NULL,
        name       TEXT   COLLATE "C" NOT NULL,
        member     TEXT   COLLATE "C" NOT NULL DEFAULT '',
        state      TEXT   COLLATE "C",
        number     BIGINT NOT NULL DEFAULT 0,
        total      BIGINT,
        expires_at BIGINT,
        value      TEXT   COLLATE "C",
        body       BYTEA,
        PRIMARY KEY (kind, name, member)
    ) WITH (autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0.01,
            autovacuum_analyze_threshold = 1000, autovacuum_analyze_scale_factor = 0.05)
    """,
    INDEX,
    *(
        sql
        for name, (event, condition, statements) in triggers("json_build_object").items()
        for sql in (
            f"""
CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
BEGIN {statements}
    RETURN NULL;
END
$$
    """,
            f"""
    CREATE TRIGGER {name} AFTER {event} ON mqlite_messages FOR EACH ROW
      WHEN ({condition}) EXECUTE FUNCTION {name}()
    """,
        )
    ),
]

DROP_TABLE = "DROP TABLE mqlite_celery"

RECORD = migrations.CreateModel(
    name="Record",
    fields=[
        ("pk", models.CompositePrimaryKey("kind", "name", "member", serialize=False)),
        ("kind", models.TextField()),
        ("name", models.TextField()),
        ("member", models.TextField(default="")),
        ("state", models.TextField(null=True)),
        ("number", models.BigIntegerField(default=0)),
        ("total", models.BigIntegerField(null=True)),
        ("expires_at", models.BigIntegerField(null=True)),
        ("value", models.TextField(null=True)),
        ("body", models.BinaryField(null=True)),
    ],
    options={"db_table": "mqlite_celery", "default_permissions": ()},
)


class Migration(migrations.Migration):
    initial = True
    dependencies = [("django_mqlite", "0005_one_round_trip")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": SQLITE, "postgresql": POSTGRESQL},
            reverse_sql={
                "sqlite": [*(f"DROP TRIGGER {name}" for name in TRIGGERS), DROP_TABLE],
                "postgresql": [*(f"DROP FUNCTION {name} CASCADE" for name in TRIGGERS), DROP_TABLE],
            },
            state_operations=[RECORD],
        ),
    ]
