"""A project that runs on this release and the previous one."""

import os

if "MQLITE_TEST_CELERY" in os.environ:
    import django_mqlite  # noqa: F401 - before Celery puts the working directory first on sys.path

    from . import canvas  # noqa: F401 - creates the Celery app
