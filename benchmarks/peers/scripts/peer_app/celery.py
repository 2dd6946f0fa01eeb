"""Celery's app, set up as its documentation describes for Django."""

from celery import Celery

app = Celery("peer_app")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
