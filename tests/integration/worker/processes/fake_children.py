"""A process pool with fake children."""

import math
from contextlib import closing
from types import SimpleNamespace

from django_mqlite.models import Message
from django_mqlite.worker import shutdown
from django_mqlite.worker.claiming.pending_settles import PendingSettles
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.processes import child, process_pool, protocol, supervisor
from django_mqlite.worker.processes.channel import Channel

from .test_supervisor import NO_PID, close_unstarted


class Worker:
    """A main process whose children's reports the test sends; by default two with two slots."""

    def __init__(self, monkeypatch, stack, **options):
        self.now, self.channels, self.shutdown = 1_000.0, [], shutdown.Shutdown()
        self.wakeups, self.fork_pids = [], []

        def spawn(end, pids):
            self.fork_pids.append(stack.enter_context(pids.dup()))
            self.channels.append(stack.enter_context(closing(Channel(end.dup(), blocking=True))))
            return SimpleNamespace(pid=NO_PID, exitcode=None, close=lambda: None)

        monkeypatch.setattr(child, "_spawn", spawn)
        for module in (child, process_pool, shutdown, supervisor):
            monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: self.now))
        options = {"children": 2, "threads": 2} | options
        options = WorkerOptions(using="default", queues=("jobs",), **options)
        self.pool = process_pool.ProcessPool(
            options, self.shutdown, on_finished=lambda: self.wakeups.append(self.now)
        )
        self.settles = PendingSettles(options, self.pool, handlers={}, observer=None, on_retry=list)
        self.pool.supervisor.poll()
        stack.callback(self.close)
        for index in range(options.children):
            self.report(index, protocol.Ready())

    def close(self):
        while self.pool.supervisor.children:
            self.pool.supervisor.children.pop().close()
        close_unstarted(self.pool.supervisor)

    def report(self, index, report):
        self.channels[index].send(report)
        self.pool.supervisor._read(1)

    def was_supervisor_woken(self):
        """Return whether a check of the children was requested since the last call."""
        parent = self.pool.supervisor
        parent._check_at = math.inf
        parent._read(0)
        return parent._check_at <= self.now

    def claim(self):
        (message,) = Message.objects.claim("jobs")
        self.pool.start(message)
        return message

    def occupy_children(self):
        for index in (0, 1):
            self.report(index, protocol.Started(self.claim().claimed_token))

    def wait(self, seconds, *, responsive=()):
        for _ in range(seconds):
            self.now += 1
            for index in responsive:
                self.report(index, protocol.Heartbeat({}))
            self.pool.supervisor.poll()
        self.settles.collect()
        self.settles.write()

    def is_taken_back(self, message):
        """Let the first child ask, and check that the row agrees with the answer."""
        self.report(0, protocol.Started(message.claimed_token))
        self.report(0, protocol.Late(message.claimed_token))
        while not isinstance(answer := self.channels[0].receive()[-1], protocol.MayStart):
            pass
        row = Message.objects.values_list("state", "delivery_count").get(pk=message.pk)
        assert row == (("locked", 1) if answer.locked_until else ("active", 0))
        return not answer.locked_until
