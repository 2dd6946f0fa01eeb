"""The states and results of Celery's tasks. `../backend.py` is the entry point."""
