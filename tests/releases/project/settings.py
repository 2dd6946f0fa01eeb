"""The settings of the project; its entry of DATABASES comes from the environment, as JSON."""

import json
import os

DATABASES = {"default": json.loads(os.environ["MQLITE_TEST_PROJECT_DATABASE"])}
INSTALLED_APPS = ["django_mqlite", "tests.releases.project"]
SECRET_KEY = "not a secret"
SILENCED_SYSTEM_CHECKS = ["mqlite.W001", "mqlite.W008"]  # the machine's SQLite; fsync=off
USE_TZ = True

TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
MQLITE = {
    "QUEUES": {
        "default": {"dedup_window": 3_600},
        "jobs": {"retain_completed": 3_600},
        "groups": {"ordering_mode": "group_fifo"},
        "strict": {"ordering_mode": "strict_fifo"},
        "once": {"dedup_window": 3_600},
        "ticks": {},
    },
    "SCHEDULES": {"hourly": {"every": 3_600, "queue": "ticks"}},
}
if "MQLITE_TEST_SCHEDULES" in os.environ:  # a later version of the project
    MQLITE["SCHEDULES"] = json.loads(os.environ["MQLITE_TEST_SCHEDULES"])
if "MQLITE_TEST_WORKFLOWS" in os.environ:  # before the core, because the order must not matter
    INSTALLED_APPS.insert(0, "django_mqlite.workflows")
    MQLITE["QUEUES"]["flows"] = {"dedup_window": 3_600}
if "MQLITE_TEST_CELERY" in os.environ:
    INSTALLED_APPS += ["django_mqlite.celery"]
if "MQLITE_TEST_FORMAT_4" in os.environ:
    MQLITE["MAIL_BACKEND"] = "tests.releases.project.outbox.PrintingBackend"
    MQLITE["TASK_MODULES"] = ["tests.releases.project.renamed"]
    MQLITE["QUEUES"]["later"] = {"dedup_window": 3_600}
if "MQLITE_TEST_FORMAT_5" in os.environ:
    MQLITE["QUEUES"]["parcels"] = {"dedup_window": 3_600, "ordering_mode": "group_fifo"}
    MQLITE["QUEUES"]["mqlite-mail-news"] = {"retain_completed": 3_600}
if "MQLITE_TEST_VERSION_0_6" in os.environ:
    MQLITE["FOLLOW_ACCEPT_CONTENT"] = True
    MQLITE["QUEUES"]["reports"] = {"dedup_window": 3_600}
    MQLITE["TASK_MODULES"] += ["tests.releases.project.reports"]
if "MQLITE_TEST_VERSION_0_8" in os.environ:
    MQLITE["QUEUES"]["pages"] = {"dedup_window": 3_600}
    MQLITE["QUEUES"]["mqlite-mail-kept"] = {}
if "MQLITE_TEST_VERSION_0_9" in os.environ:
    MQLITE["QUEUES"]["accounts"] = {"dedup_window": 3_600}
    MQLITE["QUEUES"]["mqlite-mail-inline"] = {}
if "MQLITE_TEST_NEW_FORMS" in os.environ:
    TASKS["typed"] = {**TASKS["default"], "OPTIONS": {"TYPED_ARGUMENTS": True}}
    MQLITE["QUEUES"] |= {"waiting": {}, "started": {}}
if "MQLITE_TEST_HEALTH_MAX_AGE" in os.environ:
    MQLITE["HEALTH_MAX_AGE"] = int(os.environ["MQLITE_TEST_HEALTH_MAX_AGE"])
