"""The settings for both brokers. A test adds its own as JSON in PROJ_SETTINGS."""

import json
import os

ADDED = json.loads(os.environ["PROJ_SETTINGS"])
REDIS_URL = ADDED["REDIS_URL"]

SECRET_KEY = "not a secret"
ALLOWED_HOSTS = ["127.0.0.1", ".localhost"]
ROOT_URLCONF = "proj.web"
TIME_ZONE = "UTC"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {**ADDED["DATABASE"], "ATOMIC_REQUESTS": True}}
INSTALLED_APPS = ["django.contrib.contenttypes", "proj", *ADDED.get("MORE_APPS", [])]
MIDDLEWARE = []

CELERY_BROKER_URL = CELERY_RESULT_BACKEND = REDIS_URL
CELERY_SINGLETON_BACKEND_URL = REDIS_URL
CELERY_WORKER_PROC_ALIVE_TIMEOUT = 60  # a busy machine needs more than 4 s

if os.environ["PROJ_BROKER"] == "mqlite":
    INSTALLED_APPS += ["django_mqlite", "django_mqlite.celery"]
    CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"

if MONITORED := ADDED.get("MONITORED"):
    INSTALLED_APPS += ["django_structlog"]
    MIDDLEWARE += ["django_structlog.middlewares.RequestMiddleware"]
    DJANGO_STRUCTLOG_CELERY_ENABLED = True

if HAS_TENANTS := ADDED.get("HAS_TENANTS"):
    DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
    DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
    INSTALLED_APPS = SHARED_APPS = ["django_tenants", "tests.neighbors.customers", *INSTALLED_APPS]
    TENANT_APPS = ["django.contrib.contenttypes"]
    MIDDLEWARE += ["django_tenants.middleware.main.TenantMainMiddleware"]
    TENANT_MODEL = "customers.Customer"
    TENANT_DOMAIN_MODEL = "customers.Domain"

globals().update(ADDED)
