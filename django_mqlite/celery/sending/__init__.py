"""Store the tasks that Celery publishes. `../transport.py` is the entry point."""
