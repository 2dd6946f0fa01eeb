"""Time 50 children in sequence. The arguments and the output are those of `__main__`."""

import sys
from statistics import median

from .__main__ import main, seconds


def measure(client, worker, budget):
    """Yield the column and its figure."""
    seconds(client, "calls", size=4, runs=8)  # until the worker has started and warmed up
    yield "50 flow.call()", median(seconds(client, "calls", size=50) for _ in range(3))


if __name__ == "__main__":
    main(measure, *sys.argv[1:])
