"""A pytest plugin that forks the tests' processes from fork_server.py, to save their imports.

A fork is a real process with its own settings, signals, streams and exit code. But it has imported
more than a new interpreter, it has the server's hash seed and resource limits, and /proc shows the
server's command line and environment. Where that matters, a test has the mark `new_interpreter`.
"""

import atexit
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from functools import cache

from tests.support.source import ROOT

READ_AT_START = (
    *("PYTHON", "LANG", "LC_", "LD_", "TZ", "COVERAGE_"),
    *("MQLITE_TEST_ENGINE", "MQLITE_TEST_CURRENT"),
)
"""The prefixes of the variables that a fork cannot change. Each combination gets its own server."""

_may_fork = False


def pytest_addoption(parser):
    parser.addoption(
        "--new-interpreters", action="store_true", help="start every process without a fork server"
    )


def pytest_runtest_setup(item):
    global _may_fork
    needs_new = item.config.option.new_interpreters or item.get_closest_marker("new_interpreter")
    _may_fork = sys.platform == "linux" and not needs_new


def start_module(module, *arguments, env, cwd=ROOT, **options):
    """Start `python -m MODULE …` as Popen does; as a fork, unless it has other code or options."""
    path = {str(cwd), *env.get("PYTHONPATH", str(ROOT)).split(os.pathsep)}
    is_plain = path == {str(ROOT)} and options.keys() <= {"stdin", "stdout", "stderr", "text"}
    start = Fork if _may_fork and is_plain else subprocess.Popen
    return start([sys.executable, "-m", module, *arguments], env=env, cwd=cwd, **options)


class Server:
    """The connection to a fork server."""

    def __init__(self, variables):
        self._lock = threading.Lock()
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.support.fork_server", str(theirs.fileno())],
                cwd=ROOT,
                env=dict(variables),
                stdin=subprocess.PIPE,  # forks keep the stream objects, which must never seek
                stdout=subprocess.PIPE,
                pass_fds=[theirs.fileno()],
            )
        atexit.register(self._close)

    def call(self, streams=(), **request):
        with self._lock, suppress(ConnectionError):
            socket.send_fds(self._channel, [json.dumps(request, default=str).encode()], streams)
            if answer := self._channel.recv(100):
                return json.loads(answer)
        raise RuntimeError("The fork server has ended. Try pytest's option --new-interpreters.")

    def _close(self):
        self._channel.close()
        self._process.kill()
        self._process.communicate()


server_for = cache(Server)


class Fork(subprocess.Popen):
    """A Popen whose process is a child of the fork server. Popen still manages the pipes."""

    def _execute_child(self, *arguments):
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        environment = given["env"]
        variables = (item for item in environment.items() if item[0].startswith(READ_AT_START))
        self._server = server_for(frozenset(variables))
        self._polling = threading.Lock()
        ends = (given["p2cread"], given["c2pwrite"], given["errwrite"])
        streams = [inherited if end == -1 else end for inherited, end in enumerate(ends)]
        self.pid = self._server.call(streams, command=self.args, environment=environment)
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        self._close_pipe_fds(*(given[name] for name in pipes))

    def poll(self):
        with self._polling:
            if self.returncode is None:
                self.returncode = self._server.call(poll=self.pid)
        return self.returncode

    def wait(self, timeout=None):
        started = time.monotonic()
        while self.poll() is None:
            if timeout is not None and time.monotonic() - started > timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(0.01)
        return self.returncode
