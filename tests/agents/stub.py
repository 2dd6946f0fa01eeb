"""A server on loopback that stands in for the vendors, and keeps what their agents send."""

import gzip
import json
import ssl
import zlib
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

DECODERS = {"gzip": gzip.decompress, "deflate": zlib.decompress}

ANSWER = {"return_value": {"redirect_host": "localhost", "agent_run_id": "1"}}
"""New Relic's handshake. The other agents ignore it."""


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        decode = DECODERS.get(self.headers.get("Content-Encoding"), bytes)
        self.server.requests.append((self.path, decode(body)))
        text = json.dumps(ANSWER).encode()
        self.send_response(201 if "/notices" in self.path else 200)  # Honeybadger expects 201
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_POST = do_PUT = answer  # noqa: N815

    def log_message(self, *arguments):
        pass


class Stub(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests = []
        self.url = f"http://127.0.0.1:{self.server_port}"

    def bodies(self, part_of_path):
        return [body for path, body in self.requests if part_of_path in path]


@contextmanager
def running_stub(certificate=None):
    """Serve HTTP, or HTTPS with a certificate from trustme."""
    with Stub() as stub:
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            certificate.configure_cert(context)
            stub.socket = context.wrap_socket(stub.socket, server_side=True)
        Thread(target=stub.serve_forever, daemon=True).start()
        try:
            yield stub
        finally:
            stub.shutdown()
