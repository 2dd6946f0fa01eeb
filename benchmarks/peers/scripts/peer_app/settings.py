"""A project with one contender's app, on PostgreSQL if libpq's variables name it, else on SQLite.

It has a new project's settings with DEBUG off, so CONN_MAX_AGE is 0 unless PEER_REUSE is set. Each
package keeps its defaults, except for its concurrency.
"""

import os

APP = os.environ["PEER_APP"]
CONCURRENCY = int(os.environ["PEER_CONCURRENCY"])
DIRECTORY = os.environ["PEER_DIRECTORY"]
LIST_SIZE = 100
REDIS_URL = f"redis://127.0.0.1:{os.environ.get('PEER_REDIS_PORT', '0')}"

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
            "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL",
        },
    }
if "PEER_REUSE" in os.environ:
    DATABASE["CONN_MAX_AGE"] = 600  # as django-ox advises
    CELERY_DB_REUSE_MAX = 100_000  # otherwise Celery ignores CONN_MAX_AGE
DATABASES = {"default": DATABASE}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["peer_app"] if APP in ("", "celery") else [APP, "peer_app"]
if "PEER_LISTS" in os.environ:
    INSTALLED_APPS.append("list_app")
SECRET_KEY = "not a secret"
TASKS = {"default": {"BACKEND": os.environ["PEER_BACKEND"], "QUEUES": []}}
TIME_ZONE = "UTC"

match APP:
    case "django_mqlite":
        MQLITE = {"QUEUES": {"default": {}}}
    case "celery":
        CELERY_BROKER_URL = REDIS_URL
        if "PEER_LISTS" in os.environ:  # celery-batches must prefetch at least one list
            CELERY_WORKER_PREFETCH_MULTIPLIER = LIST_SIZE
        if "PEER_RESULTS" in os.environ:
            CELERY_RESULT_BACKEND = f"{REDIS_URL}/1"
    case "django_vtasks":
        INSTALLED_APPS.append("django_vtasks.db")
        TASKS["default"]["QUEUES"] = ["default"]
        VTASKS_QUEUES = {"default": {"batch": {"count": LIST_SIZE, "timeout": 1.0}}}
        if "valkey" in TASKS["default"]["BACKEND"]:
            TASKS["default"]["OPTIONS"] = {"BROKER_URL": REDIS_URL}
    case "huey.contrib.djhuey":
        HUEY = {"huey_class": "huey.SqliteHuey", "filename": f"{DIRECTORY}/huey.db"}
    case "django_q":
        Q_CLUSTER = {"orm": "default", "workers": CONCURRENCY, "timeout": 60, "retry": 120}
    case "dj_queue":
        DATABASE_ROUTERS = ["dj_queue.routers.DjQueueRouter"]
        TASKS["default"]["OPTIONS"] = {"workers": [{"threads": CONCURRENCY}]}
    case "steady_queue":
        from steady_queue.configuration import Configuration

        INSTALLED_APPS.append("django.contrib.contenttypes")
        WORKER = Configuration.Worker(threads=CONCURRENCY)
        STEADY_QUEUE = Configuration.Options(workers=[WORKER])
