"""An app with Celery tasks, which autodiscover_tasks() finds."""
