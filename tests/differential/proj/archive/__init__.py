"""A document archive that passes objects to its tasks, as Paperless-ngx and Yamtrack do."""
