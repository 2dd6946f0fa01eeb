"""Celery tasks for the tenants of django-tenants."""
