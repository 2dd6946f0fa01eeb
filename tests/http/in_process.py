"""The ASGI application of the broker inside the test process, without a server."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from threading import Thread

import httpx

from django_mqlite.http.asgi import MqliteBroker
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker
from tests.http.serving import TOKEN
from tests.support.waiting import PATIENCE

IN_PROCESS = "in-process"


@dataclass(kw_only=True)
class InProcess(httpx.BaseTransport):
    """A transport that calls the application in its event loop. Threads may share it."""

    app: MqliteBroker
    loop: asyncio.AbstractEventLoop
    lines: list[str] = field(default_factory=list)
    url: str = "http://broker.invalid"

    @property
    def output(self) -> str:
        """The lines, like the output of a server."""
        return "\n".join(self.lines)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        request.read()
        return asyncio.run_coroutine_threadsafe(self._respond(request), self.loop).result(PATIENCE)

    async def _respond(self, request: httpx.Request) -> httpx.Response:
        response = await httpx.ASGITransport(self.app).handle_async_request(request)
        content = await response.aread()
        return httpx.Response(response.status_code, headers=response.headers, content=content)


@contextmanager
def serve_in_process(using: str, *, is_open: bool = False) -> Iterator[InProcess]:
    """Run the application that runbroker serves, without a reaper; end its threads afterwards."""
    keyring = Keyring(using=using, tokens=(TOKEN.encode(),), is_open=is_open)
    app = MqliteBroker(broker=Broker.configured(using=using, keyring=keyring))
    with closing(asyncio.new_event_loop()) as loop:
        thread = Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield InProcess(app=app, loop=loop)
        finally:
            app.close()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.run_until_complete(loop.shutdown_default_executor())
