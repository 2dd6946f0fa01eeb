"""Status: the version of the broker, and the state of its database."""

import time

from django.db import connections

from ... import __version__
from ...models import MetaEntry
from ...queue.upkeep.storage import DatabaseFile, DatabaseServer, storage
from ..wire import Response
from .context import Context
from .services import ADMIN_SERVICE, rpc


class StatusResponse(Response):
    version: str
    backend: str
    remote: bool
    location: str
    schema_version: str
    ping_ms: int
    db_size_bytes: int
    queues: int
    subscriptions: int
    uptime_ms: int
    auth: bool


@rpc(ADMIN_SERVICE + "Status", "manage", or_right="monitor", names=[None], threads="read")
def status(request: None, context: Context) -> StatusResponse:
    """Describe the broker and its database."""
    started = time.perf_counter()
    with connections[context.using].cursor() as cursor:
        cursor.execute("SELECT 1")
        cursor.fetchall()
    ping = time.perf_counter() - started
    facts = storage(context.using)
    schema = MetaEntry.objects.using(context.using).filter(key="schema").first()
    return StatusResponse(
        version=__version__,
        backend=_backend(facts),
        remote=isinstance(facts, DatabaseServer) or bool(facts.address),
        location=facts.location,
        schema_version=schema.value if schema else "",
        ping_ms=int(ping * 1000),
        db_size_bytes=facts.size + getattr(facts, "wal_size", 0),
        queues=context.queues.count(),
        subscriptions=context.subscriptions.count(),
        uptime_ms=int((time.monotonic() - context.started_at) * 1000),
        auth=context.has_auth,
    )


def _backend(facts: DatabaseFile | DatabaseServer) -> str:
    if isinstance(facts, DatabaseServer):
        return "postgresql"
    if facts.address:
        return "libsql"
    return "memory" if facts.path is None else "local file"
