"""The settings of every contender. libpq's environment variables name the server."""

import os

STORE = os.environ["PEER_STORE"]
POSTGRESQL = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
FILE = os.path.join(os.environ["PEER_DIRECTORY"], "db.sqlite3")

DATABASES = {
    "default": {
        "redis": {"ENGINE": "django.db.backends.sqlite3", "NAME": FILE},
        "sqlite": {"ENGINE": "django_mqlite.sqlite3", "NAME": FILE},
        "postgresql": {**POSTGRESQL, "CONN_MAX_AGE": None},
        "postgresql-0": POSTGRESQL,
    }[os.environ.get("PEER_DATABASE", STORE)]
}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["celery_project", "peer_app"]
SECRET_KEY = "not a secret"

if "PEER_REUSE" in os.environ:
    CELERY_DB_REUSE_MAX = 100_000  # otherwise Celery ignores CONN_MAX_AGE

if STORE == "redis":
    CELERY_BROKER_URL = CELERY_RESULT_BACKEND = f"redis://127.0.0.1:{os.environ['PEER_REDIS_PORT']}"
else:
    INSTALLED_APPS += ["django_mqlite", "django_mqlite.celery"]
    CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"

# By default, Celery's worker logs no line for each task.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "loggers": {"django_mqlite": {"level": "WARNING", "handlers": ["console"]}},
}
