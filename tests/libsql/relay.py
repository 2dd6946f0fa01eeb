"""An HTTP relay that disturbs chosen requests. Without a server behind it, statements succeed."""

import json
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import urllib3

DROP_REQUEST, DROP_REPLY, HALF_REPLY, SILENCE = "drop request", "drop reply", "half", "silence"
"""Faults. A pair of a status and a body is one too: the relay then answers by itself."""

SERVER_TIME = 4_000_000_000_000
RESULT = {
    "cols": [{"name": "value"}],
    "rows": [[{"type": "integer", "value": str(SERVER_TIME)}]],
    "affected_row_count": 1,
}


def steps_of(request):
    return request.get("requests", [request])[0].get("batch", {}).get("steps", [])


def statements_of(request):
    """Return the SQL of a request without the engine's two final queries."""
    return [" ".join(step["stmt"]["sql"].split()) for step in steps_of(request)[:-2]]


def pipeline_reply(results, errors=(), **fields):
    result = {"step_results": results, "step_errors": list(errors)}
    outcome = {"type": "ok", "response": {"result": result}}
    return 200, json.dumps({"baton": "next", "results": [outcome], **fields}).encode()


def success(request):
    count = len(steps_of(request))
    if "requests" in request:
        return pipeline_reply([RESULT] * count)
    entries = [{"baton": "next"}]
    for step in range(count):
        entries += [
            {"type": "step_begin", "step": step, "cols": RESULT["cols"]},
            {"type": "row", "row": RESULT["rows"][0]},
            {"type": "step_end", "affected_row_count": 0},
        ]
    return 200, "\n".join(map(json.dumps, entries)).encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with suppress(OSError, ValueError, urllib3.exceptions.HTTPError):  # either side was killed
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request, relay = json.loads(body), self.server
        relay.requests.append({**request, "token": self.headers["Authorization"]})
        fault = relay.choose_fault(statements_of(request))
        self.close_connection = isinstance(fault, str)
        if fault == SILENCE:
            self.rfile.read()
        elif isinstance(fault, tuple):
            self._reply(*fault)
        elif fault != DROP_REQUEST:
            status, data = relay.forward(self.path, body) if relay.target else success(request)
            if fault != DROP_REPLY:
                self._reply(status, data[: len(data) // 2] if fault else data)

    def _reply(self, status, data):
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Location", f"{self.server.url}/elsewhere")
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *arguments):
        pass


class Relay(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), Handler)
        self.target, self.url = target, f"http://127.0.0.1:{self.server_port}"
        self.requests, self.faults = [], []
        self._pool = urllib3.PoolManager(maxsize=64, retries=False)

    def fail(self, text, *faults):
        """Disturb the next requests whose last statement contains the text."""
        self.faults += [(text, fault) for fault in faults]

    def choose_fault(self, statements):
        is_due = self.faults and statements and self.faults[0][0] in statements[-1]
        return self.faults.pop(0)[1] if is_due else None

    def forward(self, path, body):
        reply = self._pool.urlopen("POST", self.target + path, body=body)
        return reply.status, reply.data

    @property
    def batches(self):
        return list(filter(None, map(statements_of, self.requests)))

    def count(self, sql):
        return sum(batch.count(sql) for batch in self.batches)


@contextmanager
def relaying(target=None, tls=None):
    with Relay(target) as relay:
        if tls:
            relay.socket = tls.wrap_socket(relay.socket, server_side=True)
        Thread(target=relay.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield relay
        finally:
            relay.shutdown()
