"""A PostgreSQL server and other hosts in network namespaces, about 1 ms of round trip apart.

The namespaces have no names and no link to the machine's own network. The kernel removes each of
them with its last process.
"""

import fcntl
import json
import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from select import select
from typing import BinaryIO

from benchmarks.network import relay
from benchmarks.network.relay import MTU, Partition
from example_project.postgresql import Server

SERVER = "10.77.0.1"
CLIENT = "10.77.0.2"
WORKERS = tuple(f"10.77.0.{number}" for number in range(11, 15))

DELAY = 0.0003
"""Seconds that the relay holds a packet. Waking the relay and the hosts takes about 0.2 ms more."""

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
OWN_NAMESPACE = Path("/proc/thread-self/ns/net")


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """The namespaces by their addresses, and the relay between them."""

    namespaces: dict[str, BinaryIO]
    relay: subprocess.Popen[bytes]

    @contextmanager
    def on(self, host: str) -> Iterator[None]:
        """Move this thread to the host. Sockets and processes created there stay there."""
        with _returning():
            os.setns(self.namespaces[host].fileno(), os.CLONE_NEWNET)
            yield

    def partition(self, partition: Partition) -> None:
        """Replace the previous partition, which must have begun."""
        if self.is_partitioned():
            self.relay.stdout.readline()
        self.relay.stdin.write(f"{json.dumps(asdict(partition))}\n".encode())
        self.relay.stdout.readline()

    def is_partitioned(self) -> bool:
        return bool(select([self.relay.stdout], [], [], 0)[0])

    def heal(self) -> None:
        self.partition(Partition())

    @contextmanager
    def running_server(self, *settings: str) -> Iterator[Server]:
        """Run a new server at SERVER. Its Unix socket can be reached from everywhere."""
        server = Server.create()
        try:
            with (server.data / "pg_hba.conf").open("a") as rules:
                rules.write("host all all samenet trust\n")
            with self.on(SERVER):
                server.start(f"listen_addresses={SERVER}", *settings)
            yield server
        finally:
            server.remove()


def missing_requirement() -> str | None:
    """Return why this process cannot create the network, or None if it can."""
    if sys.platform != "linux" or shutil.which("ip") is None:
        return "network namespaces need Linux and `ip` from iproute2"
    try:
        with ExitStack() as stack:
            _create_host(stack, SERVER)
    except OSError as error:
        return f"network namespaces need root and /dev/net/tun: {error}"
    return None


@contextmanager
def running_network() -> Iterator[Network]:
    """Create the hosts, and connect them inside the block."""
    with ExitStack() as stack:
        namespaces, devices = {}, {}
        for host in (SERVER, CLIENT, *WORKERS):
            namespaces[host], devices[host] = _create_host(stack, host)
        with subprocess.Popen(
            [sys.executable, relay.__file__, str(DELAY), json.dumps(devices)],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=devices.values(),
        ) as process:
            yield Network(namespaces=namespaces, relay=process)


def _create_host(stack: ExitStack, address: str) -> tuple[BinaryIO, int]:
    """Return a new namespace and the descriptor of its network device; `stack` closes both."""
    with _returning():
        os.unshare(os.CLONE_NEWNET)
        namespace = stack.enter_context(OWN_NAMESPACE.open("rb"))
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"relay", IFF_TUN | IFF_NO_PI))
        for command in (
            f"address add {address}/24 dev relay",
            f"link set dev relay mtu {MTU} txqueuelen 10000 up",
        ):
            subprocess.run(["ip", *command.split()], check=True)
    return namespace, device


@contextmanager
def _returning() -> Iterator[None]:
    """Return this thread to its current namespace after the block."""
    with OWN_NAMESPACE.open("rb") as previous:
        try:
            yield
        finally:
            os.setns(previous.fileno(), os.CLONE_NEWNET)
