"""One Django project and the same command lines, on Celery with Redis and on mqlite://."""
