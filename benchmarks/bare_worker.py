"""The floor of `latency`: one thread that waits for the doorbell and claims with the driver."""

import select
import time

from benchmarks.floor import Floor
from django_mqlite.doorbell import open_doorbell

if __name__ == "__main__":
    floor, doorbell = Floor(), open_doorbell("default")
    floor.synchronous("FULL")
    print("ready", flush=True)
    while True:
        select.select([doorbell], [], [])
        doorbell.drain()
        for lease in floor.claim("stamp", 1):
            print(lease[0], time.time_ns(), flush=True)
            floor.complete([lease])
