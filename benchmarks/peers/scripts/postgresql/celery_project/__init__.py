"""A Django project with Celery, set up as Celery's documentation describes."""

import os

from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "celery_project.settings"

app = Celery("celery_project")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks(["celery_project"])  # of peer_app, it uses only the models
