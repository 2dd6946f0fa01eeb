"""A task that queries, in a project that closes its connections around each task."""

from celery import signals
from django.db import close_old_connections, connection

from tests.support.engines import execute

from .project import task


def close_connections(**_):
    close_old_connections()


signals.task_prerun.connect(close_connections)
signals.task_postrun.connect(close_connections)


@task(bind=True, track_started=True)
def query(self, fails):
    execute(connection, "SELECT 1")
    self.update_state(state="PROGRESS")
    if fails:
        raise KeyError("boom")
