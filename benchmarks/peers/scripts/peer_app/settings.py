"""A project with one contender's app, on PostgreSQL if libpq's variables name it, else on SQLite.

At the level "default", it has a new project's settings with DEBUG off, so CONN_MAX_AGE is 0. Each
package keeps its defaults, except for its concurrency. Any other level is tuned: connections
persist, workers poll every 10 ms and log only warnings, and the level is SQLite's `synchronous`.
"""

import os
from datetime import timedelta

APP = os.environ["PEER_APP"]
CONCURRENCY = int(os.environ["PEER_CONCURRENCY"])
LIMIT = int(os.environ["PEER_LIMIT"])
TUNED = os.environ["PEER_LEVEL"] != "default"
SYNCHRONOUS = os.environ["PEER_LEVEL"] if TUNED else "FULL"
DIRECTORY = os.environ["PEER_DIRECTORY"]

if "PGDATABASE" in os.environ:
    DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
elif APP == "django_mqlite":
    DATABASE = {"ENGINE": "django_mqlite.sqlite3", "NAME": f"{DIRECTORY}/db.sqlite3"}
else:
    # Django's documentation recommends the first two options against "database is locked".
    # The pragmas are the defaults of django-mqlite's engine and of Huey's own file.
    DATABASE = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{DIRECTORY}/db.sqlite3",
        "OPTIONS": {
            "transaction_mode": "IMMEDIATE",
            "timeout": 20,
            "init_command": f"PRAGMA journal_mode=WAL; PRAGMA synchronous={SYNCHRONOUS}",
        },
    }
DATABASES = {"default": {**DATABASE, "CONN_MAX_AGE": None if TUNED else 0}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["peer_app"] if APP in ("", "celery") else [APP, "peer_app"]
SECRET_KEY = "not a secret"
TASKS = {"default": {"BACKEND": os.environ["PEER_BACKEND"], "QUEUES": []}}
TIME_ZONE = "UTC"

match APP:
    case "django_mqlite":
        MQLITE = {"QUEUES": {"default": {"max_in_flight_per_key": LIMIT or None}, "noop": {}}}
    case "celery":
        CELERY_BROKER_URL = f"redis://127.0.0.1:{os.environ['PEER_REDIS_PORT']}"
    case "huey.contrib.djhuey":
        HUEY = {"huey_class": "huey.SqliteHuey", "filename": f"{DIRECTORY}/huey.db"}
    case "django_q":
        Q_CLUSTER = {"orm": "default", "workers": CONCURRENCY, "timeout": 60, "retry": 120}
        if TUNED:
            Q_CLUSTER |= {"poll": 0.01, "bulk": 10, "save_limit": -1}
    case "dj_queue":
        DATABASE_ROUTERS = ["dj_queue.routers.DjQueueRouter"]
        POLLING = {"polling_interval": 0.01} if TUNED else {}
        TASKS["default"]["OPTIONS"] = {"workers": [{"threads": CONCURRENCY, **POLLING}]}
    case "steady_queue":
        from steady_queue.configuration import Configuration

        INSTALLED_APPS.append("django.contrib.contenttypes")
        POLLING = {"polling_interval": timedelta(seconds=0.01)} if TUNED else {}
        WORKER = Configuration.Worker(threads=CONCURRENCY, **POLLING)
        STEADY_QUEUE = Configuration.Options(workers=[WORKER])

if TUNED:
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
