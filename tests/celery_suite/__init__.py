"""Celery's own integration tests, run on the worker: `python -m tests.celery_suite --help`."""
