"""libSQL servers that the tests own, one for each database. They need `sqld` on the PATH."""

import atexit
import shutil
import socket
import tempfile
from pathlib import Path
from subprocess import DEVNULL, Popen

from tests.support.waiting import wait_until


class ServerProcess(Popen):
    __init__ = Popen.__init__  # quick tests may have a database, but no other process


class Server:
    def __init__(self, template: Server | None = None) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="mqlite-sqld-"))
        if template is not None:
            template.kill()
            shutil.copytree(template.directory, self.directory, dirs_exist_ok=True)
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        listen = f"--http-listen-addr=127.0.0.1:{self.port}"
        self._process = ServerProcess(
            ["sqld", "-d", self.directory, listen, "--disable-metrics"],
            stdout=DEVNULL,
            stderr=DEVNULL,
        )
        wait_until(self._listens, "sqld to start")

    def _listens(self) -> bool:
        assert self._process.poll() is None, "sqld has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


servers: dict[str, Server] = {}


def create_database(template: str = "") -> str:
    """Start a server and return its address. The server of a template is stopped."""
    server = Server(servers.get(template))
    servers[server.url] = server
    atexit.register(drop_database, server.url)
    return server.url


def drop_database(url: str) -> None:
    if server := servers.pop(url, None):
        server.kill()
        shutil.rmtree(server.directory)
