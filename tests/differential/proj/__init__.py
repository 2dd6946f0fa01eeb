"""A Django project that uses Celery. Only its settings mention django-mqlite."""

from .celery import app as celery_app

__all__ = ["celery_app"]
