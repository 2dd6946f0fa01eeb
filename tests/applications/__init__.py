"""Celery applications from PyPI, with changed settings only. See the nox session `applications`."""
