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

CREATE TRIGGER mqlite_celery_copied AFTER DELETE ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state = 'dead_lettered'
    BEGIN 
        DELETE FROM mqlite_celery
         WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
        DELETE FROM mqlite_celery
         WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    END;

CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state IN ('active', 'scheduled', 'deferred')
    BEGIN 
        INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 0,
                json_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                       'role', OLD.reply_to, 'reason', 'Deleted', 'error_class', OLD.error_class,
                       'description', OLD.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    END;

CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND NEW.state = 'dead_lettered' AND OLD.state <> 'dead_lettered'
           AND NEW.dead_letter_reason <> 'TaskFailed'
    BEGIN 
        INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 0,
                json_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                       'role', OLD.reply_to, 'reason', NEW.dead_letter_reason, 'error_class', NEW.error_class,
                       'description', NEW.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    END;

CREATE TRIGGER mqlite_celery_redriven AFTER UPDATE OF state ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state = 'dead_lettered'
    BEGIN 
        DELETE FROM mqlite_celery
         WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
        DELETE FROM mqlite_celery
         WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    END;

CREATE TRIGGER mqlite_celery_sent AFTER INSERT ON mqlite_messages
    WHEN NEW.content_type = 'application/vnd.django-mqlite.celery+json'
     AND NEW.state IN ('active', 'scheduled') AND NEW.errors IS NULL
     AND EXISTS (SELECT 1 FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at)
    BEGIN
        DELETE FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at
               AND NEW.reply_to IS NULL
               AND CASE kind WHEN 'revoked' THEN CAST(value AS BIGINT) END
                   < NEW.enqueued_at - 10800000;
        UPDATE mqlite_messages
           SET reply_to = coalesce(reply_to, 'celery:next'), visible_at = enqueued_at
         WHERE id = NEW.id AND EXISTS (SELECT 1 FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at);
    END;
