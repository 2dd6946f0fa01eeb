"""A child as the main process sees it: its process, its channel, and the messages in its slots."""

import logging
import math
import multiprocessing
import secrets
import socket
import struct
import time
from contextlib import ExitStack, suppress
from multiprocessing.process import BaseProcess

import psutil

from ...models import Message
from ..brief_logger import logger
from ..options import WorkerOptions
from ..subprocesses import UNREADABLE, children_of, kill, mark_of_child, marked_by, with_descendants
from . import protocol
from .channel import Channel
from .child_process import work
from .fork_server import Fork, ForkServer

START_TIMEOUT = 1.0
"""Seconds in which a child should start a message, plus a second for each 10 MB of its body."""

LATE_START, LATE_HEARTBEAT = 0.2, 1.5
"""Seconds without the expected report after which a child gets no further messages."""


class Child:
    """A process that runs handlers. It is forked by `forks`, or else spawned. Raises OSError.

    Its `index` is its number in the pool, which its replacement takes over. An *extra* child has an
    index beyond the pool's size. It runs one message that has crashed its process twice, so that a
    third crash hits no other handler. Its start `is_routine` if it replaces a spent child.
    """

    def __init__(
        self, options: WorkerOptions, index: int, forks: ForkServer | None, *, is_routine: bool
    ) -> None:
        self.index, self.is_extra = index, index >= options.children
        self.messages: dict[protocol.Token, Message] = {}
        self.unstarted: dict[protocol.Token, float] = {}
        """The messages whose start it has not reported, each with its `start_by`."""
        self.discarded: dict[protocol.Token, float] = {}
        """The messages that were discarded, each with the monotonic time of that."""
        self.overruns: set[protocol.Token] = set()
        """The messages whose code has outlasted its timeout and the grace period."""
        self.receivers: dict[protocol.Token, Message] = {}
        """The finished messages whose receivers have not returned."""
        self.predecessors: list[dict[protocol.Token, Message]] = []
        """The `messages` of the retiring children with its index, which use up its slots."""
        self.lease_seconds = 0.0
        """The longest lock duration of its messages since it was last idle."""
        self.stacks: dict[str, list[str]] = {}
        self.messages_left = 1 if self.is_extra else options.max_messages or math.inf
        self.is_ready = self.is_retiring = self.is_stuck = self.is_leaving = False
        self.has_interrupted = False
        """True once it has interrupted code after the grace period, and so may hold a lock."""
        self.ready_at = math.inf
        self.heard_at = time.monotonic()
        self.kill_at = math.inf
        """The monotonic time by which it must have exited."""
        self.killed = ""
        self._threads, self._mark = (
            options.threads,
            mark_of_child(options.name, secrets.token_hex()),
        )
        self._forks: list[psutil.Process] = []
        with ExitStack() as ours, ExitStack() as theirs:
            end, their_end = _socket_pair(ours, theirs)
            self._fork_pids, their_pids = _socket_pair(ours, theirs)
            self.process = (forks.start if forks else _spawn)(their_end, their_pids)
            self._sockets = ours.pop_all()
        self._fork_pids.setblocking(False)
        self.channel = Channel(end, blocking=False)
        level = logging.DEBUG if is_routine else logging.INFO
        self.channel.send(protocol.Setup(options, index, self._mark, level))

    @property
    def free(self) -> int:
        """The number of messages that it could start now."""
        if self.is_retiring or not self.is_ready:
            return 0
        return int(min(max(0, self._threads - len(self.load)), self.messages_left))

    @property
    def is_accepting(self) -> bool:
        """True if ordinary messages may use its free slots."""
        return self.is_ready and not (self.is_retiring or self.is_extra)

    @property
    def is_spent(self) -> bool:
        """True if it has started its last message, as under --max-messages."""
        return not (self.messages_left or self.unstarted)

    @property
    def load(self) -> list[Message]:
        """The messages that use up its slots."""
        load = [*(self.messages | self.receivers).values()]
        for messages in self.predecessors:
            load += messages.values()
        return load

    @property
    def is_responsive(self) -> bool:
        """False if it seems to be stopped, or a handler seems to hold the GIL."""
        now = time.monotonic()
        sent_at = next(iter(self.unstarted.values()), math.inf) - START_TIMEOUT
        is_starting_late = now - sent_at > LATE_START
        return not (is_starting_late or now - self.heard_at > LATE_HEARTBEAT)

    @property
    def is_stopped(self) -> bool:
        with suppress(*UNREADABLE):
            return psutil.Process(self.process.pid).status() == psutil.STATUS_STOPPED
        return False

    @property
    def unfinished(self) -> list[Message]:
        return [message for message in self.messages.values() if not message.delivery.has_ended]

    @property
    def occupies_index(self) -> bool:
        """False once its replacement may start, because that would have a free slot."""
        has_free_slot = len(self.messages) < self._threads
        return not (self.is_stuck or (self.is_ready and self.is_retiring and has_free_slot))

    def late_messages(self, now: float) -> list[Message]:
        """Return the messages that it should have started, and that have not been taken back."""
        return [m for m in self.unfinished if self.unstarted.get(m.claimed_token, now) < now]

    def copy_positions(self, positions: protocol.Positions) -> None:
        for token in positions.keys() & self.messages.keys():
            if (position := positions[token]) is not None:
                self.messages[token].delivery.progress.copy_position(position)

    def retire(self) -> None:
        """Send it no more messages, and let it exit after those that it has."""
        if not self.is_retiring:
            self.is_retiring = True
            self.channel.send(protocol.Exit())

    def read_forks(self) -> None:
        """Remember the processes that its handlers have forked since the last call."""
        with suppress(OSError, ValueError, struct.error):  # a handler may write to any descriptor
            while pids := self._fork_pids.recv(1_024 * protocol.NUMBER.size):
                self._forks = [fork for fork in self._forks if fork.is_running()]
                for (pid,) in protocol.NUMBER.iter_unpack(pids):
                    with suppress(psutil.Error):
                        self._forks.append(psutil.Process(pid))

    def kill(self, reason: str) -> None:
        """Kill it with its subprocesses; log the reason the first time, and keep it in `killed`."""
        if not self.killed:
            log = logger.error if self.is_ready else logger.info
            log("killing worker process %s: %s", self.process.pid, reason)
            self.killed = reason
        subprocesses = with_descendants(children_of(self.process.pid))
        self.process.kill()
        kill(subprocesses)

    def kill_orphans(self) -> None:
        """Kill the processes that it has left behind, so that none runs beside a retry."""
        kill([*with_descendants(self._forks), *marked_by(self._mark)])

    def close(self) -> None:
        self.channel.close()
        self._sockets.close()
        self.process.close()


def _socket_pair(ours: ExitStack, theirs: ExitStack) -> tuple[socket.socket, socket.socket]:
    first, second = socket.socketpair()
    return ours.enter_context(first), theirs.enter_context(second)


def _spawn(*sockets: socket.socket) -> BaseProcess | Fork:
    process = multiprocessing.get_context("spawn").Process(target=work, args=sockets)
    process.start()
    return process
