import json
from pathlib import Path

SECRET_KEY = "not a secret"
DEBUG = True
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["django_mqlite", "django_mqlite.workflows", "django_mqlite.celery", "shop"]
DATABASES = {"default": json.loads(Path(__file__).with_name("database.json").read_bytes())}
TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
# No test waits for a lease to expire.
MQLITE = {"QUEUES": {"default": {"lock_duration": "1h"}, "inbox": {}}}
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"
