"""The app's table, and the triggers that record the tasks that end outside Celery's tracer."""

from django.db import migrations, models

from ...migrations._0005_postgresql import PINNED
from ...migrations._vendor_sql import RunBesideQueue

IS_CELERY = "OLD.content_type = 'application/vnd.django-mqlite.celery+json'"

# The tracer has already recorded the end of a task that is a dead letter with this reason.
DIED = f"""{IS_CELERY} AND NEW.state = 'dead_lettered' AND OLD.state <> 'dead_lettered'
           AND NEW.dead_letter_reason <> 'TaskFailed'"""

# The deletion of a locked message is its completion.
DELETED = f"{IS_CELERY} AND OLD.state IN ('active', 'scheduled', 'deferred')"

# A deletion keeps the message's body, which names its chord and the links after it.
NOTE = """
        INSERT INTO mqlite_celery (kind, name, state, number, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), {reason}, OLD.id, 0,
                {json}('queue', OLD.queue, 'role', OLD.reply_to, 'error_class', {row}.error_class,
                       'description', {row}.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member)
            DO UPDATE SET state = excluded.state, value = excluded.value;"""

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
    f"""
    CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON mqlite_messages WHEN {DIED}
    BEGIN {NOTE.format(reason="NEW.dead_letter_reason", json="json_object", row="NEW")}
    END
    """,
    f"""
    CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON mqlite_messages WHEN {DELETED}
    BEGIN {NOTE.format(reason="'Deleted'", json="json_object", row="OLD")}
    END
    """,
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
    f"""
CREATE FUNCTION mqlite_celery_ended() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN {NOTE.format(reason="'Deleted'", json="json_build_object", row="OLD")}
    ELSE {NOTE.format(reason="NEW.dead_letter_reason", json="json_build_object", row="NEW")}
    END IF;
    RETURN NULL;
END
$$
    """,
    f"""
    CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON mqlite_messages FOR EACH ROW
      WHEN ({DIED}) EXECUTE FUNCTION mqlite_celery_ended()
    """,
    f"""
    CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON mqlite_messages FOR EACH ROW
      WHEN ({DELETED}) EXECUTE FUNCTION mqlite_celery_ended()
    """,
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
                "sqlite": [
                    "DROP TRIGGER mqlite_celery_died",
                    "DROP TRIGGER mqlite_celery_deleted",
                    DROP_TABLE,
                ],
                "postgresql": ["DROP FUNCTION mqlite_celery_ended CASCADE", DROP_TABLE],
            },
            state_operations=[RECORD],
        ),
    ]
