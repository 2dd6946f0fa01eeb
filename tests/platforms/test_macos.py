"""Workers on a Mac, simulated by replacing the two functions of its C library that they call."""

import ctypes
import os
import socket
import struct
from functools import cache
from types import SimpleNamespace

import psutil
import pytest

from django_mqlite.models import Message
from django_mqlite.queue.workers import register
from django_mqlite.types import WorkerRecord
from django_mqlite.utils import process_identity
from django_mqlite.utils.platforms import system
from django_mqlite.worker.upkeep.registry import other_machine, release_dead_workers
from tests.support.operations import claim_one, state_of

pytestmark = pytest.mark.skipif(psutil.WINDOWS, reason="NOT TESTED: Windows has no libc")

BOOT, OTHER_BOOT = "8E6F3A52-0C1D-4B7E-9A44-5D2C1F0B7E61", "1B0D4C77-62AE-4F39-8D05-C3E9A7F21B48"
STARTED, KINFO_PROC_SIZE, NO_PID = 1_767_225_600, 648, 2**22 + 1


class Mac:
    def __init__(self):
        self.host, self.boot, self.clock_error = "ada.local", BOOT, 0

    def sysctlbyname(self, name, value, size, new, new_size):
        if name != b"kern.bootsessionuuid" or self.boot is None:
            return -1
        return self._answer(self.boot.encode() + b"\0", value, size)

    def sysctl(self, name, length, value, size, new, new_size):
        assert (name[:3], length) == ([1, 14, 1], 4)
        process = struct.pack("qi", STARTED, 250_000).ljust(KINFO_PROC_SIZE, b"\xff")
        return self._answer(process if psutil.pid_exists(name[3]) else b"", value, size)

    def _answer(self, data, value, size):
        assert len(data) <= size.contents.value
        ctypes.memmove(value, data, len(data))
        size.contents.value = len(data)
        return 0

    def start_process(self):
        """Forget the identity, as a new process would."""
        for function in (
            process_identity.boot_id,
            process_identity.pid_namespace,
            process_identity._process,
        ):
            function.cache_clear()

    def register(self, pid, **facts):
        """Register a worker of this Mac as it is now."""
        self.start_process()
        me = process_identity.this_process()
        values = {"host": me.host, "boot_id": me.boot_id, "pid_namespace": me.pid_namespace}
        record = WorkerRecord(
            worker="w2", pid=pid, process_started_at=me.started_at, queues=("jobs",), slots=1,
            in_flight=0, started_at=0, **{**values, **facts},
        )  # fmt: skip
        register("default", record)


@pytest.fixture
def mac(monkeypatch, clock):
    from django_mqlite.utils.platforms import macos  # noqa: PLC0415 - not on Windows

    mac = Mac()
    monkeypatch.setattr(system, "boot_id", macos.boot_id)
    monkeypatch.setattr(system, "started_at", macos.started_at)
    monkeypatch.setattr(process_identity, "pid_namespace", cache(macos.pid_namespace))
    monkeypatch.setattr(macos, "libc", mac)
    monkeypatch.setattr(socket, "gethostname", lambda: mac.host)
    monkeypatch.setattr(psutil, "MACOS", True)
    monkeypatch.setattr(psutil, "boot_time", lambda: clock.ms / 1000 - 3_600)
    monkeypatch.setattr(process_identity, "_boot_times", [])
    monkeypatch.setattr(psutil.Process, "create_time", lambda _: STARTED + mac.clock_error)
    yield mac
    mac.start_process()


@pytest.fixture
def seen_by_new_worker(mac, queue):
    """Lease a message to the registered worker; return a function that starts another worker."""
    Message.objects.enqueue(str(queue), None)
    message = claim_one(queue, worker="w2")

    def start():
        mac.start_process()
        waits = other_machine("default") is not None
        release_dead_workers("default")
        return SimpleNamespace(state=state_of(message), waits=waits)

    return start


def test_identity_comes_from_the_kernel(mac):
    assert (system.boot_id(), system.started_at(os.getpid())) == (BOOT, STARTED + 0.25)
    with pytest.raises(psutil.NoSuchProcess):
        system.started_at(NO_PID)


@pytest.mark.parametrize("seconds", [-3, 3, 3_600])
def test_live_worker_keeps_its_lease_when_the_clock_is_set(mac, seen_by_new_worker, seconds):
    mac.register(os.getppid())

    mac.clock_error = seconds

    assert seen_by_new_worker().state == "locked"


def test_renamed_mac_releases_its_dead_worker_without_waiting(mac, seen_by_new_worker):
    mac.register(NO_PID)

    mac.host = "ada.cafe.example"

    assert seen_by_new_worker() == SimpleNamespace(state="active", waits=False)


def test_mac_of_the_same_name_keeps_its_lease(mac, seen_by_new_worker):
    mac.register(NO_PID)

    mac.boot = OTHER_BOOT

    assert seen_by_new_worker() == SimpleNamespace(state="locked", waits=True)


@pytest.mark.parametrize("host", ["ada.local", "ada.cafe.example"])
def test_name_without_a_boot_id_proves_nothing(mac, seen_by_new_worker, host):
    mac.boot = None
    mac.register(NO_PID)

    mac.host = host

    assert seen_by_new_worker() == SimpleNamespace(state="locked", waits=False)


@pytest.mark.parametrize(("host", "waits"), [("ada.local", False), ("alan.local", True)])
def test_worker_without_a_boot_id_keeps_its_lease(mac, seen_by_new_worker, host, waits):
    mac.register(NO_PID, host=host, boot_id=f"boot-of-{host}")

    assert seen_by_new_worker() == SimpleNamespace(state="locked", waits=waits)
