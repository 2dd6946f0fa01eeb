"""A project with one contender's app. libpq's environment variables name the server."""

import os

APP = os.environ["PEER_APP"]
LIMIT = int(os.environ["PEER_LIMIT"])

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ["PGDATABASE"],
        "CONN_MAX_AGE": None,
    }
}
INSTALLED_APPS = [APP, "peer_app"] if APP else ["peer_app"]
SECRET_KEY = "not a secret"
TASKS = {"default": {"BACKEND": os.environ["PEER_BACKEND"], "QUEUES": []}}
MQLITE = {"QUEUES": {"default": {"max_in_flight_per_key": LIMIT or None}, "noop": {}}}
if APP == "dj_queue":
    DATABASE_ROUTERS = ["dj_queue.routers.DjQueueRouter"]
    WORKER = {"threads": int(os.environ["PEER_CONCURRENCY"]), "polling_interval": 0.01}
    TASKS["default"]["OPTIONS"] = {"workers": [WORKER]}

# By default, Celery and PgQueuer log no line for each job. The others must not either.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "loggers": {
        name: {"level": "WARNING", "handlers": ["console"]}
        for name in ("django_mqlite", "procrastinate", "django_ox", "dj_queue")
    },
}
