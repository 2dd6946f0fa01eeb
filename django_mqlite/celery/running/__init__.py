"""Run a Celery task in the worker. `handler.py` is the entry point."""
