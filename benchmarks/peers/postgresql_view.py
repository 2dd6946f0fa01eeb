"""What does a site on PostgreSQL pay for django-mqlite, django-ox or dj-queue?

`view.py` describes the method. The server uses loopback TCP.
"""

from benchmarks.measure import Row
from benchmarks.peers import view
from benchmarks.peers.servers import running_servers

POOLED = ("django-mqlite, connection pool", "django-mqlite", "with_django.Pooled")


def run() -> list[Row]:
    with running_servers(redis=False) as servers:
        return view.rows({**view.CONTENDERS, "pool": POOLED}, servers.measure)
