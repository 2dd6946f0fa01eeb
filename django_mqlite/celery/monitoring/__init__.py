"""The answers to code that inspects Celery's workers and queues."""
