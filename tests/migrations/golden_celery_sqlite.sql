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
    ) STRICT;

CREATE INDEX mqlite_celery_due ON mqlite_celery (expires_at) WHERE expires_at IS NOT NULL;

CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state IN ('active', 'scheduled', 'deferred')
    BEGIN 
        INSERT INTO mqlite_celery (kind, name, state, number, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 'Deleted', OLD.id, 0,
                json_object('queue', OLD.queue, 'role', OLD.reply_to, 'error_class', OLD.error_class,
                       'description', OLD.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member)
            DO UPDATE SET state = excluded.state, value = excluded.value;
    END;

CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND NEW.state = 'dead_lettered' AND OLD.state <> 'dead_lettered'
           AND NEW.dead_letter_reason <> 'TaskFailed'
    BEGIN 
        INSERT INTO mqlite_celery (kind, name, state, number, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), NEW.dead_letter_reason, OLD.id, 0,
                json_object('queue', OLD.queue, 'role', OLD.reply_to, 'error_class', NEW.error_class,
                       'description', NEW.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member)
            DO UPDATE SET state = excluded.state, value = excluded.value;
    END;
