"""The process that carries IP packets between hosts, delays them, and drops them in a partition.

It replaces `tc netem`, which many virtual machines lack. TCP still runs from end to end, so the
hosts see retransmissions and full buffers as they would on a real network.

The arguments are the delay in seconds and, as JSON, the descriptor of each address's TUN device.
Each line of the input is a Partition, and replaces the previous one.
"""

import json
import os
import sys
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from select import select
from socket import inet_ntoa

MTU = 9_000


@dataclass(kw_only=True)
class Partition:
    """The loss of all packets that a host sends, receives, or both."""

    host: str = ""
    drops_sent: bool = False
    drops_received: bool = False
    after_bytes: int = 0
    """The traffic of the host that still passes before the partition begins."""

    def drops(self, source: str, destination: str, size: int) -> bool:
        """Count a packet, and return whether it is lost. Print a line when the partition begins."""
        if self.host not in (source, destination):
            return False
        if 0 <= self.after_bytes < size:
            print(flush=True)
        self.after_bytes -= size
        return self.after_bytes < 0 and (
            self.drops_sent if source == self.host else self.drops_received
        )


def relay(delay: float, devices: dict[str, int]) -> None:
    """Forward packets until the input ends."""
    partition = Partition()
    in_flight: deque[tuple[float, int, bytes]] = deque()
    while True:
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, device, packet = in_flight.popleft()
            os.write(device, packet)
        timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for ready in select([sys.stdin, *devices.values()], [], [], timeout)[0]:
            if ready is sys.stdin:
                if not (line := sys.stdin.readline()):
                    return
                partition = Partition(**json.loads(line))
                print(flush=True)
                continue
            packet = os.read(ready, MTU)
            source, destination = inet_ntoa(packet[12:16]), inet_ntoa(packet[16:20])
            if destination in devices and not partition.drops(source, destination, len(packet)):
                in_flight.append((time.monotonic() + delay, devices[destination], packet))


if __name__ == "__main__":
    with suppress(PermissionError):
        os.nice(-20)  # otherwise busy workers would lengthen the delay
    relay(float(sys.argv[1]), json.loads(sys.argv[2]))
