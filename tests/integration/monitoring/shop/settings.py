"""The settings of a new project, which has Django's default logging."""

import os

from tests.support.worker_settings import *  # noqa: F403
from tests.support.worker_settings import INSTALLED_APPS, LOGGING

del LOGGING
SHOP = "tests.integration.monitoring.shop"
INSTALLED_APPS = [app for app in INSTALLED_APPS if "worker_app" not in app]
INSTALLED_APPS += [SHOP, f"{SHOP}_reports"]
QUEUES = ("default", "nobody", "crashes", "slots", "limited", "groups", "ticks", "hooks", "paced")
TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend", "QUEUES": QUEUES}}
RETRIES = {"backoff_base": 0.25, "backoff_max": 0.5, "max_attempts": 1_000}
MQLITE = {
    "HEALTH_MAX_AGE": float(os.environ["SHOP_MAX_AGE"]),
    "MAIL_BACKEND": "django.core.mail.backends.smtp.EmailBackend",
    "QUEUES": {
        **dict.fromkeys((*QUEUES, "mqlite-mail"), RETRIES),
        "limited": {"max_in_flight": 1},
        "groups": {"ordering_mode": "group_fifo"},
        # A half-full bucket means that workers are too slow, so a short stall must not fill it.
        "paced": {"rate": "6/12s"},
    },
}
EMAIL_BACKEND = "django_mqlite.mail.EmailBackend"
EMAIL_HOST, EMAIL_PORT = "127.0.0.1", int(os.environ["SHOP_SMTP_PORT"])
ADMINS = ["ops@example.com"]
