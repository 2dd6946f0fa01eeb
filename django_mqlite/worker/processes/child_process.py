"""The entry point of a worker's child. Must not import models."""

import multiprocessing
import os
import signal
import socket
import sys
from contextlib import suppress
from functools import partial
from threading import Timer

import django
from django.apps import apps

from ...logs import configure_default_logging, flush_streams, prepare_stdout
from ...utils.platforms import system
from ..preload import preload
from ..shutdown import Shutdown, ignore, shutdown_on_signals
from .channel import Channel
from .protocol import NUMBER

EXIT_TIMEOUT = 10.0
"""Seconds for `atexit` functions, and for threads and processes that handlers have left running."""


def work(end: socket.socket, forks: socket.socket, start_method: str | None = None) -> None:
    """Run the messages that arrive at `end`, until the main process orders an exit or dies.

    If a handler forks, the new process sends its pid to `forks`. The main process kills such
    processes after a crash of this one, and could not find them by their environment.
    """
    # Ctrl-C reaches the whole process group; the main process handles it and stops this one.
    for number in system.CONSOLE_SIGNALS:
        ignore(number)
    # Handlers use the start method of the project, not the one that the worker used.
    multiprocessing.set_start_method(start_method, force=True)
    if not apps.ready:  # a fork is ready, and another setup would reset its logging
        django.setup()
        preload()
    from .child_runner import ChildRunner  # noqa: PLC0415 - it imports models

    configure_default_logging()
    prepare_stdout()
    end.set_inheritable(False)
    forks.set_inheritable(False)
    forks.setblocking(False)
    system.register_at_fork(after_in_child=partial(_announce_fork, forks))
    shutdown = Shutdown()
    with shutdown_on_signals(shutdown, [signal.SIGTERM], insist=False):
        code = ChildRunner(Channel(end, blocking=True), shutdown).run()
    forks.close()
    # Keep the socket open until the process exits. The main process takes a closed socket for an
    # exit, and would kill this process before its `atexit` functions have had their time.
    end.detach()
    ignore(signal.SIGTERM)
    flush_streams()
    timer = Timer(EXIT_TIMEOUT, shutdown.exit_now, [code])
    timer.daemon = True
    timer.start()
    sys.exit(code)


def _announce_fork(forks: socket.socket) -> None:
    with suppress(OSError):
        forks.send(NUMBER.pack(os.getpid()))
