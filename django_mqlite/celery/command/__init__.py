"""`celery worker` and start_worker(), with django-mqlite's worker in place of two of their parts.

Celery still parses the options, sets up logging, writes the pid file, runs the bootsteps and
handles signals. Only its consumer and its pool are replaced.
"""
